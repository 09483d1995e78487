//! A test coordinator for classic groups: the leader's in-memory join rounds, and a table that
//! applies commands after a delay.

use std::collections::BTreeMap;

use bytes::Bytes;
use node_core::groups::classic::join_rounds::{
    Caller, Effects, Join, JoinRoundError, JoinRoundRules, JoinRounds, Joined, Reply, Request,
    Sync, Ticket,
};
use node_core::groups::classic::{
    ClassicCommand, ClassicCommitter, ClassicGeneration, ClassicMember, ClassicProtocol,
    CommitAsClassic,
};
use node_core::groups::{CommitOffsets, GroupCommand, GroupOutcome, GroupTable, OffsetCommit};
use node_core::ids::{GroupName, InstanceId, MemberId, TopicName};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;

pub(crate) const RULES: JoinRoundRules =
    JoinRoundRules { first_delay_ms: 1_000, newcomer_ms: 60_000 };
pub(crate) const SESSION_MS: u32 = 10_000;
pub(crate) const REBALANCE_MS: u32 = 20_000;
const TICK_MS: u64 = 250;

pub(crate) fn group() -> GroupName {
    GroupName::new("billing").unwrap()
}

pub(crate) fn member(id: &str) -> MemberId {
    MemberId::new(id).unwrap()
}

/// A consumer's JoinGroup request, under a new id or a known one.
pub(crate) fn join(new_id: &str, known_as: Option<&str>) -> Join {
    Join {
        known_as: known_as.map(member),
        member: ClassicMember {
            id: member(new_id),
            instance: None,
            client: "a client".to_owned(),
            host: "/127.0.0.1".to_owned(),
            session_ms: SESSION_MS,
            rebalance_ms: REBALANCE_MS,
            protocols: protocols(&["range"]),
            assignment: Bytes::new(),
        },
        protocol_type: "consumer".to_owned(),
        learns_id_first: false,
        can_skip: true,
    }
}

pub(crate) fn protocols(names: &[&str]) -> Vec<ClassicProtocol> {
    let protocol = |name: &&str| ClassicProtocol {
        name: (*name).to_owned(),
        metadata: Bytes::from(format!("{name} of orders")),
    };
    names.iter().map(protocol).collect()
}

/// Makes the joining member static.
pub(crate) fn with_instance(instance: &str, mut join: Join) -> Join {
    join.member.instance = Some(InstanceId::new(instance).unwrap());
    join
}

pub(crate) fn caller(id: &str, generation: ClassicGeneration) -> Caller {
    Caller { member: member(id), instance: None, generation }
}

/// A SyncGroup request without assignments.
pub(crate) fn sync_of(caller: Caller) -> Sync {
    Sync { caller, protocol_type: None, protocol: None, assignments: Vec::new() }
}

pub(crate) fn commit_of(offset: u64) -> CommitOffsets {
    let topic = TopicName::new("orders").unwrap();
    let metadata = Some("a note".to_owned());
    CommitOffsets {
        group: group(),
        offsets: vec![OffsetCommit {
            topic,
            partition: 0,
            offset,
            metadata,
            kafka: Default::default(),
        }],
        committer: None,
        reset: false,
        time: EntryTime::from_ms(1),
    }
}

pub(crate) struct Coordinator {
    pub(crate) table: GroupTable,
    pub(crate) join_rounds: JoinRounds,
    pub(crate) now_ms: u64,
    pub(crate) replies: BTreeMap<Ticket, Reply>,
    /// The commands in flight, each with the time at which it is applied.
    pub(crate) proposals: Vec<(u64, ClassicCommand)>,
    /// How long a command takes.
    pub(crate) commit_ms: u64,
    tickets: u64,
    entries: u64,
}

impl Coordinator {
    pub(crate) fn new() -> Coordinator {
        let table = GroupTable::default();
        Coordinator {
            join_rounds: JoinRounds::open(RULES, &table, 0),
            table,
            now_ms: 0,
            replies: BTreeMap::new(),
            proposals: Vec::new(),
            commit_ms: 0,
            tickets: 0,
            entries: 0,
        }
    }

    pub(crate) fn apply(&mut self, command: &GroupCommand) -> GroupOutcome {
        self.entries += 1;
        let at = RaftPosition { term: 1, index: self.entries };
        let command = GroupCommand::decode(command.encode()).unwrap();
        let outcome = self.table.apply(at, &command);
        let again = GroupTable::decode_snapshot(self.table.encode_snapshot()).unwrap();
        assert_eq!(again, self.table, "the snapshot tells all");
        outcome
    }

    fn take(&mut self, effects: Effects) {
        for (ticket, reply) in effects.replies {
            let second = self.replies.insert(ticket, reply);
            assert_eq!(second, None, "two answers to one request");
        }
        let at_ms = self.now_ms + self.commit_ms;
        self.proposals.extend(effects.proposals.into_iter().map(|command| (at_ms, command)));
        self.commit();
    }

    /// Applies the proposals that are due.
    pub(crate) fn commit(&mut self) {
        while let Some(index) = self.proposals.iter().position(|(at_ms, _)| *at_ms <= self.now_ms) {
            let (_, command) = self.proposals.remove(index);
            let outcome = self.apply(&GroupCommand::Classic(command.clone()));
            self.settle(&command, &outcome);
        }
    }

    pub(crate) fn settle(&mut self, command: &ClassicCommand, outcome: &GroupOutcome) {
        let effects = self.join_rounds.settle(&self.table, command.group(), outcome, self.now_ms);
        self.take(effects);
    }

    pub(crate) fn handle_request(&mut self, request: Request) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let effects =
            self.join_rounds.handle_request(&self.table, &group(), ticket, request, self.now_ms);
        self.take(effects);
        ticket
    }

    pub(crate) fn join(&mut self, join: Join) -> Ticket {
        self.handle_request(Request::Join(join))
    }

    pub(crate) fn sync(&mut self, caller: Caller, assignments: &[(&str, &'static str)]) -> Ticket {
        let assignment = |(id, assignment): &(&str, &'static str)| {
            (member(id), Bytes::from_static(assignment.as_bytes()))
        };
        let assignments = assignments.iter().map(assignment).collect();
        let protocol_type = Some("consumer".to_owned());
        let protocol = None;
        self.handle_request(Request::Sync(Sync { caller, protocol_type, protocol, assignments }))
    }

    pub(crate) fn heartbeat(
        &mut self,
        id: &str,
        generation: ClassicGeneration,
    ) -> Result<(), JoinRoundError> {
        self.join_rounds.heartbeat(&group(), &caller(id, generation), self.now_ms)
    }

    pub(crate) fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.commit();
        let effects = self.join_rounds.tick(self.now_ms);
        self.take(effects);
    }

    /// Advances time, while the listed members send heartbeats.
    pub(crate) fn pass(&mut self, ms: u64, heartbeating: &[(&str, ClassicGeneration)]) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            for (id, generation) in heartbeating {
                let _told = self.heartbeat(id, *generation);
            }
            self.tick();
        }
    }

    /// Simulates a leader change. Waiting requests get no response.
    pub(crate) fn fail_over(&mut self) {
        self.join_rounds = JoinRounds::open(RULES, &self.table, self.now_ms);
        self.replies.clear();
        self.proposals.clear();
    }

    pub(crate) fn reply(&mut self, ticket: Ticket) -> Option<Reply> {
        self.replies.remove(&ticket)
    }

    pub(crate) fn joined(&mut self, ticket: Ticket) -> Joined {
        match self.reply(ticket) {
            Some(Reply::Joined(joined)) => joined,
            other => panic!("not joined, but {other:?}"),
        }
    }

    pub(crate) fn assignment(&mut self, ticket: Ticket) -> Bytes {
        match self.reply(ticket) {
            Some(Reply::Synced(synced)) => synced.assignment,
            other => panic!("no share, but {other:?}"),
        }
    }

    pub(crate) fn error(&mut self, ticket: Ticket) -> JoinRoundError {
        match self.reply(ticket) {
            Some(Reply::Refused(error)) => error,
            other => panic!("not refused, but {other:?}"),
        }
    }

    pub(crate) fn commits(&mut self, caller: &Caller, offset: u64) -> GroupOutcome {
        let Caller { member, instance, generation } = caller.clone();
        let committer = ClassicCommitter { member, instance, generation };
        let commit = CommitAsClassic { commit: commit_of(offset), committer };
        self.apply(&GroupCommand::Classic(ClassicCommand::Commit(commit)))
    }

    /// Forms a stable group with these ids. The first leads, and each is assigned its own id.
    pub(crate) fn stable(&mut self, ids: &[&'static str]) -> ClassicGeneration {
        self.stable_of(ids.iter().map(|id| join(id, None)).collect())
    }

    pub(crate) fn stable_of(&mut self, joins: Vec<Join>) -> ClassicGeneration {
        let tickets: Vec<Ticket> = joins.into_iter().map(|join| self.join(join)).collect();
        self.pass(2 * RULES.first_delay_ms, &[]);
        let joined: Vec<Joined> = tickets.into_iter().map(|ticket| self.joined(ticket)).collect();
        let assignments: Vec<(MemberId, Bytes)> = joined[0]
            .members
            .iter()
            .map(|(id, ..)| (id.clone(), Bytes::from(id.to_string())))
            .collect();
        assert_eq!(assignments.len(), joined.len(), "the leader is told of all");
        let mut syncs = Vec::new();
        for response in joined.iter().rev() {
            let is_leader = response.member == response.leader;
            let caller = Caller {
                member: response.member.clone(),
                instance: None,
                generation: response.generation,
            };
            let assignments = if is_leader { assignments.clone() } else { Vec::new() };
            let sync = Sync { assignments, ..sync_of(caller) };
            syncs.push((self.handle_request(Request::Sync(sync)), response.member.to_string()));
        }
        for (ticket, id) in syncs {
            assert_eq!(self.assignment(ticket), id.as_bytes());
        }
        joined[0].generation
    }
}
