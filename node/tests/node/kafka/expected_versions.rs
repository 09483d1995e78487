//! Records that expect a version in a header, and `keys=indexed` by Kafka's admin API.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use node::version::Release;
use quipu_batch::conditions::{EXPECTED_VERSION, PREVIOUS_VERSION};
use quipu_batch::{Compression, Header, ProducerIdentity, Record};

use super::validation::{build, plain, start};
use crate::kit::TOPIC;
use crate::kit::kafka::Client;

const INDEXED: &[(&str, &str)] = &[("keys", "indexed")];

pub(super) fn expecting(key: &'static str, versions: &[&'static str]) -> Record {
    let headers = versions.iter().map(|version| Header::new("quipu-expected-version", *version));
    Record { key: Some(key.into()), headers: headers.collect(), ..Record::default() }
}

pub(super) async fn index_keys(client: &mut Client) -> i16 {
    set(client, "keys", "indexed").await
}

async fn set(client: &mut Client, name: &'static str, value: &'static str) -> i16 {
    let config = AlterableConfig::default().with_name(name.into()).with_value(Some(value.into()));
    let topic =
        AlterConfigsResource::default().with_resource_type(2).with_resource_name(TOPIC.into());
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![topic.with_configs(vec![config])]);
    client.call(1, &request).await.responses[0].error_code
}

#[tokio::test]
async fn a_conflict_rejects_its_batch_and_names_record_key_and_version() {
    let (node, mut client) = start(Release::default(), 1, INDEXED).await;
    let batch = |sequence_first, records: &[Record]| {
        build(
            Compression::Zstd,
            records,
            Some(ProducerIdentity { id: 1, epoch: 0, sequence_first }),
        )
    };
    let first = batch(0, &[expecting("a", &["0"]), expecting("a", &["1"])]);
    // The retry succeeds, although its versions have passed.
    for _ in 0..2 {
        assert_eq!(client.produce(first.clone()).await.base_offset, 0);
    }
    let refused = client.produce(batch(2, &[expecting("b", &[]), expecting("a", &["1"])])).await;
    assert_eq!(refused.error_code, ResponseError::InvalidRecord.code());
    let [error] = &refused.record_errors[..] else { panic!("{refused:?}") };
    assert_eq!(error.batch_index, 1);
    let message = error.batch_index_error_message.as_deref().unwrap();
    assert!(message.ends_with("the actual version is 2 for key \"a\""), "{message}");
    let next = batch(2, &[expecting("b", &["0"]), expecting("a", &["2"])]);
    assert_eq!(client.produce(next).await.base_offset, 2);
    node.stop_and_close().await;
}

/// The name of each record's first header, as a consumer gets it.
async fn header_names(client: &mut Client) -> Vec<Bytes> {
    let batches = quipu_batch::split(client.fetch(0).await.records.unwrap());
    let records = batches.flat_map(|batch| quipu_batch::decode(batch.unwrap()).unwrap());
    records.map(|mut found| found.record.headers.remove(0).name).collect()
}

#[tokio::test]
async fn consumers_get_a_condition_renamed_unless_its_topic_keeps_it() {
    let (node, mut client) = start(Release::default(), 1, INDEXED).await;
    let (client, setting) = (&mut client, "expected.version.header");
    let batch = |version| build(Compression::Gzip, &[expecting("a", &[version])], None);
    assert_eq!(client.produce(batch("0")).await.error_code, 0);
    assert_eq!(set(client, setting, "kept").await, 0);
    assert_eq!(client.produce(batch("1")).await.error_code, 0);
    assert_eq!(header_names(client).await, [PREVIOUS_VERSION, EXPECTED_VERSION]);
    assert_eq!(set(client, setting, "renamed").await, 0);
    assert_eq!(header_names(client).await, [PREVIOUS_VERSION; 2]);
    assert_eq!(client.produce(batch("1")).await.error_code, ResponseError::InvalidRecord.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_malformed_condition_is_refused_and_is_no_conflict() {
    let (node, mut client) = start(Release::default(), 1, INDEXED).await;
    let values: [&[_]; 5] = [&[""], &["-1"], &["\0\0\0\0"], &["18446744073709551616"], &["0", "0"]];
    let keyless = Record { key: None, ..expecting("a", &["0"]) };
    for record in values.map(|values| expecting("a", values)).into_iter().chain([keyless]) {
        let refused = client.produce(plain(&[record])).await;
        assert_eq!(refused.error_code, ResponseError::InvalidRequest.code(), "{refused:?}");
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_condition_in_the_wrong_partition_is_no_conflict() {
    let (node, mut client) =
        start(Release::default(), 4, &[INDEXED[0], ("partitioner", "crc32")]).await;
    let refused = client.produce(plain(&[expecting("acct-23", &["0"])])).await;
    assert_eq!(refused.error_code, ResponseError::InvalidRequest.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_condition_is_refused_until_the_topic_has_an_index_of_its_older_records() {
    let (node, mut client) = start(Release::default(), 1, &[]).await;
    assert_eq!(client.produce(plain(&vec![expecting("a", &[]); 3])).await.error_code, 0);
    let conditional = plain(&[expecting("a", &["3"])]);
    let not_indexed = ResponseError::PolicyViolation.code();
    assert_eq!(client.produce(conditional.clone()).await.error_code, not_indexed);
    assert_eq!(index_keys(&mut client).await, 0);
    let checked = crate::kit::until("the index", async || {
        Some(client.produce(conditional.clone()).await)
            .filter(|sent| sent.error_code != not_indexed)
    });
    assert_eq!(checked.await.base_offset, 3);
    node.stop_and_close().await;
}

#[tokio::test]
async fn conditions_and_a_later_index_are_refused_below_their_level() {
    let older = || Release::acting_as("0.3").unwrap();
    let (node, mut client) = start(older(), 1, INDEXED).await;
    let refused = client.produce(plain(&[expecting("a", &["0"])])).await;
    assert!(refused.error_message.unwrap().contains("level 6"));
    assert_ne!(set(&mut client, "expected.version.header", "renamed").await, 0);
    node.stop_and_close().await;
    let (node, mut client) = start(older(), 1, &[]).await;
    assert_ne!(index_keys(&mut client).await, 0);
    node.stop_and_close().await;
}
