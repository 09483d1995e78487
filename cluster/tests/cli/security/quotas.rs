//! Tests that a quota limits a client across all nodes, by throttling and without errors.
//!
//! Only the upper bound is checked, so a slow machine can't fail the test. A benchmark shows that a
//! client gets its full quota.

use futures::future::join_all;
use kafka_protocol::messages::MetadataRequest;
use quipu_client::access::{Changes, Quota};
use quipu_client::{FetchOptions, ProduceRecord, ProducerConfig};
use tokio::time::Instant;

use super::nodes::{Cluster, PASSWORD, add_user, rules};

/// Asserts that `work`, worth 4 s of quota, is throttled. The initial burst and the last responses
/// are not delayed, hence the lower bound.
async fn assert_throttled(what: &str, work: impl Future) {
    let begun = Instant::now();
    Box::pin(work).await;
    assert!(begun.elapsed().as_secs_f64() > 3.2, "{what}: {:?}", begun.elapsed());
}

#[tokio::test]
async fn a_quota_holds_for_the_whole_cluster_without_errors() {
    let (cluster, owner) = Cluster::start(3, "closed", &[]).await;
    let set_quotas = [("user:ann", 300_000, 0), ("client:test", 0, 25), ("default", 0, 50)]
        .map(|(holder, bytes, requests)| Quota {
            holder: holder.into(),
            bytes_in: bytes,
            bytes_out: bytes,
            requests,
        })
        .into();
    add_user(&owner, "ann", rules("ann", "all topic:*")).await;
    add_user(&owner, "bob", rules("bob", "describe cluster")).await;
    owner.access().change(Changes { set_quotas, ..Changes::default() }).await.unwrap();
    let ann = cluster.client(cluster.tls().password("ann", PASSWORD)).await;
    let bob = cluster.client(cluster.tls().password("bob", PASSWORD)).await;
    let producer = ann.producer(ProducerConfig::default()).unwrap();
    let appends = (0..1_200).map(async |number| {
        let mut value = vec![0; 1_000];
        fastrand::Rng::with_seed(u64::from(number)).fill(&mut value);
        let record =
            ProduceRecord { partition: Some(number % 3), ..ProduceRecord::new("orders", value) };
        producer.send(record).await.await.unwrap();
    });
    let reads = (0..3).map(async |partition| {
        let options = FetchOptions {
            node: Some(u64::from(partition) + 1),
            max_bytes: 1,
            ..Default::default()
        };
        let mut offset = 0;
        while offset < 400 {
            offset =
                ann.fetch("orders", partition, offset, options.clone()).await.unwrap().next_offset;
        }
    });
    let calls = cluster.nodes.iter().map(async |node| {
        for _ in 0..67 {
            bob.admin().at_address(&node.grpc).inspect().await.unwrap();
        }
    });
    let mut connection = cluster.kafka(Some("bob")).await;
    let requests = async {
        for _ in 0..100 {
            connection.call(4, &MetadataRequest::default()).await.unwrap();
        }
    };
    tokio::join!(
        assert_throttled("appends", join_all(appends)),
        assert_throttled("Kafka", requests)
    );
    tokio::join!(
        assert_throttled("reads", join_all(reads)),
        assert_throttled("calls", join_all(calls))
    );
}
