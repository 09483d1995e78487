//! Key versions and reads by key, across failovers, retention and restarts, and on replicas that
//! started from a checkpoint.

use node_core::partition::{BatchKeys, ExpectedVersion, KeyHash};

use super::*;
use node_replica::partition::{AppendError, KeyQuery, ReadError};
use node_service::append::{Append, validate_and_enqueue};
use node_service::names;

/// A topic with indexed keys, whose retention is small enough to delete most of a test's records.
fn indexed() -> TopicConfig {
    let mut config = TopicConfig { keys_indexed: true, ..TopicConfig::default() };
    config.checkpoint_list.bytes = 4_000;
    config.retention.bytes = Some(12_000);
    config
}

/// An append of one keyed record, conditional on the key's `version` if one is given.
fn event(key: &str, version: Option<u64>, value: &str) -> NewAppend {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
    let bytes = |text: &str| Some(Bytes::copy_from_slice(text.as_bytes()));
    let record =
        Record { timestamp_ms: 1, key: bytes(key), value: bytes(value), ..Record::default() };
    builder.push(&record).expect("it fits");
    let hash = KeyHash::of(key.as_bytes());
    let expected = version.map(|version| ExpectedVersion { key: hash, version });
    let keys = BatchKeys {
        expected: expected.into_iter().collect(),
        records: vec![Some(hash)],
        conditions: Vec::new(),
    };
    let batch = builder.build(None).expect("a batch");
    NewAppend { keys: Some(keys), on_disk: true, ..NewAppend::plain(batch, deadline_in(5)) }
}

/// Appends if the key is at `version`. Returns the offset, or the actual version as the error.
async fn append_at(nodes: &[TestNode], key: &str, version: u64, value: &str) -> Result<u64, u64> {
    until("an append", async || {
        let partition = partition_of(leader(nodes, "t", 0).await, "t", 0)?;
        let ticket = partition.enqueue(event(key, Some(version), value)).await.ok()?;
        match ticket.answer().await {
            Ok(appended) => appended.base_offset.map(Ok),
            Err(AppendError::VersionConflict { index: 0, version }) => Some(Err(version)),
            Err(_) => None,
        }
    })
    .await
}

/// Returns the key's values after `after_version`, and its current version.
async fn read_key(
    node: &TestNode,
    level: Level,
    key: &str,
    mut after_version: u64,
) -> Result<(Vec<String>, u64), ReadError> {
    let partition = wait_for_replica(node, "t", 0).await;
    let mut values = Vec::new();
    loop {
        let query = KeyQuery {
            key: Bytes::copy_from_slice(key.as_bytes()),
            after_version,
            backward: None,
            may_be_building: true,
            bytes_max: 2_000,
            level,
            deadline: deadline_in(10),
        };
        let read = partition
            .read_key(query, &mut node_replica::partition::Reservation::unshared())
            .await?;
        let batch = (!read.record_set.is_empty()).then(|| quipu_batch::decode(read.record_set));
        for record in batch.into_iter().flat_map(|records| records.expect("well-formed")) {
            let value = record.record.value.expect("a value");
            values.push(String::from_utf8(value.to_vec()).expect("text"));
        }
        after_version += u64::try_from(read.offsets.len()).expect("few");
        if read.offsets.is_empty() || after_version >= read.version {
            return Ok((values, read.version));
        }
    }
}

fn gone_up_to(read: Result<(Vec<String>, u64), ReadError>) -> u64 {
    match read {
        Ok(_) => 0,
        Err(ReadError::KeyGone { version }) => version,
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_and_records_of_keys_are_the_same_on_every_replica_whatever_it_began_with() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, indexed()).await;
    // One key is written once, long before retention reaches it.
    assert_eq!(append_at(&nodes, "old", 0, "once").await, Ok(0));
    let mut values = Vec::new();
    for number in 0..600_u64 {
        let value = format!("{number:04}");
        append_at(&nodes, "a", number, &value).await.expect("nobody else writes");
        values.push(value);
    }
    until("retention", async || {
        let view = partition_of(leader(&nodes, "t", 0).await, "t", 0)?.view();
        (view.log_start > 500).then_some(())
    })
    .await;

    // One node loses its disk, so its new replica starts from a checkpoint.
    let lost = nodes.pop().expect("three nodes");
    lost.stop().await;
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    let join: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let fresh = root.path().join("3-new");
    let port = free_port();
    let again = start(3, port, &fresh, &join).await;
    until("the new replica", async || {
        let partition = again.node.bootstrap().cluster_node()?.partition(&topic("t"), 0).ok()?;
        (partition.view().high_watermark == 601).then_some(())
    })
    .await;
    assert_eq!(again.metrics.raft.snapshots_installed.get(), 1);
    nodes.push(again);

    for node in &nodes {
        // Versions never decrease, and records that retention deleted are reported as gone.
        let old = read_key(node, Level::Linearizable, "old", 0).await;
        assert!(matches!(old, Err(ReadError::KeyGone { version: 1 })), "{old:?}");
        let old = read_key(node, Level::Linearizable, "old", 1).await.expect("nothing is left");
        assert_eq!(old, (Vec::new(), 1));
        let gone = gone_up_to(read_key(node, Level::Linearizable, "a", 0).await);
        let kept = read_key(node, Level::Linearizable, "a", gone).await.expect("it is kept");
        assert!(gone >= 499, "{gone}");
        assert_eq!(kept, (values[usize::try_from(gone).expect("small")..].to_vec(), 600));
        let end = read_key(node, Level::Committed, "a", 598).await.expect("it is kept");
        assert_eq!(end, (vec!["0598".to_owned(), "0599".to_owned()], 600));
        let none = read_key(node, Level::Linearizable, "never", 0).await.expect("nothing");
        assert_eq!(none, (Vec::new(), 0));
    }
    // The replica that started from a checkpoint restarts. Then another node stops, so that every
    // majority includes this replica.
    let stopped = nodes.pop().expect("three nodes");
    stopped.stop().await;
    nodes.push(start(3, port, &fresh, &[]).await);
    assert_eq!(append_at(&nodes, "old", 0, "again").await, Err(1));
    let first = nodes.remove(0);
    first.stop().await;
    assert_eq!(append_at(&nodes, "old", 1, "twice").await, Ok(601));
    assert_eq!(append_at(&nodes, "a", 599, "too late").await, Err(600));
    for node in &nodes {
        let old = read_key(node, Level::Linearizable, "old", 1).await.expect("it is kept");
        assert_eq!(old, (vec!["twice".to_owned()], 2));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_key_is_read_from_any_version_while_it_grows() {
    let root = tempfile::tempdir().expect("a directory");
    let node = start(1, free_port(), root.path(), &[]).await;
    let nodes = [node];
    form_cluster(&nodes).await;
    let config = TopicConfig { keys_indexed: true, ..TopicConfig::default() };
    create_unreplicated_topic(&nodes[0], "t", 1, config).await;
    let partition = wait_for_replica(leader(&nodes, "t", 0).await, "t", 0).await;

    let mut tickets = Vec::new();
    for number in 0..3_000 {
        // Every third record is of another key.
        let key = if number % 3 == 2 { "b" } else { "a" };
        tickets.push(partition.enqueue(event(key, None, &number.to_string())).await);
        let is_page = number % 500 == 499;
        if is_page {
            let read = read_key(&nodes[0], Level::Committed, "a", 0).await.expect("it is read");
            assert_eq!(u64::try_from(read.0.len()).expect("few"), read.1, "whole");
        }
    }
    for ticket in tickets {
        ticket.expect("in line").answer().await.expect("appended");
    }
    let all: Vec<String> =
        (0..3_000).filter(|number| number % 3 != 2).map(|number| number.to_string()).collect();
    for after in [0, 1, 255, 256, 257, 511, 512, 1_000, 1_999, 2_000] {
        let read = read_key(&nodes[0], Level::Linearizable, "a", after).await.expect("it is read");
        let expected = all[usize::try_from(after).expect("small")..].to_vec();
        assert_eq!(read, (expected, 2_000), "after {after}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_finished_while_appends_go_on() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = [start(1, free_port(), root.path(), &[]).await];
    form_cluster(&nodes).await;
    create_unreplicated_topic(
        &nodes[0],
        "t",
        1,
        TopicConfig { retention: Default::default(), ..indexed() },
    )
    .await;
    let partition = wait_for_replica(leader(&nodes, "t", 0).await, "t", 0).await;
    let mut tickets = Vec::new();
    // The first appends come without their keys, as from a leader that lacks the setting.
    while tickets.len() < 500
        || partition.view().keys_end < partition.view().high_watermark.max(500)
    {
        assert!(tickets.len() < 1_000_000, "the index does not catch up");
        let append = event("a", None, "v");
        let keys = append.keys.filter(|_| tickets.len() >= 300);
        tickets.push(partition.enqueue(NewAppend { keys, ..append }).await.expect("queued"));
    }
    let count = u64::try_from(tickets.len()).expect("few");
    for ticket in tickets {
        ticket.answer().await.expect("appended");
    }
    assert_eq!(append_at(&nodes, "a", 0, "late").await, Err(count));
}

/// These appends bypass validation, like those that an earlier release accepted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_key_in_the_wrong_partition_is_reported_until_the_topic_has_a_partitioner() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 2, indexed()).await;
    let mut groups = Vec::new();
    for number in 0..2 {
        let appended = async || {
            let partition = partition_of(leader(&nodes, "t", number).await, "t", number)?;
            partition.enqueue(event("21", None, "v")).await.ok()?.answer().await.ok()?;
            Some(partition.group())
        };
        groups.push(until("an append", appended).await);
    }
    let reported = || Vec::from_iter(nodes[0].cluster_node().own_report().misplaced_keys);
    // Murmur2 puts this key into partition 0.
    until("the report", async || (reported() == groups[1..]).then_some(())).await;
    let changes = node_core::topic_config::parse_changes([("partitioner", "murmur2")]);
    let alter = MetadataCommand::AlterTopic { name: topic("t"), changes: changes.expect("valid") };
    nodes[0].cluster_node().propose(alter, deadline_in(10)).await.expect("it is set");
    until("its end", async || reported().is_empty().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_a_stale_partitioner_config_rejects_a_misplaced_key() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    let partitioner = Some(node_core::topic_config::Partitioner::Crc32);
    create_topic(&nodes[0], "t", 2, TopicConfig { partitioner, ..indexed() }).await;
    let wrong = 1 - Partition::of_key(partitioner, b"21", 2);
    let try_append = async || {
        let node = leader(&nodes, "t", wrong).await;
        // Restore the replica's initial config, as a restart does if the partitioner was set after
        // the replica was created.
        partition_of(node, "t", wrong)?.set_config(indexed());
        let append = Append {
            partition: names::partition("t", wrong).expect("a name"),
            batch: event("21", None, "v").batch,
            expect_end_offset: None,
            expect_versions: Vec::new(),
            within: Duration::from_secs(5),
        };
        let taken =
            Box::pin(validate_and_enqueue(node.cluster_node(), append, Instant::now())).await;
        let rejection = taken.err().expect("it is refused");
        (!rejection.retriable()).then_some(rejection)
    };
    let rejection = until("a final refusal", try_append).await;
    assert!(rejection.message.contains("partitioner=crc32"), "{rejection:?}");
}
