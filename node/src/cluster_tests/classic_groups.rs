//! Classic groups on whole nodes: members meet at the coordinator's leader, and go on when it is
//! gone. The rules of meetings are tested in `node/core/tests/classic_groups`.

use bytes::Bytes;
use node_core::features::FeatureLevel;
use node_core::groups::classic::join_rounds::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Sync, Synced,
};
use node_core::groups::classic::{ClassicGeneration, ClassicMember, ClassicProtocol};
use node_core::ids::MemberId;

use super::*;
use node_replica::member::CoordinatorError;

fn group() -> GroupName {
    GroupName::new("billing").expect("a name")
}

/// A member as its process sees itself.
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

    async fn join(&mut self, nodes: &[Running]) -> Joined {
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
        match ask(nodes, Request::Join(join)).await {
            Reply::Joined(joined) => {
                (self.is_member, self.generation) = (true, joined.generation);
                joined
            }
            other => panic!("not joined: {other:?}"),
        }
    }

    async fn sync(&self, nodes: &[Running], joined: &Joined) -> Bytes {
        let share = |(id, ..): &(MemberId, _, _)| (id.clone(), Bytes::from(id.to_string()));
        let assignments = joined.members.iter().map(share).collect();
        let (protocol_type, protocol) = (None, None);
        let sync = Sync { caller: self.caller(), protocol_type, protocol, assignments };
        match ask(nodes, Request::Sync(sync)).await {
            Reply::Synced(Synced { assignment, .. }) => assignment,
            other => panic!("no share: {other:?}"),
        }
    }

    async fn beat(&self, nodes: &[Running]) -> Result<(), JoinRoundError> {
        on_leader(nodes, async |member| {
            member.hear_classic(&group(), &self.caller(), soon(5)).await
        })
        .await
    }

    async fn commit(&self, nodes: &[Running], offset: u64) -> GroupOutcome {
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
        on_leader(nodes, async |member| {
            member.commit_as_classic(commit.clone(), self.caller(), soon(5)).await
        })
        .await
    }
}

async fn on_leader<T>(
    nodes: &[Running],
    mut ask: impl AsyncFnMut(Arc<Member>) -> Result<T, CoordinatorError>,
) -> T {
    until("a coordinator's leader", async || {
        for node in nodes {
            if let Ok(answer) = ask(node.member()).await {
                return Some(answer);
            }
        }
        None
    })
    .await
}

async fn ask(nodes: &[Running], request: Request) -> Reply {
    on_leader(nodes, async |member| member.ask_classic(&group(), request.clone(), soon(5)).await)
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_classic_group_meet_and_go_on_when_the_coordinators_leader_is_gone() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three(root.path()).await;
    let (mut a, mut b) = (Client::new("a"), Client::new("b"));
    let (of_a, of_b) = tokio::join!(a.join(&nodes), b.join(&nodes));
    assert_eq!((of_a.generation, of_a.leader.clone()), (of_b.generation, of_b.leader.clone()));
    assert_eq!(of_a.members.len() + of_b.members.len(), 2, "the leader is told of both");
    let shares = tokio::join!(a.sync(&nodes, &of_a), b.sync(&nodes, &of_b));
    assert_eq!(shares, (Bytes::from_static(b"a"), Bytes::from_static(b"b")));
    assert_eq!(a.commit(&nodes, 7).await, GroupOutcome::Committed);
    assert_eq!(a.commit(&nodes, 5).await, GroupOutcome::Committed, "it may go back");

    let coordinator = nodes[0].member().coordinator_of(&group()).expect("a cluster");
    let leads = |node: &Running| {
        let replica = node.member().registry_ref().replica(coordinator);
        replica.is_some_and(|replica| replica.raft().summary().role == Role::Leader)
    };
    let place = nodes.iter().position(leads).expect("one of them leads");
    let waits = b.caller();
    let stopped = nodes.remove(place);
    stopped.node.stop().await;
    drop(stopped);
    assert_eq!((a.beat(&nodes).await, b.beat(&nodes).await), (Ok(()), Ok(())));
    assert_eq!(b.caller(), waits, "the generation goes on");
    assert_eq!(b.commit(&nodes, 9).await, GroupOutcome::Committed);

    // One leaves, the other learns of it and has all by the next generation.
    let leaver = Leaver { member: Some(a.id.clone()), instance: None };
    assert_eq!(ask(&nodes, Request::Leave(vec![leaver])).await, Reply::Left(vec![Ok(())]));
    assert_eq!(b.beat(&nodes).await, Err(JoinRoundError::Rebalancing));
    assert_eq!(a.commit(&nodes, 10).await, GroupOutcome::UnknownMember);
    let joined = b.join(&nodes).await;
    assert!(joined.generation > of_b.generation);
    assert_eq!(joined.members.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_its_feature_level_nobody_joins_a_classic_group() {
    let root = tempfile::tempdir().expect("a directory");
    let older = Release::acting_as("0.2").expect("a release before this one");
    let env = Env::real(root.path().to_owned());
    let node = start_as(older, 1, free_port(), env, &[]).await.expect("it starts");
    let nodes = [node];
    form(&nodes).await;
    let leave = Request::Leave(vec![Leaver { member: None, instance: None }]);
    let asked = nodes[0].member().ask_classic(&group(), leave, soon(5)).await;
    assert_eq!(asked, Err(CoordinatorError::Level { needed: FeatureLevel::KAFKA }));
}
