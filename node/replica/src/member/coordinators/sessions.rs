//! Members of groups, where this node leads their coordinator: hearing them, ending the sessions of
//! those that are silent, and telling the table of topics.
//!
//! A heartbeat that changes nothing is answered from the applied table and is in no log. That is
//! right as long as this node leads, so its leadership is confirmed by a majority at least once in
//! [`limits::GROUPS_LEAD_CONFIRMED`]; a leader that was deposed since can only tell a member what
//! was true a moment ago, and commits are checked in apply.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use node_core::features::FeatureLevel;
use node_core::groups::sessions::Sessions;
use node_core::groups::{
    ExpireMembers, GroupCommand, GroupOutcome, GroupTable, Heartbeat, HeartbeatResult, LeaveGroup,
    TopicFact, TopicPartitions, TopicUpdate,
};
use node_core::ids::{Generation, GroupId, GroupName, InstanceId, MemberId, TopicId, TopicName};
use node_core::limits::TOPIC_UPDATES_MAX;
use node_core::metadata::MetadataState;
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::CoordinatorError;
use super::classic::{ClassicDesk, Proposal, is_current};
use super::patterns::Patterns;
use crate::member::{Member, Replica};
use node_raft::{Applied, RaftGroupError, Role};
use node_runtime::limits;

/// What this node remembers of the members of each coordinator it leads.
pub struct GroupSessions {
    opened: Instant,
    reigns: Mutex<BTreeMap<GroupId, Reign>>,
    /// What classic groups want; at most one command for each.
    proposals: Mutex<Vec<Proposal>>,
    pub(super) patterns: Patterns,
    /// There are proposals.
    pub(super) proposed: Notify,
    /// When this node last warned of a full table.
    pub(super) full_logged: Mutex<Option<Instant>>,
}

/// One time of leading a coordinator.
pub(super) struct Reign {
    term: u64,
    /// A majority agreed that this node leads, at this time or later.
    confirmed: Option<Instant>,
    pub(super) sessions: Sessions,
    /// Made when it is first needed.
    pub(super) classic: Option<ClassicDesk>,
    /// When the table was last scanned for groups that expire.
    pub(super) expiry_checked: Option<Instant>,
    /// The table and the metadata, by what each had applied, when the table knew of all topics.
    topics_known: Option<(Option<RaftPosition>, Option<RaftPosition>)>,
}

/// What a heartbeat means to a table.
pub(super) enum Judged {
    Refused(GroupOutcome),
    AsBefore { joined: Generation, generation: Generation },
    Changes(Box<GroupCommand>),
}

impl Judged {
    /// `command` is what carries out a change.
    pub(super) fn of(
        heartbeat_result: HeartbeatResult,
        command: impl FnOnce() -> GroupCommand,
    ) -> Self {
        match heartbeat_result {
            HeartbeatResult::Refused(outcome) => Self::Refused(outcome),
            HeartbeatResult::AsBefore { joined, generation } => {
                Self::AsBefore { joined, generation }
            }
            HeartbeatResult::Changes(_) => Self::Changes(Box::new(command())),
        }
    }
}

/// What a member of a group should have, as applied here.
pub struct Assignment {
    pub generation: Generation,
    /// What it should have.
    pub assigned: TopicPartitions,
    /// It has more to give up, or will get more when others have given it up.
    pub moves: bool,
    /// Identities of the topics in `assigned`.
    pub topic_ids: BTreeMap<TopicName, TopicId>,
}

impl GroupSessions {
    pub(crate) fn new() -> Self {
        Self {
            opened: Instant::now(),
            reigns: Mutex::default(),
            proposals: Mutex::default(),
            patterns: Patterns::default(),
            proposed: Notify::new(),
            full_logged: Mutex::default(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Does `act` with what is remembered of this reign. Of an earlier one all is forgotten, and
    /// whoever comes late from it changes nothing.
    pub(super) fn with<R>(
        &self,
        coordinator: GroupId,
        term: u64,
        act: impl FnOnce(&mut Reign) -> R,
    ) -> R {
        let mut reigns = self.lock();
        let reign = reigns.entry(coordinator).or_insert_with(|| Reign::new(term));
        if reign.term > term {
            return act(&mut Reign::new(term));
        }
        if reign.term < term {
            *reign = Reign::new(term);
        }
        act(reign)
    }

    /// Forgets what is over. Whoever waits for other members is told to ask elsewhere.
    fn forget_ended(&self, term_led: impl Fn(GroupId) -> Option<u64>) {
        self.lock().retain(|coordinator, reign| term_led(*coordinator) == Some(reign.term));
    }

    pub(super) fn lock_proposals(&self) -> MutexGuard<'_, Vec<Proposal>> {
        self.proposals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Reign>> {
        self.reigns.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reign {
    fn new(term: u64) -> Self {
        Self {
            term,
            confirmed: None,
            sessions: Sessions::default(),
            classic: None,
            expiry_checked: None,
            topics_known: None,
        }
    }
}

impl Member {
    /// Hears a member of a group, where this node leads its coordinator. What the heartbeat says
    /// of topics is filled in here.
    pub async fn hear_member(
        &self,
        heartbeat: Heartbeat,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let judge = |table: &GroupTable| {
            Judged::of(table.hear(&heartbeat), || {
                let topics = news_of(&self.metadata(), &heartbeat.profile.topics);
                GroupCommand::Heartbeat(Heartbeat { topics, ..heartbeat.clone() })
            })
        };
        self.hear_judged((&heartbeat.group, &heartbeat.member), judge, deadline).await
    }

    /// Hears a member whose heartbeat means to the table what `judge` says.
    pub(super) async fn hear_judged(
        &self,
        (group, member): (&GroupName, &MemberId),
        judge: impl Fn(&GroupTable) -> Judged + Send,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let (replica, mut term) = self.leads(group, false, deadline).await?;
        let unknown = Judged::Refused(GroupOutcome::UnknownGroup);
        let mut judged = read(&replica, &judge).unwrap_or(unknown);
        if matches!(judged, Judged::Refused(_)) {
            // A leader that was deposed may not know a member that joined since.
            term = self.leads(group, true, deadline).await?.1;
            judged = read(&replica, &judge).unwrap_or(judged);
        }
        let (joined, outcome) = match judged {
            Judged::Refused(outcome) => return Ok(outcome),
            Judged::AsBefore { joined, generation } => {
                (Some(joined), GroupOutcome::Heard { generation })
            }
            Judged::Changes(command) => {
                let outcome = self.execute_on(group, *command, deadline).await?;
                (joined_in(&replica, group, member), outcome)
            }
        };
        if let Some(joined) = joined {
            let now_ms = self.sessions.now_ms();
            self.sessions.with(replica.local_replica().group, term, |reign| {
                reign.sessions.heard(group, joined, now_ms);
            });
        }
        Ok(outcome)
    }

    /// Has a member leave its group.
    pub async fn leave_group(
        &self,
        leave: LeaveGroup,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let group = leave.group.clone();
        self.execute_on(&group, GroupCommand::Leave(leave), deadline).await
    }

    /// What a member of a group has whose coordinator this node leads, or why it is no member.
    pub fn node_state(
        &self,
        group: &GroupName,
        (member, instance): (&MemberId, Option<&InstanceId>),
    ) -> Result<Result<Assignment, GroupOutcome>, CoordinatorError> {
        let replica = self.led_coordinator(group)?.0;
        let node_state = read(&replica, |table| {
            let removed = || table.why_removed(group, instance);
            let consumer_group = table.consumer_group(group).ok_or_else(removed)?;
            let (joined, found) = consumer_group.member(member).ok_or_else(removed)?;
            let assigned = consumer_group.assigned(joined);
            let moves = !consumer_group.giving_up(joined).is_empty()
                || !consumer_group.waiting_for(joined).is_empty();
            let id = |topic: &TopicName| Some((topic.clone(), table.topics().get(topic)?.id));
            let topic_ids = assigned.keys().filter_map(id).collect();
            Ok(Assignment { generation: found.generation, assigned, moves, topic_ids })
        });
        node_state.ok_or(CoordinatorError::NotHere { coordinator: replica.local_replica().group })
    }

    /// Tells of each change of the members of a coordinator's groups.
    pub fn group_changes(
        &self,
        group: &GroupName,
    ) -> Result<watch::Receiver<Generation>, CoordinatorError> {
        let (replica, _) = self.led_coordinator(group)?;
        let coordinator = replica.local_replica().group;
        replica.group_changes().ok_or(CoordinatorError::NotHere { coordinator })
    }

    /// Waits for the next change that `changes` tell of, at most until `until`, and no longer than
    /// this node leads the coordinator.
    pub async fn group_changed(
        &self,
        group: &GroupName,
        changes: &mut watch::Receiver<Generation>,
        until: Instant,
    ) -> Result<(), CoordinatorError> {
        let (replica, _) = self.led_coordinator(group)?;
        let coordinator = replica.local_replica().group;
        tokio::select! {
            biased;
            changed = changes.changed() => {
                changed.map_err(|_| CoordinatorError::NotHere { coordinator })
            }
            () = replica.raft().deposed() => Ok(()),
            () = tokio::time::sleep_until(until) => Ok(()),
        }
    }

    fn led_coordinator(&self, group: &GroupName) -> Result<(Arc<Replica>, u64), CoordinatorError> {
        let unknown = RaftGroupError::NotLeader { leader: None };
        let coordinator = self.coordinator_of(group).ok_or(unknown)?;
        let replica = self.registry.replica(coordinator);
        let replica = replica.ok_or(CoordinatorError::NotHere { coordinator })?;
        let summary = replica.raft().summary();
        if summary.role == Role::Leader {
            return Ok((replica, summary.term));
        }
        Err(RaftGroupError::NotLeader { leader: replica.raft().status().leader }.into())
    }

    /// The replica of a group's coordinator, and its term, if this node leads it by the word of a
    /// majority: a word asked for now, or one that is not old.
    pub(super) async fn leads(
        &self,
        group: &GroupName,
        now: bool,
        deadline: Instant,
    ) -> Result<(Arc<Replica>, u64), CoordinatorError> {
        let (replica, term) = self.led_coordinator(group)?;
        let coordinator = replica.local_replica().group;
        let confirmed = self.sessions.with(coordinator, term, |reign| reign.confirmed);
        let fresh = confirmed.is_some_and(|at| at.elapsed() < limits::GROUPS_LEAD_CONFIRMED);
        if now || !fresh {
            let asked = Instant::now();
            self.linearizer.linearize(replica.raft(), deadline).await?;
            // Deposed meanwhile, it was another node that answered.
            if self.led_coordinator(group)?.1 != term {
                return Err(RaftGroupError::NotLeader { leader: None }.into());
            }
            self.sessions.with(coordinator, term, |reign| reign.confirmed = Some(asked));
        }
        Ok((replica, term))
    }

    /// Ends sessions and tells of topics, as long as the node runs.
    pub(in crate::member) async fn tend_groups(self: Arc<Self>) {
        let term_led = |coordinator| {
            let summary = self.registry.replica(coordinator)?.raft().summary();
            (summary.role == Role::Leader).then_some(summary.term)
        };
        // One that has lost its majority holds up no other.
        let (mut tended, mut under_way) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            self.sessions.forget_ended(term_led);
            for replica in self.registry.all().iter().filter(|it| it.groups().is_some()) {
                let (summary, coordinator) =
                    (replica.raft().summary(), replica.local_replica().group);
                if summary.role != Role::Leader || !summary.committed_in_term {
                    continue;
                }
                self.look_at_join_rounds(replica, summary.term);
                if under_way.insert(coordinator) {
                    let (replica, member) = (Arc::clone(replica), &self);
                    tended.push(async move {
                        member.tend_coordinator(&replica, summary.term).await;
                        coordinator
                    });
                }
            }
            let mut next = pin!(sleep(limits::GROUPS_LOOK));
            loop {
                tokio::select! {
                    Some(ended) = tended.next() => under_way.remove(&ended),
                    () = &mut next => break,
                };
            }
        }
    }

    /// Lets time pass for classic groups.
    fn look_at_join_rounds(&self, replica: &Replica, term: u64) {
        read(replica, |table| {
            if is_current(table, term) {
                let coordinator = replica.local_replica().group;
                self.sessions.meet(coordinator, term, table, |desk, now_ms| {
                    (desk.join_rounds.look(now_ms), ())
                });
            }
        });
    }

    async fn tend_coordinator(&self, replica: &Replica, term: u64) {
        let coordinator = replica.local_replica().group;
        let time = EntryTime::from_ms(self.node_ctx.clock.now_ms());
        let due = read(replica, |table| {
            let now_ms = self.sessions.now_ms();
            self.sessions.with(coordinator, term, |reign| reign.sessions.look(table, now_ms))
        });
        let expired = due.into_iter().flatten().map(|(group, members)| {
            tracing::info!(%group, count = members.len(), "members of a group are expired");
            GroupCommand::Expire(ExpireMembers { group, members, time })
        });
        let news = read(replica, |table| self.news_of_topics(coordinator, term, table)).flatten();
        let keeps_offsets = self.metadata().level() >= FeatureLevel::TOPICS_GROW;
        let news = news.map(|news| match keeps_offsets {
            true => GroupCommand::TopicsRead { news, time },
            false => GroupCommand::TopicsChanged { news, time },
        });
        let deadline = Instant::now() + limits::PROPOSAL_MAX;
        let commands = expired.chain(news).chain(self.due_expiry(replica, term, time));
        let commands: Vec<_> = commands.map(|command| command.encode()).collect();
        let proposals = commands.into_iter().map(|command| async {
            replica.activity().touch();
            replica.raft().execute(command, deadline).await
        });
        for outcome in futures::future::join_all(proposals).await {
            match outcome {
                Ok((Applied::Group(GroupOutcome::OffsetsExpired { groups }), _)) if groups > 0 => {
                    tracing::info!(%coordinator, groups, "offsets of unused groups have expired");
                }
                Ok(_) => {}
                Err(failure) => {
                    tracing::debug!(%coordinator, %failure, "its groups are tended again later");
                }
            }
        }
    }

    /// What a coordinator's table should be told of the topics its groups use. Where neither it nor
    /// the metadata has changed since there was nothing to tell, nobody is looked at.
    fn news_of_topics(
        &self,
        coordinator: GroupId,
        term: u64,
        table: &GroupTable,
    ) -> Option<TopicUpdate> {
        let metadata = self.metadata();
        let applied = (table.applied(), metadata.applied());
        let known = self.sessions.with(coordinator, term, |reign| reign.topics_known);
        if known == Some(applied) {
            return None;
        }
        let news = news_for(table, &metadata);
        if news.is_none() {
            self.sessions.with(coordinator, term, |reign| reign.topics_known = Some(applied));
        }
        news
    }
}

pub(super) fn read<R>(replica: &Replica, look: impl FnOnce(&GroupTable) -> R) -> Option<R> {
    Some(look(&replica.groups()?.read()))
}

fn joined_in(replica: &Replica, group: &GroupName, member: &MemberId) -> Option<Generation> {
    let joined = |table: &GroupTable| Some(table.consumer_group(group)?.member(member)?.0);
    read(replica, joined).flatten()
}

/// What the metadata says of topics.
pub(super) fn news_of<'a>(
    metadata: &MetadataState,
    topics: impl IntoIterator<Item = &'a TopicName>,
) -> TopicUpdate {
    let fact = |topic: &TopicName| {
        let record = metadata.topics().get(topic)?;
        let partitions = u32::try_from(record.partitions.len()).unwrap_or(u32::MAX);
        Some(TopicFact { id: record.id, partitions })
    };
    TopicUpdate {
        metadata_index: metadata.applied().map_or(0, |applied| applied.index),
        topics: topics.into_iter().map(|topic| (topic.clone(), fact(topic))).collect(),
    }
}

/// What the table should be told of the topics its groups use; `None`: it knows.
fn news_for(table: &GroupTable, metadata: &MetadataState) -> Option<TopicUpdate> {
    if metadata.applied().is_none_or(|applied| applied.index < table.metadata_index()) {
        return None;
    }
    let members =
        table.consumer_groups().flat_map(|(_, consumer_group)| consumer_group.members().values());
    let mut used: BTreeSet<&TopicName> =
        members.flat_map(|member| &member.profile.topics).chain(table.topics().keys()).collect();
    if metadata.level() >= FeatureLevel::TOPICS_GROW && table.has_room() {
        used.extend(table.topics_with_offsets());
    }
    let mut news = news_of(metadata, used);
    news.topics.retain(|topic, fact| table.topics().get(topic) != fact.as_ref());
    // The rest comes with the next look.
    while news.topics.len() > TOPIC_UPDATES_MAX {
        news.topics.pop_last();
    }
    (!news.topics.is_empty()).then_some(news)
}
