//! Tests one real replica: as a follower through the requests of other replicas, and as a leader
//! with fake followers. Many of these tests cover a change of `lib/openraft/build.rs`.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use node_runtime::limits;
use node_runtime::metrics::Metrics;
use node_runtime::run_queue::RunQueue;
use node_storage::entry::{EntryKind, StoredEntry};
use node_storage::log_writer::{LogWriter, SyncDelay};
use node_storage::memory::MemoryEngine;
use node_storage::{Durability, Engine, Space, WriteBatch, keys};
use quipu_proto::peer::v1 as pb;
use tokio::time::timeout;
use uuid::Uuid;

use super::*;
use crate::bare_machine::BareMachine;
use crate::log_store::EntrySource;
use crate::open::{GroupContext, OpenLog, RaftTiming, open_group, open_log};
use crate::peer::Peers;
use crate::peer::followers::{Follower, InProcessNetwork};
use crate::types::{Membership, log_id};
use crate::wire;

const GROUP: GroupId = GroupId(2);
const LEADER: u64 = 2;
const CANDIDATE: u64 = 3;
const TIMING: RaftTiming =
    RaftTiming { election: Duration::from_secs(1), heartbeat: Duration::from_millis(100) };

/// Never answers a request for a damaged entry.
struct HungReplicas;

impl EntrySource for HungReplicas {
    fn fetch(&self, _: GroupId, _: u64, _: Option<u64>) -> BoxFuture<'static, Option<StoredEntry>> {
        Box::pin(std::future::pending())
    }
}

/// Opens the first of three replicas.
async fn first_replica(disk: &MemoryEngine, others: [Follower; 2]) -> Arc<RaftGroup> {
    let engine: Arc<dyn Engine> = Arc::new(disk.clone());
    let run_queue = RunQueue::new(Duration::ZERO);
    let context = GroupContext {
        cluster_id: Uuid::from_u128(7),
        engine: engine.clone(),
        writer: LogWriter::on_task(engine.clone(), SyncDelay::fixed(Duration::from_millis(1))),
        peers: Arc::new(Peers::new(Arc::new(InProcessNetwork(others)), run_queue.clone())),
        repair: Arc::new(HungReplicas),
        metrics: Arc::new(Metrics::new()),
        timing: TIMING,
        entries_kept: 0,
        shared: SharedLimits::new(run_queue),
    };
    let how = OpenLog { keeps_committed: false, repairs: false };
    let log = open_log(&context, GROUP, how).await.unwrap();
    let machine = Box::new(BareMachine::with_snapshots(GROUP, engine));
    Arc::new(open_group(&context, GROUP, ReplicaId(1), log, machine).await.unwrap())
}

async fn follower(disk: &MemoryEngine) -> Arc<RaftGroup> {
    first_replica(disk, [Follower::new(), Follower::new()]).await
}

fn id(term: u64, index: u64) -> Option<pb::LogId> {
    Some(pb::LogId { term, index })
}

fn vote_of_leader(term: u64) -> Option<pb::Vote> {
    Some(pb::Vote { term, replica: LEADER, committed: true })
}

/// The first entries of the log, with these terms and `bytes` each.
fn append(term: u64, terms: &[u64], bytes: usize) -> pb::AppendEntriesRequest {
    let entry = |(index, term): (u64, &u64)| pb::Entry {
        id: id(*term, index),
        kind: EntryKind::Command.number().into(),
        payload: vec![0; bytes].into(),
    };
    let entries = (0..).zip(terms).map(entry).collect();
    pb::AppendEntriesRequest { vote: vote_of_leader(term), entries, ..Default::default() }
}

/// An append without entries that commits the log through `last`.
fn commit(term: u64, last: Option<pb::LogId>) -> pb::AppendEntriesRequest {
    pb::AppendEntriesRequest { prev: last, commit: last, ..append(term, &[], 0) }
}

fn candidacy() -> pb::VoteRequest {
    let vote = Some(pb::Vote { term: 9, replica: CANDIDATE, committed: false });
    pb::VoteRequest { vote, last: id(1, 0), ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn only_a_transfer_or_a_restart_ends_the_lease_of_the_leader_early() {
    let disk = MemoryEngine::new();
    let first = follower(&disk).await;
    first.serve_append(append(1, &[1], 1)).await.unwrap();
    assert!(!first.serve_vote(candidacy()).await.unwrap().granted);
    first.shutdown().await;

    let restarted = follower(&disk).await;
    tokio::time::sleep(TIMING.heartbeat).await;
    let pre_vote = pb::VoteRequest { pre_vote: true, ..candidacy() };
    assert!(restarted.serve_vote(pre_vote.clone()).await.unwrap().granted);
    restarted.serve_append(commit(1, id(1, 0))).await.unwrap();
    assert!(!restarted.serve_vote(pre_vote).await.unwrap().granted);
    let transfer = pb::VoteRequest { leadership_transfer: true, ..candidacy() };
    assert!(restarted.serve_vote(transfer).await.unwrap().granted);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_replaces_a_shorter_log_that_ends_in_a_later_term() {
    let follower = follower(&MemoryEngine::new()).await;
    follower.serve_append(append(3, &[1, 1, 3], 1)).await.unwrap();
    let members = BTreeMap::from([(LEADER, ReplicaNode::default())]);
    let membership = Membership::new(vec![BTreeSet::from([LEADER])], members).unwrap();
    let snapshot = pb::InstallSnapshotRequest {
        vote: vote_of_leader(4),
        last: id(2, 6),
        membership: wire::membership_to_bytes(&membership),
        data: BareMachine::snapshot_at(RaftPosition { term: 2, index: 6 }),
        ..Default::default()
    };
    follower.serve_snapshot(snapshot).await.unwrap();
    assert_eq!(follower.log().last(), Some(log_id(2, 6)));
    let response = follower.serve_append(commit(4, id(2, 6))).await.unwrap();
    assert_eq!(wire::append_result_from_pb(response), Ok(Ok(Some(log_id(2, 6)))));
}

#[tokio::test(start_paused = true)]
async fn the_first_committed_entries_are_applied_before_the_last_are_read() {
    let (disk, count) = (MemoryEngine::new(), 3 * limits::APPLY_ENTRIES_MAX);
    let bytes = limits::APPLY_BYTES_MAX / limits::APPLY_ENTRIES_MAX;
    let first = follower(&disk).await;
    first.serve_append(append(1, &vec![1; count], bytes)).await.unwrap();
    first.shutdown().await;

    // The read of the missing entry waits for a repair that never comes.
    let (restarted, last) = (follower(&disk).await, u64::try_from(count).unwrap() - 1);
    let mut loss = WriteBatch::new();
    loss.delete(Space::Log, keys::log_entry(GROUP, last - 1));
    disk.write(loss, Durability::Synced).unwrap();
    restarted.serve_append(commit(1, id(1, last))).await.unwrap();
    let mut applied_end = restarted.applied_end();
    let applied = timeout(Duration::from_secs(1), applied_end.wait_for(|end| *end > 0)).await;
    assert!(applied.is_ok_and(|end| end.is_ok_and(|end| *end < last)));
}

#[tokio::test(start_paused = true)]
async fn an_append_does_not_wake_the_watchers_of_leadership() {
    let follower = follower(&MemoryEngine::new()).await;
    let mut server = follower.raft().server_metrics();
    let mut is_woken = Vec::new();
    for request in [append(1, &[1], 1), commit(1, id(1, 0))] {
        follower.serve_append(request).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        is_woken.push(server.changed().now_or_never().is_some());
    }
    assert_eq!(is_woken, [true, false]);
}

async fn elected_by(followers: [Follower; 2]) -> Arc<RaftGroup> {
    let group = first_replica(&MemoryEngine::new(), followers).await;
    let members = [(1, "first:1"), (2, "second:1"), (3, "third:1")].map(|(id, address)| {
        (ReplicaId(id), ReplicaNode { uuid: Uuid::from_u128(id.into()), address: address.into() })
    });
    group.initialize(members.into()).await.expect("it is new");
    group.elect().await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    group
}

async fn leader_of(followers: [Follower; 2]) -> Arc<RaftGroup> {
    let group = elected_by(followers).await;
    assert_eq!((group.role(), group.summary().committed_in_term), (Role::Leader, true));
    group
}

#[tokio::test(start_paused = true)]
async fn a_follower_has_a_window_of_appends_in_flight_and_one_of_an_older_release_has_one() {
    let followers = [Follower::new(), Follower::of_older_release()];
    let group = leader_of(followers.clone()).await;
    followers.iter().for_each(Follower::stop_responding);
    let before = followers.each_ref().map(Follower::received);
    let mut proposals = Vec::new();
    for _ in 0..50 {
        proposals.push(group.propose(Bytes::from_static(b"a command")).await.expect("it leads"));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let in_flight = [0, 1].map(|at| usize::try_from(followers[at].received() - before[at]));
    assert_eq!(in_flight, [Ok(limits::APPENDS_IN_FLIGHT_MAX), Ok(1)]);
    // The second append has all the other entries.
    followers[1].respond_once();
    followers[1].respond_once();
    proposals.pop().expect("fifty").outcome().await.expect("committed");
}

/// Reads and writes rely on the age of the last quorum acknowledgement, as openraft measures it.
#[tokio::test(start_paused = true)]
async fn a_delayed_response_does_not_prove_current_leadership() {
    let followers = [Follower::new(), Follower::new()];
    let [second, third] = followers.clone();
    let group = leader_of(followers).await;
    let moment = Duration::from_millis(200);

    second.stop_responding();
    third.stop_responding();
    let before = second.received();
    let committed = group.summary().committed_index;
    let proposed = group.propose(Bytes::from_static(b"a command")).await.expect("it leads");
    let on_its_way = Duration::from_millis(3_600);
    tokio::time::sleep(on_its_way).await;
    // This completes the majority, and the leader sends the second follower a commit notice.
    third.respond_once();
    proposed.outcome().await.expect("committed");
    tokio::time::sleep(moment).await;
    assert!(group.summary().committed_index > committed);
    assert_eq!(second.received(), before + 2, "the entry, and that it is committed");

    // This responds to the request that was sent 3.6 s ago.
    second.respond_once();
    tokio::time::sleep(Duration::from_millis(10)).await;
    let age = group.summary().quorum_age.expect("there were answers");
    assert!(age >= on_its_way, "an old answer counts as one of {age:?} ago");
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_heartbeat_delays_the_next_only_until_its_timeout() {
    let followers = [Follower::new(), Follower::new()];
    let group = leader_of(followers.clone()).await;
    followers[0].stop_responding();
    let before = followers[0].received();
    for _ in 0..2 {
        group.send_heartbeats().await;
        tokio::time::sleep(TIMING.election).await;
    }
    assert_eq!(followers[0].received(), before + 2);
}

#[tokio::test(start_paused = true)]
async fn a_closed_leader_does_not_wait_for_the_responses_to_its_appends() {
    let followers = [Follower::new(), Follower::new()];
    let group = leader_of(followers.clone()).await;
    followers.iter().for_each(Follower::stop_responding);
    group.propose(Bytes::from_static(b"a command")).await.expect("it leads");
    tokio::time::sleep(TIMING.heartbeat).await;
    let log = Arc::downgrade(group.log());
    group.shutdown().await;
    drop(group);
    tokio::time::sleep(TIMING.heartbeat).await;
    assert_eq!(log.strong_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_changes_no_members_before_it_has_committed_an_entry() {
    let followers = [Follower::new(), Follower::new()];
    followers.iter().for_each(Follower::stop_responding);
    let group = elected_by(followers).await;
    let before = group.summary();
    assert_eq!((before.role, before.committed_in_term), (Role::Leader, false));
    let voters = BTreeSet::from([ReplicaId(1), ReplicaId(2)]);
    assert_eq!(group.set_voters(voters, false).await, Err(RaftGroupError::NoQuorum));
    assert_eq!(group.summary().last_index, before.last_index);
}

#[tokio::test(start_paused = true)]
async fn a_quiesced_leader_writes_and_changes_members_without_a_lease() {
    let group = leader_of([Follower::new(), Follower::new()]).await;
    tokio::time::sleep(TIMING.election * 10).await;
    let proposed = group.propose(Bytes::from_static(b"a command")).await.expect("it leads");
    proposed.outcome().await.expect("committed");
    tokio::time::sleep(TIMING.election * 10).await;
    let voters = BTreeSet::from([ReplicaId(1), ReplicaId(2)]);
    assert_eq!(group.set_voters(voters, false).await, Ok(()));
}
