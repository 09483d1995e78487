//! Tests of topics that are deleted and recreated while a consumer reads them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::{
    Code, ConsumeError, Consumer, ConsumerConfig, ErrorCode, GroupConfig, Missed, OutOfRange,
    StartAt,
};
use tokio::time::sleep;

use crate::consuming_in_groups::{assign, committed, consumer, take};
use crate::fake::FakeCluster;

async fn values(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    for _ in 0..count {
        let record = consumer.next().await.unwrap().unwrap();
        values.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
    }
    values
}

/// Returns a consumer that has read "a" and "b" of partition 0, and the gaps reported to it.
async fn reader(
    cluster: &FakeCluster,
    out_of_range: OutOfRange,
) -> (Consumer, Arc<Mutex<Vec<Missed>>>) {
    cluster.partition(0, |partition| partition.fill(&["a", "b"]));
    let config = ConsumerConfig { out_of_range, ..ConsumerConfig::default() };
    let mut consumer = cluster.client().await.consumer(config).unwrap();
    let missed = Arc::new(Mutex::new(Vec::new()));
    let reported = Arc::clone(&missed);
    consumer.on_missed(move |missed| reported.lock().unwrap().push(missed.clone()));
    consumer.assign(vec![("t".to_owned(), 0, StartAt::Earliest)]).await.unwrap();
    assert_eq!(values(&mut consumer, 2).await, ["a", "b"]);
    (consumer, missed)
}

#[tokio::test(start_paused = true)]
async fn a_consumer_waits_for_its_topic_and_reads_the_new_one_from_the_start() {
    for (is_old, out_of_range) in
        [(false, OutOfRange::Earliest), (false, OutOfRange::Error), (true, OutOfRange::Latest)]
    {
        let cluster = FakeCluster::start(1);
        cluster.state().is_old = is_old;
        let (mut consumer, missed) = reader(&cluster, out_of_range).await;
        cluster.delete("t");
        let gone = consumer.next().await.unwrap().unwrap_err();
        assert_eq!(gone.code(), Code::Server(ErrorCode::UnknownTopic));
        assert!(gone.retriable() && matches!(gone, ConsumeError::Read { stopped: false, .. }));
        sleep(Duration::from_secs(20)).await;
        cluster.create("t", 1);
        cluster.partition(0, |partition| partition.fill(&["c", "d", "e", "f"]));
        assert_eq!(values(&mut consumer, 4).await, ["c", "d", "e", "f"]);
        let missed = missed.lock().unwrap();
        assert!(missed.len() == 1 && missed[0].is_new_topic, "{missed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_is_recreated_unnoticed_is_read_from_the_start() {
    let cluster = FakeCluster::start(1);
    let (mut consumer, missed) = reader(&cluster, OutOfRange::Earliest).await;
    cluster.state().topics.remove("t");
    cluster.create("t", 1);
    cluster.partition(0, |partition| partition.fill(&["c", "d", "e", "f"]));
    assert_eq!(values(&mut consumer, 4).await, ["c", "d", "e", "f"]);
    assert_eq!(missed.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_group_continues_with_the_other_topics_and_with_the_recreated_one() {
    let cluster = FakeCluster::start(1);
    cluster.partition(0, |partition| partition.fill(&["a", "b"]));
    assign(&cluster, 1, &[0]);
    let (mut consumer, events) = consumer(&cluster, GroupConfig::new("g", ["t"])).await;
    assert_eq!(take(&mut consumer, 2).await, ["a", "b"]);
    cluster.delete("t");
    // The coordinator learns of the change a little later.
    let waiting = tokio::time::timeout(Duration::from_secs(3), consumer.next());
    assert!(waiting.await.is_err(), "no error, and no record");
    assign(&cluster, 2, &[]);
    let waiting = tokio::time::timeout(Duration::from_secs(60), consumer.next());
    assert!(waiting.await.is_err(), "it waits for its topic");
    cluster.create("t", 1);
    cluster.state().groups.clear();
    cluster.partition(0, |partition| partition.fill(&["c"]));
    assign(&cluster, 3, &[0]);
    assert_eq!(take(&mut consumer, 1).await, ["c"]);
    assert_eq!(*events.lock().unwrap(), ["assigned 0", "revoked 0", "assigned 0"]);
    consumer.close().await.unwrap();
    assert_eq!(committed(&cluster), [(0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_learns_of_a_deletion_only_from_its_coordinator_reads_the_new_topic() {
    for is_old in [false, true] {
        let cluster = FakeCluster::start(1);
        cluster.state().is_old = is_old;
        cluster.partition(0, |partition| partition.fill(&["a"]));
        assign(&cluster, 1, &[0]);
        let (mut consumer, _) = consumer(&cluster, GroupConfig::new("g", ["t"])).await;
        assert_eq!(take(&mut consumer, 1).await, ["a"]);
        assign(&cluster, 2, &[]);
        let waiting = tokio::time::timeout(Duration::from_secs(1), consumer.next());
        assert!(waiting.await.is_err());
        cluster.delete("t");
        cluster.create("t", 1);
        cluster.state().groups.clear();
        cluster.partition(0, |partition| partition.fill(&["b"]));
        assign(&cluster, 3, &[0]);
        assert_eq!(take(&mut consumer, 1).await, ["b"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_assigned_a_just_deleted_topic_waits_for_a_new_assignment() {
    let cluster = FakeCluster::start(1);
    cluster.delete("t");
    assign(&cluster, 1, &[0]);
    let (mut consumer, _) = consumer(&cluster, GroupConfig::new("g", ["t"])).await;
    let waiting = tokio::time::timeout(Duration::from_secs(5), consumer.next());
    assert!(waiting.await.is_err());
    cluster.create("t", 1);
    cluster.partition(0, |partition| partition.fill(&["a"]));
    assign(&cluster, 2, &[0]);
    assert_eq!(take(&mut consumer, 1).await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_goes_on_over_a_restore_that_has_all_it_has_read() {
    let cluster = FakeCluster::start(1);
    let (mut consumer, missed) = reader(&cluster, OutOfRange::Error).await;
    cluster.restore("t", &["a", "b", "c", "d"], 2);
    assert_eq!(values(&mut consumer, 2).await, ["c", "d"]);
    cluster.partition(0, |partition| partition.fill(&["e"]));
    assert_eq!(values(&mut consumer, 1).await, ["e"]);
    assert!(missed.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_has_read_lost_records_is_told_and_skips_no_new_one() {
    let cluster = FakeCluster::start(1);
    let (mut consumer, missed) = reader(&cluster, OutOfRange::Earliest).await;
    cluster.restore("t", &["a", "c", "d"], 1);
    assert_eq!(values(&mut consumer, 2).await, ["c", "d"]);
    assert_eq!(
        Vec::from_iter(missed.lock().unwrap().iter().map(Missed::to_string)),
        ["t/0: the topic was restored without offsets 1 to 1, which were read; reading goes \
             on at offset 1"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_strict_consumer_that_has_read_lost_records_stops_until_a_seek() {
    let cluster = FakeCluster::start(1);
    let (mut consumer, _) = reader(&cluster, OutOfRange::Error).await;
    cluster.restore("t", &["a", "c", "d"], 1);
    let error = consumer.next().await.unwrap().unwrap_err();
    assert_eq!(error.code(), Code::Server(ErrorCode::OffsetOutOfRange));
    consumer.seek("t", 0, StartAt::Offset(2)).await.unwrap();
    assert_eq!(values(&mut consumer, 1).await, ["d"]);
}
