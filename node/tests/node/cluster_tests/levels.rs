//! Feature levels: a level can be finalized once every member supports it, and nodes that don't
//! support it are rejected from then on.

use node_core::features::FeatureLevel;
use node_core::metadata::NodeState;

use super::*;
use crate::kit::grpc;
use node_replica::levels::LevelError;
use node_storage::identity::IdentityError;

fn old() -> Release {
    Release::acting_as("0.1").expect("the first release")
}

async fn start_release(release: Release, label: u64, disk: &Path, join: &[&str]) -> TestNode {
    start_release_at(free_port(), release, label, disk, join).await
}

/// Takes a fixed port, for a node that must be reachable after a restart even if it can't register
/// a new address.
async fn start_release_at(
    port: u16,
    release: Release,
    label: u64,
    disk: &Path,
    join: &[&str],
) -> TestNode {
    let env = env_with(Disk::Directory(disk.to_owned()));
    start_as(release, label, port, env, join).await.expect("it starts")
}

/// Waits until the node has registered `release` in the metadata.
async fn wait_until_registered(node: &TestNode, release: &Release) {
    let cluster_node = node.cluster_node();
    until("its registration", async || {
        let metadata = cluster_node.metadata();
        let version = &metadata.nodes().get(&cluster_node.me())?.version;
        (version.build() == release.build).then_some(())
    })
    .await;
}

async fn drain(node: &TestNode) -> MetadataOutcome {
    let me = node.cluster_node().me();
    let drained = MetadataCommand::SetNodeState { node: me, node_state: NodeState::Drained };
    node.cluster_node().propose(drained, deadline_in(30)).await.expect("an outcome")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_level_is_finalized_once_all_support_it_and_older_builds_are_rejected_afterwards() {
    let root = tempfile::tempdir().expect("a directory");
    let disk = root.path().join("1");
    let first = start_release(old(), 1, &disk, &[]).await;
    form_cluster(std::slice::from_ref(&first)).await;
    assert_eq!(first.cluster_node().metadata().level(), FeatureLevel(1));
    let two = Some(FeatureLevel(2));
    let refused = node_replica::levels::finalize(&first.cluster_node(), two, deadline_in(30)).await;
    assert!(matches!(refused, Err(LevelError::NotSupported { .. })), "{refused:?}");
    // If the command had entered the log, the replica would stop here, and again after the
    // downgrade.
    let too_low = MetadataOutcome::LevelTooLow { needed: FeatureLevel(2) };
    assert_eq!(drain(&first).await, too_low);
    first.stop().await;

    let upgraded = start_release(Release::default(), 1, &disk, &[]).await;
    wait_until_registered(&upgraded, &Release::default()).await;
    assert_eq!(
        upgraded.cluster_node().metadata().level(),
        FeatureLevel(1),
        "only when it is told to"
    );
    assert_eq!(drain(&upgraded).await, too_low);
    upgraded.stop().await;

    let back = start_release(old(), 1, &disk, &[]).await;
    wait_until_registered(&back, &old()).await;
    back.stop().await;

    let again = start_release(Release::default(), 1, &disk, &[]).await;
    wait_until_registered(&again, &Release::default()).await;
    let finalized =
        node_replica::levels::finalize(&again.cluster_node(), None, deadline_in(30)).await;
    let newest = node_core::features::SUPPORTED.max;
    assert_eq!(finalized, Ok(newest));
    assert_eq!(drain(&again).await, MetadataOutcome::NodeStateSet);
    let bootstrap = again.node.bootstrap();
    let on_disk = async || (bootstrap.hello().await.level == u32::from(newest.0)).then_some(());
    until("the level on its disk", on_disk).await;

    let late = start_release(old(), 2, &root.path().join("2"), &[&again.address]).await;
    let reason = tokio::time::timeout(Duration::from_secs(30), late.node.failed()).await;
    let reason = reason.expect("it gives up");
    let expected = format!("has finalized feature level {newest}, and 0.1.0 speaks 1");
    assert!(reason.contains(&expected), "{reason}");
    again.stop().await;

    let env = env_with(Disk::Directory(disk));
    let refused = start_as(old(), 1, free_port(), env, &[]).await;
    let Err(StartError::Identity(IdentityError::LevelNotSupported { finalized, .. })) = refused
    else {
        panic!("it started");
    };
    assert_eq!(finalized, newest);
}

/// A node refuses to start if its disk records the finalized level. This node's disk does not, so
/// it learns the level from the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_node_that_was_away_when_a_level_was_finalized_ends_with_the_reason() {
    let root = tempfile::tempdir().expect("a directory");
    let disk = |label: u64| root.path().join(label.to_string());
    let first = start_release(old(), 1, &disk(1), &[]).await;
    let second = start_release(Release::default(), 2, &disk(2), &[]).await;
    let port = free_port();
    let third = start_release_at(port, Release::default(), 3, &disk(3), &[]).await;
    let nodes = [first, second, third];
    form_cluster(&nodes).await;
    let [first, second, third] = nodes;
    first.stop().await;
    let first = start_release(Release::default(), 1, &disk(1), &[]).await;
    wait_until_registered(&first, &Release::default()).await;
    third.stop().await;

    let finalize = MetadataCommand::FinalizeLevel { level: FeatureLevel(2) };
    let finalized = second.cluster_node().propose(finalize, deadline_in(30)).await;
    assert_eq!(finalized, Ok(MetadataOutcome::LevelFinalized { level: FeatureLevel(2) }));
    let third = start_release_at(port, old(), 3, &disk(3), &[]).await;
    let reason = tokio::time::timeout(Duration::from_secs(30), third.node.failed()).await;
    let reason = reason.expect("it ends");
    assert!(reason.contains("has finalized feature level 2, and 0.1.0 speaks 1"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_begins_with_the_highest_level_that_all_founders_support() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = [
        start_release(old(), 1, &root.path().join("1"), &[]).await,
        start_release(Release::default(), 2, &root.path().join("2"), &[]).await,
    ];
    form_cluster(&nodes).await;
    assert_eq!(nodes[1].cluster_node().metadata().level(), FeatureLevel(1));

    let alone = start_release(Release::default(), 1, &root.path().join("3"), &[]).await;
    form_cluster(std::slice::from_ref(&alone)).await;
    assert_eq!(alone.cluster_node().metadata().level(), node_core::features::SUPPORTED.max);
}

/// The level is set by the first metadata command, a moment after the cluster is formed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_refused_for_its_level_while_a_cluster_is_being_formed() {
    let root = tempfile::tempdir().expect("a directory");
    let alone = start_release(Release::default(), 1, root.path(), &[]).await;
    let address = vec![alone.address.clone()];
    alone.node.bootstrap().init_cluster(address).await.expect("a cluster is formed");
    let cluster_node = alone.cluster_node();
    let drained =
        MetadataCommand::SetNodeState { node: cluster_node.me(), node_state: NodeState::Drained };
    let outcome = until("the bootstrap", async || {
        let outcome = cluster_node.propose(drained.clone(), deadline_in(10)).await.ok();
        outcome.filter(|outcome| *outcome != MetadataOutcome::NotBootstrapped)
    })
    .await;
    assert_eq!(outcome, MetadataOutcome::NodeStateSet);
}

/// If an older build started on this disk, its metadata replica would stop at the first unknown
/// entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joined_a_moment_ago_knows_the_level_on_its_disk() {
    let root = tempfile::tempdir().expect("a directory");
    let first = start_release(Release::default(), 1, &root.path().join("1"), &[]).await;
    form_cluster(std::slice::from_ref(&first)).await;
    let newest = u32::from(node_core::features::SUPPORTED.max.0);
    until("the level on the disk", async || {
        (first.node.bootstrap().hello().await.level == newest).then_some(())
    })
    .await;
    let disk = root.path().join("2");
    let second = start_release(Release::default(), 2, &disk, &[&first.address]).await;
    let joined = until("the second's membership", async || {
        let bootstrap = second.node.bootstrap();
        bootstrap.cluster_node()?;
        Some(bootstrap.hello().await.level)
    });
    assert_eq!(joined.await, newest);
}

/// Below level 6 a partition has its keys in memory, and its checkpoints lack them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyed_topic_of_level_4_is_backed_up_after_it_was_tiered_and_restored() {
    let root = tempfile::tempdir().expect("a directory");
    let disk = root.path().join("1");
    let mut release = Release::default();
    release.levels.max = FeatureLevel::ACCESS;
    let node = start_release(release, 1, &disk, &[]).await;
    form_cluster(std::slice::from_ref(&node)).await;
    node.create_topic("t", &[("keys", "indexed"), ("checkpoint.ms", "1000")]).await;
    let mut batch = BatchBuilder::new(Compression::None, 1024);
    batch.push(&Record { timestamp_ms: 1, key: Some("ada".into()), ..Record::default() }).unwrap();
    node.log().append(grpc::append("t", 0, batch.build(None).unwrap())).await.unwrap();
    node.stop().await;

    let node = start_release(Release::default(), 1, &disk, &[]).await;
    let newest = Some(node_core::features::SUPPORTED.max);
    until("the newest level", async || {
        node_replica::levels::finalize(&node.cluster_node(), newest, deadline_in(30)).await.ok()
    })
    .await;
    let setting = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
    let configs = setting("object.store.url", root.path().join("store").to_str().unwrap());
    node.admin().alter_cluster_settings(v1::AlterClusterSettingsRequest { configs }).await.unwrap();
    let back_up = async || {
        let status = node.admin().back_up(v1::BackUpRequest {}).await.ok()?.into_inner();
        (status.through_ms >= Some(status.now_ms) && status.problems.is_empty()).then_some(status)
    };
    until("the first backup", back_up).await;
    let configs = setting("remote.storage.enable", "true");
    node.admin().alter_topic(v1::AlterTopicRequest { topic: "t".into(), configs }).await.unwrap();
    let is_remote = || Some(partition_of(&node, "t", 0)?.view().is_remote()).filter(|is| *is);
    until("a segment", async || is_remote()).await;
    until("the segment's backup", back_up).await;

    let (topic, new_name) = ("t".to_owned(), "copy".to_owned());
    let restore = v1::RestoreRequest { topic, new_name, ..v1::RestoreRequest::default() };
    until("the restore", async || {
        node.admin().restore(restore.clone()).await.ok()?.into_inner().done.then_some(())
    })
    .await;
    until("the copy's backup", back_up).await;
}
