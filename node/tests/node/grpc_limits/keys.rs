//! Key versions over gRPC: conditional appends, and the errors that reject them.

use bytes::Bytes;
use quipu_batch::{BatchBuilder, Compression, ProducerIdentity, Record};
use quipu_proto::v1;
use quipu_proto::v1::ErrorCode;

use crate::kit::grpc::{append, assert_rejected, node_with_topic};
use crate::kit::{TOPIC, TestNode};

const KEYED: &str = "stock";

fn events(compression: Compression, keys: &[&str], producer: Option<ProducerIdentity>) -> Bytes {
    let mut builder = BatchBuilder::new(compression, 1 << 20);
    for key in keys {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let value = Bytes::from(vec![b'x'; 200]);
        let record =
            Record { timestamp_ms: 1, key: Some(key), value: Some(value), headers: vec![] };
        builder.push(&record).unwrap();
    }
    builder.build(producer).unwrap()
}

fn expecting(batch: Bytes, versions: &[(&str, u64)]) -> v1::AppendRequest {
    let versions = versions.iter().map(|(key, version)| v1::KeyVersion {
        key: Bytes::copy_from_slice(key.as_bytes()),
        version: *version,
    });
    v1::AppendRequest { expect_versions: versions.collect(), ..append(KEYED, 0, batch) }
}

fn read(topic: &str, key: &str, after_version: u64) -> v1::ReadKeyRequest {
    let key = Bytes::copy_from_slice(key.as_bytes());
    v1::ReadKeyRequest { topic: topic.to_owned(), key, after_version, ..Default::default() }
}

async fn with_keyed_topic() -> TestNode {
    let node = node_with_topic().await;
    node.create_topic(KEYED, &[("keys", "indexed")]).await;
    node
}

#[tokio::test]
async fn all_records_of_a_batch_are_appended_or_none_and_the_conflict_names_the_key() {
    let node = with_keyed_topic().await;
    let both = |compression| events(compression, &["a", "b", "a"], None);
    let first = expecting(both(Compression::Zstd), &[("a", 0), ("b", 0)]);
    node.log().append(first).await.unwrap();

    let late = expecting(both(Compression::None), &[("a", 2), ("b", 0)]);
    let message_part = "the version of key \"b\" in stock/0 is 1";
    let error =
        assert_rejected(node.log().append(late).await, ErrorCode::KeyVersionConflict, message_part);
    let actual = v1::KeyVersion { key: Bytes::from_static(b"b"), version: 1 };
    assert_eq!(error.key_version, Some(actual));

    let found = node.log().read_key(read(KEYED, "a", 0)).await.unwrap().into_inner();
    assert_eq!((found.version, found.offsets), (2, vec![0, 2]));
    let records = quipu_batch::decode(found.record_set).unwrap();
    assert!(records.iter().all(|read| read.record.key.as_deref() == Some(b"a")), "{records:?}");
    node.stop().await;
}

#[tokio::test]
async fn the_retry_of_an_append_that_met_its_condition_is_a_success() {
    let node = with_keyed_topic().await;
    let identity = ProducerIdentity { id: 7, epoch: 0, sequence_first: 0 };
    let first = expecting(events(Compression::None, &["a"], Some(identity)), &[("a", 0)]);
    node.log().append(first.clone()).await.unwrap();
    let again = node.log().append(first).await.unwrap().into_inner();
    assert_eq!((again.duplicate, again.base_offset), (true, Some(0)));
    node.stop().await;
}

#[tokio::test]
async fn a_topic_without_indexed_keys_rejects_key_requests() {
    let node = with_keyed_topic().await;
    let message_part = "topic orders does not index its keys";
    let mut condition = expecting(events(Compression::None, &["a"], None), &[("a", 0)]);
    condition.topic = TOPIC.to_owned();
    assert_rejected(node.log().append(condition).await, ErrorCode::KeysNotIndexed, message_part);
    assert_rejected(
        node.log().read_key(read(TOPIC, "a", 0)).await,
        ErrorCode::KeysNotIndexed,
        message_part,
    );
    node.stop().await;
}

#[tokio::test]
async fn only_versions_of_keys_in_the_batch_can_be_expected() {
    let node = with_keyed_topic().await;
    let other = expecting(events(Compression::None, &["a"], None), &[("b", 0)]);
    let message_part = "no record of the batch has the key \"b\"";
    assert_rejected(node.log().append(other).await, ErrorCode::InvalidArgument, message_part);
    node.stop().await;
}

#[tokio::test]
async fn an_index_of_keys_can_not_be_turned_off() {
    let node = with_keyed_topic().await;
    let configs = [("keys".to_owned(), "none".to_owned())].into_iter().collect();
    let request = v1::AlterTopicRequest { topic: KEYED.to_owned(), configs };
    let response = node.admin().alter_topic(request).await;
    assert_rejected(response, ErrorCode::InvalidConfig, "can't be turned off");
    node.stop().await;
}
