//! Tests of reads by key, and of appends that expect a key's version.

use quipu_client::{
    AppendError, AppendOptions, AppendRecord, Client, Code, ErrorCode, KeyVersion, Outcome,
    ProduceRecord, ProducerConfig, ReadError, ReadKeyOptions,
};

use crate::fake::{AppendScript, FakeCluster, rejection, unknown};

fn event(key: &str, value: &str) -> AppendRecord {
    AppendRecord { key: Some(key.to_owned().into()), ..AppendRecord::new(value.to_owned()) }
}

fn expecting(key: &str, version: u64) -> AppendOptions {
    let expect_versions = vec![KeyVersion::new(key.to_owned(), version)];
    AppendOptions { expect_versions, ..AppendOptions::default() }
}

async fn append(client: &Client, key: &str, value: &str) {
    let partition = client.partition_of_key("t", key.as_bytes()).await.unwrap();
    let records = vec![event(key, value)];
    client.append("t", partition, records, AppendOptions::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_key_is_read_page_by_page_without_the_records_of_others() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    for number in 0..5 {
        append(&client, "a", &format!("a{number}")).await;
        append(&client, "b", &format!("b{number}")).await;
    }
    let first = client.read_key("t", "a", ReadKeyOptions::default()).await.unwrap();
    assert_eq!((first.records.len(), first.version, first.next_after()), (2, 5, Some(2)));

    let known = ReadKeyOptions { after_version: 1, ..ReadKeyOptions::default() };
    let rest = client.read_whole_key("t", "a", known).await.unwrap();
    let reported =
        rest.records.iter().map(|versioned| (versioned.version, versioned.record.offset));
    assert_eq!(reported.collect::<Vec<_>>(), [(2, 2), (3, 4), (4, 6), (5, 8)]);
    assert_eq!(rest.records[0].record.value.as_deref(), Some(b"a1".as_slice()));
    assert_eq!(rest.next_after(), None);

    let none = client.read_key("t", "c", ReadKeyOptions::default()).await.unwrap();
    assert_eq!((none.records.len(), none.version), (0, 0));
}

/// The fake lacks the service `Commands`, as nodes up to release 0.4 do.
#[tokio::test(start_paused = true)]
async fn an_older_node_gives_no_token_and_appends_nothing_for_that_of_a_newer_one() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    let append_after = async |version, token| {
        let (records, options) = (vec![event("a", "x")], expecting("a", version));
        client.append_after_load("t", 0, records, options, token).await
    };
    // Enough calls to try the stream too.
    for version in 0..20 {
        let (page, token) = client.load_key("t", "a", ReadKeyOptions::default()).await.unwrap();
        assert_eq!((page.version, token), (version, None));
        let refused = append_after(version, Some("1-1".to_owned().into())).await.unwrap_err();
        assert_eq!(refused, AppendError::VersionConflict { actual: KeyVersion::new("a", version) });
        append_after(version, None).await.unwrap();
    }
    assert_eq!(cluster.values(0).len(), 20);
}

#[tokio::test(start_paused = true)]
async fn a_version_conflict_is_reported_with_its_key() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    client.append("t", 0, vec![event("a", "1")], expecting("a", 0)).await.unwrap();
    let second = client.append("t", 0, vec![event("a", "2")], expecting("a", 0)).await;
    let error = second.unwrap_err();
    assert_eq!(error, AppendError::VersionConflict { actual: KeyVersion::new("a", 1) });
    assert_eq!(error.code(), Code::Server(ErrorCode::KeyVersionConflict));
    assert_eq!((error.outcome(), error.retriable()), (Outcome::Definite, false));
    assert_eq!(cluster.values(0), ["1"]);
}

#[tokio::test(start_paused = true)]
async fn the_repetition_of_an_append_that_met_its_version_is_no_conflict() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    let identity = client.new_producer().await.unwrap();
    cluster.decide([
        AppendScript::Refused(rejection(ErrorCode::Overloaded)),
        AppendScript::WrittenThenError(unknown(ErrorCode::TimedOut)),
    ]);
    let options = AppendOptions { identity: Some(identity), ..expecting("a", 0) };
    let appended = client.append("t", 0, vec![event("a", "1")], options).await.unwrap();
    assert!(appended.duplicate);
    assert_eq!(cluster.values(0), ["1"]);
}

#[tokio::test(start_paused = true)]
async fn deleted_records_of_a_key_are_reported_and_not_skipped() {
    let cluster = FakeCluster::start(1);
    let client = cluster.client().await;
    for value in ["1", "2", "3"] {
        append(&client, "a", value).await;
    }
    cluster.partition(0, |partition| partition.log_start = 2);
    let error = client.read_key("t", "a", ReadKeyOptions::default()).await.unwrap_err();
    assert_eq!(error, ReadError::KeyGone { version: 2 });
    let left = ReadKeyOptions { after_version: 2, ..ReadKeyOptions::default() };
    let left = client.read_key("t", "a", left).await.unwrap();
    assert_eq!((left.records.len(), left.records[0].version), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn producers_and_readers_follow_the_partitioner_of_the_topic() {
    for (partitioner, partition) in [("murmur2", 0), ("crc32", 1)] {
        let cluster = FakeCluster::start(4);
        let setting = ("partitioner".to_owned(), partitioner.to_owned());
        cluster.state().topics.get_mut("t").unwrap().configs.extend([setting]);
        let client = cluster.client().await;
        let producer = client.producer(ProducerConfig::default()).unwrap();
        let sent = producer.send(ProduceRecord::keyed("t", "acct-23", "v")).await.await.unwrap();
        let read = client.read_key("t", "acct-23", ReadKeyOptions::default()).await.unwrap();
        assert_eq!((sent.partition, read.partition, read.version), (partition, partition, 1));
    }
}
