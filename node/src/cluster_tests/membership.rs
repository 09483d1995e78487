//! Nodes that come, stand aside and go, while appends go on.

use std::collections::BTreeSet;

use node_core::ids::{GroupId, NodeUuid};
use node_core::metadata::{NodeState, PlaceGroup};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::wires::{Lines, on_wires};
use super::*;
use node_storage::rocks::{RocksEngine, RocksOptions};

/// Appends to every partition of `t` until it is stopped.
struct Load {
    stop: CancellationToken,
    tasks: Vec<JoinHandle<Vec<String>>>,
}

impl Load {
    fn start(nodes: &[Running], partitions: u32) -> Self {
        let stop = CancellationToken::new();
        let members: Vec<_> = nodes.iter().map(Running::member).collect();
        let append = |number| tokio::spawn(append_on(members.clone(), number, stop.clone()));
        let tasks = (0..partitions).map(append).collect();
        Self { stop, tasks }
    }

    /// What was acknowledged, by partition.
    async fn stop(self) -> Vec<Vec<String>> {
        self.stop.cancel();
        let ended = futures::future::join_all(self.tasks).await;
        ended.into_iter().map(|acked| acked.expect("every append was acknowledged")).collect()
    }
}

async fn append_on(members: Vec<Arc<Member>>, number: u32, stop: CancellationToken) -> Vec<String> {
    let mut acked = Vec::new();
    while !stop.is_cancelled() {
        let value = format!("{number}: {}", acked.len());
        let deadline = soon(30);
        while append_once(&members, number, &value).await.is_none() {
            assert!(Instant::now() < deadline, "waited too long for an append to {number}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        acked.push(value);
    }
    acked
}

async fn append_once(members: &[Arc<Member>], number: u32, value: &str) -> Option<()> {
    let partitions = members.iter().filter_map(|it| it.partition(&topic("t"), number).ok());
    for partition in partitions {
        let (batch, deadline) = (batch(value), soon(5));
        let new = NewAppend::plain(batch, deadline);
        let Ok(ticket) = partition.enqueue(new).await else { continue };
        if ticket.answer().await.is_ok() {
            return Some(());
        }
    }
    None
}

async fn stand(node: &Running, of: NodeUuid, node_state: NodeState) -> MetadataOutcome {
    let command = MetadataCommand::SetNodeState { node: of, node_state };
    node.member().propose(command, soon(30)).await.expect("an outcome")
}

/// Everything acknowledged is there, in order, and the replicas agree.
async fn check(nodes: &[Running], acked: &[Vec<String>]) {
    for (number, acked) in (0..).zip(acked) {
        let metadata = nodes[0].member().metadata();
        let group = metadata.partition_group(&topic("t"), number).expect("a partition");
        let holders: BTreeSet<NodeUuid> =
            metadata.groups()[&group].replicas.iter().map(|it| it.node).collect();
        let mut seen = BTreeSet::new();
        for node in nodes.iter().filter(|node| holders.contains(&node.member().me())) {
            let read = until("the replica to answer", async || {
                partition_of(node, "t", number)?;
                Some(read_all(node, "t", number, 0).await)
            });
            let mut read = read.await.into_iter();
            // An append whose outcome was not known is made again, and may be there twice.
            assert!(acked.iter().all(|value| read.any(|it| it == *value)), "t/{number}: lost");
            let partition = local_replica(node, "t", number).await;
            let view = partition.view();
            seen.insert((view.high_watermark, view.chain_hash.0));
        }
        assert_eq!(seen.len(), 1, "t/{number}: the replicas differ");
        assert_eq!(holders.len(), 3);
    }
}

/// Appends go on for a while.
async fn progress(node: &Running, number: u32) {
    let end = |node: &Running| Some(partition_of(node, "t", number)?.view().high_watermark);
    let before = until("the partition", async || end(node)).await;
    until("appends", async || (end(node)? > before + 20).then_some(())).await;
}

async fn settled(node: &Running) {
    until("every group to settle", async || {
        let metadata = node.member().metadata();
        metadata.groups().values().all(|group| group.retiring.is_empty()).then_some(())
    })
    .await;
}

fn leads_anything(node: &Running) -> bool {
    let member = node.member();
    let replicas = member.registry_ref().all();
    replicas.iter().any(|replica| replica.raft().summary().role == Role::Leader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_comes_and_another_goes_under_appends_and_nothing_is_lost() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three(root.path()).await;
    create_topic(&nodes[0], "t", 3, TopicConfig::default()).await;
    let join = nodes[0].address.clone();
    let fourth = start(4, free_port(), &root.path().join("4"), &[&join]).await;
    until("the fourth node", async || {
        fourth.node.bootstrap().member()?.metadata().cluster_id().map(drop)
    })
    .await;
    nodes.push(fourth);
    let load = Load::start(&nodes, 3);
    progress(&nodes[1], 0).await;

    let goes = nodes.remove(0);
    let me = goes.member().me();
    assert_eq!(stand(&nodes[0], me, NodeState::Removing).await, MetadataOutcome::NodeStateSet);
    until("the removal", async || {
        nodes[0].member().metadata().removed_nodes().contains(&me).then_some(())
    })
    .await;
    let ended = tokio::time::timeout(Duration::from_secs(30), goes.node.failed()).await;
    assert!(ended.expect("it ends by itself").contains("removed from the cluster"));
    progress(&nodes[0], 1).await;

    let acked = load.stop().await;
    settled(&nodes[0]).await;
    check(&nodes, &acked).await;
    assert!(!nodes[0].member().metadata().nodes().contains_key(&me));

    // Its disk is refused for good.
    let port: u16 = goes.address.rsplit(':').next().and_then(|it| it.parse().ok()).expect("a port");
    goes.node.stop().await;
    drop(goes);
    let again = start(1, port, &root.path().join("1"), &[]).await;
    let ended = tokio::time::timeout(Duration::from_secs(30), again.node.failed()).await;
    assert!(ended.expect("it ends by itself").contains("removed from the cluster"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_leads_nothing_and_no_append_fails() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three(root.path()).await;
    create_topic(&nodes[0], "t", 6, TopicConfig::default()).await;
    let load = Load::start(&nodes, 6);
    progress(&nodes[1], 0).await;
    let me = nodes[0].member().me();

    assert_eq!(stand(&nodes[1], me, NodeState::Drained).await, MetadataOutcome::NodeStateSet);
    until("the drain", async || (!leads_anything(&nodes[0])).then_some(())).await;
    for number in 0..6 {
        progress(&nodes[1], number).await;
        assert!(partition_of(&nodes[0], "t", number).is_some(), "its replicas stay");
    }
    create_topic(&nodes[1], "later", 3, TopicConfig::default()).await;
    for number in 0..3 {
        assert_ne!(leader(&nodes, "later", number).await.address, nodes[0].address);
    }

    assert_eq!(stand(&nodes[1], me, NodeState::Active).await, MetadataOutcome::NodeStateSet);
    let group = local_replica(&nodes[1], "t", 0).await.group();
    until("the node to lead again", async || {
        let leading = leader(&nodes, "t", 0).await;
        leading.member().move_leader(group, me, soon(5)).await.ok()
    })
    .await;
    let acked = load.stop().await;
    check(&nodes, &acked).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_goes_on_when_the_leader_of_the_metadata_dies_in_the_middle() {
    let root = tempfile::tempdir().expect("a directory");
    let lines = watch::Sender::new(Lines::default());
    let nodes = on_wires(root.path(), &lines, 4).await;
    create_topic(&nodes[0], "t", 4, TopicConfig::default()).await;
    for number in 0..4 {
        append(&nodes, "t", number, "before").await;
    }
    let leads = until("the metadata's leader", async || {
        let (place, _) = nodes[0].member().leader_of(GroupId::METADATA)?;
        nodes.iter().position(|node| node.member().me() == place.node)
    })
    .await;
    let goes = (leads + 1) % 4;
    let (me, stays) = (nodes[goes].member().me(), &nodes[(leads + 2) % 4]);
    assert_eq!(stand(stays, me, NodeState::Removing).await, MetadataOutcome::NodeStateSet);
    until("a move", async || {
        let metadata = stays.member().metadata();
        let begun = metadata.moves_under_way() > 0 || metadata.removed_nodes().contains(&me);
        begun.then_some(())
    })
    .await;
    let dead = nodes[leads].address.clone();
    lines.send_if_modified(|lines| lines.cut.insert(dead.clone()));
    until("another leader of the metadata", async || {
        let (place, _) = stays.member().leader_of(GroupId::METADATA)?;
        (place.node != nodes[leads].member().me()).then_some(())
    })
    .await;
    lines.send_if_modified(|lines| lines.cut.remove(&dead));

    until("the removal", async || {
        stays.member().metadata().removed_nodes().contains(&me).then_some(())
    })
    .await;
    let others: Vec<Running> = nodes.into_iter().filter(|node| node.member().me() != me).collect();
    settled(&others[0]).await;
    check(&others, &vec![vec!["before".to_owned()]; 4]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_removal_puts_the_replicas_back_that_were_on_their_way() {
    let root = tempfile::tempdir().expect("a directory");
    let lines = watch::Sender::new(Lines::default());
    let nodes = on_wires(root.path(), &lines, 4).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "before").await;
    let metadata = nodes[0].member().metadata();
    let group = metadata.partition_group(&topic("t"), 0).expect("a partition");
    let before = metadata.groups()[&group].replicas.clone();
    let on = |node: &Running| before.iter().any(|replica| replica.node == node.member().me());
    let to = nodes.iter().position(|node| !on(node)).expect("one of four has none");
    // Where the replica shall go nobody is.
    lines.send_if_modified(|lines| lines.cut.insert(nodes[to].address.clone()));
    let goes = nodes.iter().position(|node| node.member().me() == before[0].node).expect("one");
    let asks = nodes.iter().find(|node| on(node)).expect("one of them");
    let me = before[0].node;
    let expected: Vec<NodeUuid> = before.iter().map(|replica| replica.node).collect();
    let mut wanted = expected.clone();
    wanted[0] = nodes[to].member().me();
    assert_eq!(stand(asks, me, NodeState::Removing).await, MetadataOutcome::NodeStateSet);
    // The leader of the metadata may know already that nobody is there, and begins no move then.
    let place = MetadataCommand::PlaceGroup(PlaceGroup {
        group,
        expected,
        nodes: wanted,
        removal_of: None,
    });
    let placed = asks.member().propose(place, soon(30)).await;
    assert!(matches!(placed, Ok(MetadataOutcome::Placed | MetadataOutcome::NotPlaced { .. })));
    until("the move", async || (asks.member().metadata().moves_under_way() > 0).then_some(()))
        .await;
    append(&nodes, "t", 0, "meanwhile").await;

    assert_eq!(stand(asks, me, NodeState::Active).await, MetadataOutcome::NodeStateSet);
    lines.send_if_modified(|lines| lines.cut.remove(&nodes[to].address));
    settled(asks).await;
    let after = asks.member().metadata().groups()[&group].replicas.clone();
    let ids = |replicas: &[node_core::metadata::Replica]| {
        replicas.iter().map(|replica| (replica.id, replica.node)).collect::<BTreeSet<_>>()
    };
    assert_eq!(ids(&after), ids(&before));
    append(&nodes, "t", 0, "after").await;
    assert_eq!(read_all(&nodes[goes], "t", 0, 0).await, ["before", "meanwhile", "after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_removed_though_it_can_not_drop_what_was_deleted() {
    let root = tempfile::tempdir().expect("a directory");
    let lines = watch::Sender::new(Lines::default());
    let nodes = on_wires(root.path(), &lines, 4).await;
    create_topic(&nodes[0], "t", 4, TopicConfig::default()).await;
    append(&nodes, "t", 0, "before").await;
    let (dead, stays) = (&nodes[3], &nodes[0]);
    lines.send_if_modified(|lines| lines.cut.insert(dead.address.clone()));
    let id = stays.member().metadata().topics()[&topic("t")].id;
    let delete = MetadataCommand::DeleteTopic { name: topic("t"), id };
    let deleted = stays.member().propose(delete, soon(30)).await;
    assert_eq!(deleted, Ok(MetadataOutcome::TopicDeleted));

    let me = dead.member().me();
    assert_eq!(stand(stays, me, NodeState::Removing).await, MetadataOutcome::NodeStateSet);

    until("the removal", async || {
        stays.member().metadata().removed_nodes().contains(&me).then_some(())
    })
    .await;
}

/// Keeps the cluster's metadata from the node at `address`, though the first node can take it in:
/// the second one leads them, and what it sends there waits.
pub(super) async fn keep_metadata_from(
    address: &str,
    nodes: &[Running],
    lines: &watch::Sender<Lines>,
) {
    let second = nodes[1].member().me();
    until("the second to lead the metadata", async || {
        for node in nodes {
            let leads = node.member().leader_of(GroupId::METADATA)?.0.node;
            if leads == second {
                return Some(());
            }
            drop(node.member().move_leader(GroupId::METADATA, second, soon(1)).await);
        }
        None
    })
    .await;
    let held = nodes[1..].iter().map(|node| (node.address.clone(), address.to_owned()));
    lines.send_modify(|lines| lines.held.extend(held));
}

/// Simulation seed 9830347. It has joined, and nothing that the others send reaches it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_removed_before_it_has_any_metadata_ends_too() {
    let root = tempfile::tempdir().expect("a directory");
    let lines = watch::Sender::new(Lines::default());
    let nodes = on_wires(root.path(), &lines, 3).await;
    let port = free_port();
    keep_metadata_from(&format!("127.0.0.1:{port}"), &nodes, &lines).await;
    let fourth = start(4, port, &root.path().join("4"), &[&nodes[0].address]).await;
    let me = until("it to join", async || Some(fourth.node.bootstrap().member()?.me())).await;

    assert_eq!(stand(&nodes[0], me, NodeState::Removing).await, MetadataOutcome::NodeStateSet);
    let ended = tokio::time::timeout(Duration::from_secs(30), fourth.node.failed()).await;
    assert!(ended.expect("it ends by itself").contains("removed from the cluster"));
    assert!(fourth.member().metadata().cluster_id().is_none());
}

/// The same, and it started again while none of those that it was told to join answered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_removed_goes_on_asking_those_it_was_told_to_join() {
    let root = tempfile::tempdir().expect("a directory");
    let lines = watch::Sender::new(Lines::default());
    let nodes = on_wires(root.path(), &lines, 3).await;
    let port = free_port();
    keep_metadata_from(&format!("127.0.0.1:{port}"), &nodes, &lines).await;
    let directory = root.path().join("4");
    let fourth = start(4, port, &directory, &[&nodes[0].address]).await;
    let me = until("it to join", async || Some(fourth.node.bootstrap().member()?.me())).await;
    fourth.node.stop().await;
    drop(fourth);
    assert_eq!(stand(&nodes[0], me, NodeState::Removing).await, MetadataOutcome::NodeStateSet);

    let ctx = format!("127.0.0.1:{}", free_port());
    let again = start(4, port, &directory, &[&ctx]).await;
    until("it to find nobody", async || {
        let asked = tokio::net::TcpListener::bind(&ctx).await.ok()?.accept().await;
        asked.ok().map(drop)
    })
    .await;
    let listener = tokio::net::TcpListener::bind(&ctx).await.expect("the port is free");
    let first = nodes[0].address.clone();
    tokio::spawn(async move {
        while let Ok((mut asking, _)) = listener.accept().await {
            let Ok(mut node) = tokio::net::TcpStream::connect(&first).await else { return };
            tokio::spawn(async move {
                drop(tokio::io::copy_bidirectional(&mut asking, &mut node).await);
            });
        }
    });
    let ended = tokio::time::timeout(Duration::from_secs(30), again.node.failed()).await;
    assert!(ended.expect("it ends by itself").contains("removed from the cluster"));
}

/// RocksDB aborts a process that ends while it is still used, and nobody tells this node to stop.
/// Until the other one leads alone they are two voters, and neither is a majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_ends_by_itself_lets_go_of_its_store() {
    let root = tempfile::tempdir().expect("a directory");
    let first = start(1, free_port(), &root.path().join("1"), &[]).await;
    form(std::slice::from_ref(&first)).await;
    let directory = root.path().join("2");
    let second = start(2, free_port(), &directory, &[&first.address]).await;
    let me = until("it to join", async || Some(second.node.bootstrap().member()?.me())).await;
    assert_eq!(stand(&first, me, NodeState::Removing).await, MetadataOutcome::NodeStateSet);
    let ended = tokio::time::timeout(Duration::from_secs(30), second.node.failed()).await;
    assert!(ended.expect("it ends by itself").contains("removed from the cluster"));

    second.node.close().await;
    assert!(first.member().has_left(me));
    let alone = first.member().me();
    assert_eq!(stand(&first, alone, NodeState::Active).await, MetadataOutcome::NodeStateSet);
    until("the store to be free", async || {
        match RocksEngine::open(&directory, RocksOptions::default()) {
            Err(StorageError::InUse { .. }) => None,
            opened => opened.map(drop).map(Some).expect("it is whole"),
        }
    })
    .await;
}
