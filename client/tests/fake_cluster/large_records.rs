//! Tests that batches stay within their topic's limit, and that one record may fill it.

use futures::future::join_all;
use quipu_client::{Code, ErrorCode, ProduceRecord, Producer, ProducerConfig};

use crate::fake::{FakeCluster, final_rejection};

fn limit(cluster: &FakeCluster, bytes: u32) {
    let mut state = cluster.state();
    let configs = &mut state.topics.get_mut("t").unwrap().configs;
    configs.insert("max.batch.bytes".to_owned(), bytes.to_string());
}

async fn producer(cluster: &FakeCluster) -> Producer {
    cluster.client().await.producer(ProducerConfig::default()).unwrap()
}

/// Sends `count` records in order, and checks the offset that each is acknowledged with.
async fn send(producer: &Producer, first: u64, count: u64) {
    let mut deliveries = Vec::new();
    for number in first..first + count {
        let value = format!("value-{number}");
        deliveries.push(producer.send(ProduceRecord::new("t", value)).await);
    }
    let offsets = join_all(deliveries).await.into_iter().map(|one| one.unwrap().offset);
    assert_eq!(offsets.collect::<Vec<_>>(), (first..first + count).map(Some).collect::<Vec<_>>());
}

fn numbered(count: u64) -> Vec<String> {
    (0..count).map(|number| format!("value-{number}")).collect()
}

#[tokio::test(start_paused = true)]
async fn batches_are_made_for_the_limit_of_their_topic() {
    let cluster = FakeCluster::start(1);
    limit(&cluster, 500);
    send(&producer(&cluster).await, 0, 2_000).await;
    assert_eq!(cluster.values(0), numbered(2_000));
    assert_eq!(cluster.state().refused_for_size, 0, "the limit was known");
}

#[tokio::test(start_paused = true)]
async fn a_batch_formed_before_the_limit_was_lowered_is_split_in_order() {
    for is_old in [false, true] {
        let cluster = FakeCluster::start(1);
        cluster.state().is_old = is_old;
        let producer = producer(&cluster).await;
        send(&producer, 0, 10).await;
        limit(&cluster, 500);
        send(&producer, 10, 2_000).await;
        let refused = cluster.state().refused_for_size;
        assert!(refused > 0, "the limit was not known");
        assert_eq!(cluster.values(0), numbered(2_010));
        send(&producer, 2_010, 2_000).await;
        assert_eq!(cluster.state().refused_for_size, refused, "it was learned");
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_may_be_as_large_as_the_topic_allows_whatever_the_batches_are() {
    let cluster = FakeCluster::start(1);
    limit(&cluster, 5 << 20);
    let producer = producer(&cluster).await;
    let large = "x".repeat(4 << 20);
    for value in ["a", large.as_str(), "b"] {
        producer.send(ProduceRecord::new("t", value.to_owned())).await.await.unwrap();
    }
    assert_eq!(cluster.values(0).iter().map(String::len).collect::<Vec<_>>(), [1, 4 << 20, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_record_that_is_too_large_for_the_topic_fails_alone_and_says_why() {
    let cluster = FakeCluster::start(1);
    limit(&cluster, 500);
    let producer = producer(&cluster).await;
    let mut deliveries = Vec::new();
    for value in ["a".to_owned(), "x".repeat(600), "b".to_owned()] {
        deliveries.push(producer.send(ProduceRecord::new("t", value)).await);
    }
    let results = join_all(deliveries).await;
    let code = results[1].as_ref().unwrap_err().code();
    assert_eq!(code, Code::Server(final_rejection(ErrorCode::BatchTooLarge).code()));
    assert!(results[0].is_ok() && results[2].is_ok(), "{results:?}");
    assert_eq!(cluster.values(0), ["a", "b"]);
}
