//! Tests of topics that gain partitions while clients use them.

use std::time::Duration;

use quipu_client::{ConsumerConfig, ProduceRecord, ProducerConfig, StartAt};
use tokio::time::{Instant, sleep, timeout};

use crate::consuming_in_groups::{assign, config, consumer, filled, take, values};
use crate::fake::FakeCluster;

const SOON: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_running_producer_uses_new_partitions_within_a_minute() {
    let cluster = FakeCluster::start(1);
    let producer = cluster.client().await.producer(ProducerConfig::default()).unwrap();
    producer.send(ProduceRecord::new("t", "v")).await.await.unwrap();
    cluster.grow("t", 3);
    let begun = Instant::now();
    // Keep the producer busy; the test never requests the partition count itself.
    while (0..3).any(|partition| cluster.values(partition).is_empty()) {
        assert!(begun.elapsed() < SOON);
        producer.send(ProduceRecord::new("t", "v")).await.await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    let keyed = producer.send(ProduceRecord::keyed("t", "foobar", "v")).await.await.unwrap();
    assert_eq!(keyed.partition, quipu_batch::partition_of_key(b"foobar", 3));
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_is_named_is_there_as_soon_as_the_cluster_has_it() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    producer.send(ProduceRecord::new("t", "v")).await.await.unwrap();
    cluster.grow("t", 2);
    let named = ProduceRecord { partition: Some(1), ..ProduceRecord::new("t", "v") };
    assert_eq!(producer.send(named).await.await.unwrap().partition, 1);
    cluster.grow("t", 3);
    assert_eq!(client.fetch("t", 2, 0, Default::default()).await.unwrap().high_watermark, 0);
}

#[tokio::test(start_paused = true)]
async fn new_partitions_of_a_followed_topic_are_read_from_their_first_record() {
    let cluster = FakeCluster::start(2);
    let mut consumer = cluster.client().await.consumer(ConsumerConfig::default()).unwrap();
    let starts = [0, 1].map(|partition| ("t".to_owned(), partition, StartAt::Latest));
    consumer.assign(starts.to_vec()).await.unwrap();
    consumer.follow_topic("t");
    cluster.grow("t", 4);
    cluster.partition(3, |partition| partition.add("early"));
    let next = timeout(SOON, consumer.next()).await.expect("noticed").unwrap().unwrap();
    assert_eq!((next.partition, next.offset), (3, 0));
    let assigned: Vec<u32> =
        consumer.assignment().iter().map(|assigned| assigned.partition).collect();
    assert_eq!(assigned, [0, 1, 2, 3]);
    // Partitions that were removed from the assignment are not added back.
    consumer.remove(&consumer.assignment()[3..]);
    cluster.grow("t", 5);
    cluster.partition(4, |partition| partition.add("new"));
    let next = timeout(SOON, consumer.next()).await.expect("noticed").unwrap().unwrap();
    assert_eq!((next.partition, consumer.assignment().len()), (4, 4));
    consumer.unassign();
    assert!(consumer.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn an_operator_gives_a_topic_partitions() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    let topic = client.admin().add_partitions("t", 3).await.unwrap();
    assert_eq!(topic.partitions.len(), 3);
    assert_eq!(client.partition_count("t").await.unwrap(), 3, "this client knows at once");
    cluster.grow("t", 4);
    sleep(SOON).await;
    assert_eq!(client.partition_count("t").await.unwrap(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_member_reads_a_partition_that_is_not_in_its_client_s_cache() {
    let cluster = filled(1);
    assign(&cluster, 3, &[0]);
    let (mut consumer, _) = consumer(&cluster, config()).await;
    assert_eq!(take(&mut consumer, 10).await, values(0, 0..10));
    cluster.grow("t", 2);
    cluster.partition(1, |partition| partition.add("1-0"));
    assign(&cluster, 4, &[0, 1]);
    let taken = timeout(SOON, take(&mut consumer, 1)).await.expect("it finds the partition");
    assert_eq!(taken, ["1-0"]);
}
