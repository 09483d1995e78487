//! Kafka classic groups on whole nodes: members join at the coordinator's leader and survive its
//! failover. The rules of join rounds are tested in `node/core/tests/core/classic_groups`.

use bytes::Bytes;
use node_core::features::FeatureLevel;
use node_core::groups::classic::join_rounds::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Sync, Synced,
};
use node_core::groups::classic::{ClassicGeneration, ClassicMember, ClassicProtocol};
use node_core::ids::MemberId;

use super::*;
use node_replica::cluster_node::CoordinatorError;

fn group() -> GroupName {
    GroupName::new("billing").expect("a name")
}

/// The client-side state of a group member.
struct Client {
    id: MemberId,
    is_member: bool,
    generation: ClassicGeneration,
}

impl Client {
    fn new(id: &str) -> Client {
        let id = MemberId::new(id).expect("an id");
        Client { id, is_member: false, generation: ClassicGeneration::default() }
    }

    fn caller(&self) -> Caller {
        Caller { member: self.id.clone(), instance: None, generation: self.generation }
    }

    async fn join(&mut self, nodes: &[TestNode]) -> Joined {
        let join = Join {
            known_as: self.is_member.then(|| self.id.clone()),
            member: ClassicMember {
                id: self.id.clone(),
                instance: None,
                client: "a client".to_owned(),
                host: "/127.0.0.1".to_owned(),
                session_ms: 6_000,
                rebalance_ms: 20_000,
                protocols: vec![ClassicProtocol {
                    name: "range".to_owned(),
                    metadata: Bytes::new(),
                }],
                assignment: Bytes::new(),
            },
            protocol_type: "consumer".to_owned(),
            learns_id_first: false,
            can_skip: true,
        };
        match send(nodes, Request::Join(join)).await {
            Reply::Joined(joined) => {
                self.is_member = true;
                self.generation = joined.generation;
                joined
            }
            other => panic!("not joined: {other:?}"),
        }
    }

    async fn sync(&self, nodes: &[TestNode], joined: &Joined) -> Bytes {
        let assignment_of = |(id, ..): &(MemberId, _, _)| (id.clone(), Bytes::from(id.to_string()));
        let assignments = joined.members.iter().map(assignment_of).collect();
        let sync = Sync { caller: self.caller(), protocol_type: None, protocol: None, assignments };
        match send(nodes, Request::Sync(sync)).await {
            Reply::Synced(Synced { assignment, .. }) => assignment,
            other => panic!("no share: {other:?}"),
        }
    }

    async fn heartbeat(&self, nodes: &[TestNode]) -> Result<(), JoinRoundError> {
        on_leader(nodes, async |cluster_node| {
            cluster_node
                .coordinators()
                .handle_classic_heartbeat(&group(), &self.caller(), deadline_in(5))
                .await
        })
        .await
    }

    async fn commit(&self, nodes: &[TestNode], offset: u64) -> GroupOutcome {
        let offset = OffsetCommit {
            topic: topic("t"),
            partition: 0,
            offset,
            metadata: None,
            kafka: Default::default(),
        };
        let commit = CommitOffsets {
            group: group(),
            offsets: vec![offset],
            committer: None,
            reset: false,
            time: EntryTime::from_ms(1),
        };
        on_leader(nodes, async |cluster_node| {
            cluster_node
                .coordinators()
                .commit_as_classic(commit.clone(), self.caller(), deadline_in(5))
                .await
        })
        .await
    }
}

async fn on_leader<T>(
    nodes: &[TestNode],
    mut call: impl AsyncFnMut(Arc<ClusterNode>) -> Result<T, CoordinatorError>,
) -> T {
    until("a coordinator's leader", async || {
        for node in nodes {
            if let Ok(response) = call(node.cluster_node()).await {
                return Some(response);
            }
        }
        None
    })
    .await
}

async fn send(nodes: &[TestNode], request: Request) -> Reply {
    on_leader(nodes, async |cluster_node| {
        cluster_node
            .coordinators()
            .handle_classic_request(&group(), request.clone(), deadline_in(5))
            .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_classic_group_join_and_survive_a_coordinator_failover() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    let mut a = Client::new("a");
    let mut b = Client::new("b");
    let (joined_a, joined_b) = tokio::join!(a.join(&nodes), b.join(&nodes));
    assert_eq!(
        (joined_a.generation, joined_a.leader.clone()),
        (joined_b.generation, joined_b.leader.clone())
    );
    assert_eq!(joined_a.members.len() + joined_b.members.len(), 2, "the leader is told of both");
    let assignments = tokio::join!(a.sync(&nodes, &joined_a), b.sync(&nodes, &joined_b));
    assert_eq!(assignments, (Bytes::from_static(b"a"), Bytes::from_static(b"b")));
    assert_eq!(a.commit(&nodes, 7).await, GroupOutcome::Committed);
    assert_eq!(a.commit(&nodes, 5).await, GroupOutcome::Committed, "it may go back");

    let coordinator =
        nodes[0].cluster_node().coordinators().coordinator_of(&group()).expect("a cluster");
    let leads = |node: &TestNode| {
        let replica = node.cluster_node().registry().replica(coordinator);
        replica.is_some_and(|replica| replica.raft().role() == Role::Leader)
    };
    let leader_index = nodes.iter().position(leads).expect("one of them leads");
    let caller_before = b.caller();
    let stopped = nodes.remove(leader_index);
    stopped.stop().await;
    assert_eq!((a.heartbeat(&nodes).await, b.heartbeat(&nodes).await), (Ok(()), Ok(())));
    assert_eq!(b.caller(), caller_before, "the generation goes on");
    assert_eq!(b.commit(&nodes, 9).await, GroupOutcome::Committed);

    // One member leaves. The other is told to rejoin, and is the only member of the next
    // generation.
    let leaver = Leaver { member: Some(a.id.clone()), instance: None };
    assert_eq!(send(&nodes, Request::Leave(vec![leaver])).await, Reply::Left(vec![Ok(())]));
    assert_eq!(b.heartbeat(&nodes).await, Err(JoinRoundError::Rebalancing));
    assert_eq!(a.commit(&nodes, 10).await, GroupOutcome::UnknownMember);
    let joined = b.join(&nodes).await;
    assert!(joined.generation > joined_b.generation);
    assert_eq!(joined.members.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_its_feature_level_nobody_joins_a_classic_group() {
    let root = tempfile::tempdir().expect("a directory");
    let older = Release::acting_as("0.2").expect("a release before this one");
    let env = Env::real(root.path().to_owned());
    let node = start_as(older, 1, free_port(), env, &[]).await.expect("it starts");
    let nodes = [node];
    form_cluster(&nodes).await;
    let leave = Request::Leave(vec![Leaver { member: None, instance: None }]);
    let result = nodes[0]
        .cluster_node()
        .coordinators()
        .handle_classic_request(&group(), leave, deadline_in(5))
        .await;
    assert_eq!(result, Err(CoordinatorError::Level { needed: FeatureLevel::KAFKA }));
}
