//! A disk that does not keep up holds back appends, and nothing else.

use super::*;
use node_storage::limits::WRITER_QUEUE_BYTES_MAX;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_whose_disk_does_not_keep_up_still_votes_and_beats_and_its_queue_is_bounded() {
    const PARTITIONS: u32 = 7;
    let engine = Arc::new(MemoryEngine::new());
    let disk = Disk::Simulated { engine: engine.clone(), sync: Duration::from_millis(1) };
    let nodes = [start_on(1, free_port(), disk, &[]).await];
    form(&nodes).await;
    let create = MetadataCommand::CreateTopic(CreateTopic {
        name: topic("t"),
        id: node_core::ids::TopicId(node_runtime::env::random_uuid()),
        partitions: PARTITIONS,
        replication_factor: 1,
        config: TopicConfig::default(),
        time: EntryTime::from_ms(1),
    });
    let outcome = nodes[0].member().propose(create, soon(10)).await;
    assert_eq!(outcome, Ok(MetadataOutcome::TopicCreated));
    for number in 0..PARTITIONS {
        append(&nodes, "t", number, "first").await;
    }

    // From now on no sync ends, and more comes than the writer may queue.
    engine.set_sync_delay(Duration::from_secs(86_400));
    let value = "x".repeat(1_000_000);
    let mut tickets = Vec::new();
    for number in (0..PARTITIONS).cycle().take(56) {
        let partition = local_replica(&nodes[0], "t", number).await;
        let (batch, deadline) = (batch(&value), soon(60));
        let new = NewAppend::plain(batch, deadline);
        tickets.push(partition.enqueue(new).await.expect("it waits in line"));
    }
    let queued = || nodes[0].node.writer_queue_bytes();
    until("a full queue", async || (queued() >= WRITER_QUEUE_BYTES_MAX).then_some(())).await;

    // Had the cores taken the rest, they would all be waiting now, and answer nobody.
    for number in 0..PARTITIONS {
        let raft = local_replica(&nodes[0], "t", number).await.raft().clone();
        let answer = tokio::time::timeout(Duration::from_secs(10), raft.read_index()).await;
        assert!(answer.is_ok_and(|position| position.is_ok()), "partition {number}");
    }
    // Each group may have asked for room in the same moment, and again before its core had handed
    // the last entry on. All that wants in is more.
    let slack = usize::try_from(PARTITIONS).expect("few") * 3_000_000;
    assert!(queued() <= WRITER_QUEUE_BYTES_MAX + slack, "{} bytes", queued());

    engine.set_sync_delay(Duration::ZERO);
    drop(tickets);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_says_that_a_live_replica_which_is_far_behind_is_not_in_sync() {
    let engines = [(); 3].map(|()| Arc::new(MemoryEngine::new()));
    let mut nodes = Vec::new();
    for (label, engine) in (1..).zip(&engines) {
        let disk = Disk::Simulated { engine: engine.clone(), sync: Duration::ZERO };
        nodes.push(start_on(label, free_port(), disk, &[]).await);
    }
    form(&nodes).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let leading = leader(&nodes, "t", 0).await.member().me();
    let slow = nodes.iter().position(|node| node.member().me() != leading).expect("a follower");
    let partition = local_replica(&nodes[slow], "t", 0).await;
    let (group, replica, host) =
        (partition.group(), partition.replica(), nodes[slow].member().me());
    let all_say = |is_in_sync: bool| {
        let says = |member: Arc<Member>| {
            let liveness = member.liveness();
            liveness.is_alive(host) && liveness.is_in_sync(group, replica, host) == is_in_sync
        };
        nodes.iter().all(|node| says(node.member())).then_some(())
    };
    until("a replica in sync", async || all_say(true)).await;

    engines[slow].set_sync_delay(Duration::from_secs(86_400));
    for _ in 0..node_core::cluster_report::CAUGHT_UP_ENTRIES + 10 {
        append(&nodes, "t", 0, "more").await;
    }

    until("a replica out of sync", async || all_say(false)).await;
    engines[slow].set_sync_delay(Duration::ZERO);
}
