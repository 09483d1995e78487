//! Snapshots that come when nobody needs them any more.

use futures::StreamExt;
use quipu_proto::peer::v1 as pb;

use super::*;
use node_raft::RaftGroup;
use node_raft::peer::{PeerLink, Peers};

/// A leader that the test plays towards one replica.
struct Played {
    link: Arc<PeerLink>,
    target: pb::Target,
    vote: pb::Vote,
}

impl Played {
    /// Makes itself known. From then on the replica takes nothing from an earlier leader.
    async fn take_over(&self) {
        self.send(None, Vec::new()).await;
    }

    /// Sends a blank entry behind `prev` and answers its place, once the replica has it.
    async fn append(&self, prev: pb::LogId) -> pb::LogId {
        let id = pb::LogId { term: self.vote.term, index: prev.index + 1 };
        let blank = pb::Entry { id: Some(id), kind: BLANK, payload: Bytes::new() };
        self.send(Some(prev), vec![blank]).await;
        id
    }

    async fn send(&self, prev: Option<pb::LogId>, entries: Vec<pb::Entry>) {
        let request = pb::AppendEntriesRequest {
            target: Some(self.target.clone()),
            vote: Some(self.vote),
            prev,
            commit: None,
            entries,
        };
        let requests = futures::stream::iter([request]);
        let mut answers = self.link.append_entries(requests).await.expect("a stream");
        let answer = answers.next().await.expect("an answer").expect("it is taken");
        assert_eq!(answer.status(), pb::append_entries_response::Status::Matched, "{answer:?}");
    }
}

/// Kind of an entry without a command (docs/formats/storage-keys.md).
const BLANK: u32 = 0;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_what_the_log_has_already_takes_nothing_from_it() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "value").await;
    let leading = leader(&nodes, "t", 0).await.member().me();
    let place = nodes.iter().position(|node| node.member().me() != leading).expect("a follower");
    let alone = nodes.swap_remove(place);
    let partition = local_replica(&alone, "t", 0).await;
    until("the record", async || (partition.view().high_watermark > 0).then_some(())).await;
    let raft = partition.raft();
    tokio::join!(nodes[0].node.stop(), nodes[1].node.stop());

    // Nothing that the test sends is ever committed.
    let mut members = raft.status().members.into_keys();
    let other = members.find(|member| *member != raft.replica()).expect("three members");
    let cluster_id = alone.member().cluster_id().0;
    let played = Played {
        link: Peers::new(Env::real(PathBuf::new()).network).link_to(&alone.address),
        target: RaftGroup::target(cluster_id, raft.group(), raft.replica()),
        vote: pb::Vote { term: raft.summary().term + 10, replica: other.0, committed: true },
    };
    // An entry of the real leader may still be on its way, and no leader may overwrite one that is
    // committed. So the end of the log counts only in the new term.
    played.take_over().await;
    let in_new_term =
        async || Some(raft.summary()).filter(|summary| summary.term == played.vote.term);
    let summary = until("the new term", in_new_term).await;
    let last = raft.log().read_one(summary.last_index.expect("not empty")).await.expect("whole");
    let last = pb::LogId { term: **last.log_id.committed_leader_id(), index: last.log_id.index() };
    let first = played.append(last).await;
    let second = played.append(first).await;

    let late = pb::InstallSnapshotRequest {
        target: Some(played.target.clone()),
        vote: Some(played.vote),
        last: Some(first),
        ..pb::InstallSnapshotRequest::default()
    };
    let answer = played.link.install_snapshot(late, Duration::from_secs(10)).await;

    assert_eq!(answer.expect("it is answered").vote, Some(played.vote));
    let third = played.append(second).await;
    let ends_with_it = async || (raft.summary().last_index == Some(third.index)).then_some(());
    until("the log to end with the third entry", ends_with_it).await;
}
