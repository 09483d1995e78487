//! Group members' sessions on their coordinator's leader: handles heartbeats, expires silent
//! members, and proposes topic changes to the table.
//!
//! A heartbeat that changes nothing is served from the applied table without a log entry. That is
//! correct only on the leader, so a majority confirms the leadership at least once in
//! [`limits::GROUPS_LEAD_CONFIRMED`]. A leader deposed since can only return a slightly stale
//! assignment, and offset commits are checked again when they are applied.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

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
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::CoordinatorError;
use super::classic::{ClassicCoordinator, Proposal, is_current};
use super::patterns::Patterns;
use crate::Coordinators;
use node_cluster::Replica;
use node_raft::{Applied, RaftGroupError, Role};
use node_runtime::limits;

/// The in-memory session state of each coordinator that this node leads.
pub struct GroupSessions {
    opened: Instant,
    terms: Mutex<BTreeMap<GroupId, LeaderTerm>>,
    /// Commands queued by join rounds; at most one for each classic group.
    proposals: Mutex<Vec<Proposal>>,
    pub(super) patterns: Patterns,
    /// Signalled when a proposal is queued.
    pub(super) proposed: Notify,
    /// When this node last warned of a full table.
    pub(super) full_logged: Mutex<Option<Instant>>,
}

/// A coordinator's in-memory state for one leader term.
pub(super) struct LeaderTerm {
    term: u64,
    /// A majority confirmed this node's leadership at this time or later.
    confirmed: Option<Instant>,
    pub(super) sessions: Sessions,
    /// Created on first use.
    pub(super) classic: Option<ClassicCoordinator>,
    /// When the table was last scanned for groups that expire.
    pub(super) expiry_checked: Option<Instant>,
    /// The applied positions of the table and the metadata when the table's topics were last found
    /// up to date.
    topics_known: Option<(Option<RaftPosition>, Option<RaftPosition>)>,
}

/// The result of checking a heartbeat against the table: rejected, unchanged, or a command to
/// propose.
pub(super) enum HeartbeatDecision {
    Refused(GroupOutcome),
    Unchanged { joined: Generation, generation: Generation },
    Changes(Box<GroupCommand>),
}

impl HeartbeatDecision {
    /// Calls `command` only if the heartbeat changes the table.
    pub(super) fn of(
        heartbeat_result: HeartbeatResult,
        command: impl FnOnce() -> GroupCommand,
    ) -> Self {
        match heartbeat_result {
            HeartbeatResult::Refused(outcome) => Self::Refused(outcome),
            HeartbeatResult::Unchanged { joined, generation } => {
                Self::Unchanged { joined, generation }
            }
            HeartbeatResult::Changes(_) => Self::Changes(Box::new(command())),
        }
    }
}

/// A member's assignment, according to this replica's table.
pub struct Assignment {
    pub generation: Generation,
    /// The partitions that the member should own.
    pub assigned: TopicPartitions,
    /// The member must still revoke partitions, or waits for others to revoke theirs.
    pub moves: bool,
    /// The ids of the topics in `assigned`.
    pub topic_ids: BTreeMap<TopicName, TopicId>,
}

impl GroupSessions {
    pub(crate) fn new() -> Self {
        Self {
            opened: Instant::now(),
            terms: Mutex::default(),
            proposals: Mutex::default(),
            patterns: Patterns::default(),
            proposed: Notify::new(),
            full_logged: Mutex::default(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Runs `act` on the state of `term`. A newer term replaces the stored state; a late caller
    /// from an older term gets a temporary state and changes nothing.
    pub(super) fn with<R>(
        &self,
        coordinator: GroupId,
        term: u64,
        act: impl FnOnce(&mut LeaderTerm) -> R,
    ) -> R {
        let mut terms = self.lock();
        let term_state = terms.entry(coordinator).or_insert_with(|| LeaderTerm::new(term));
        if term_state.term > term {
            return act(&mut LeaderTerm::new(term));
        }
        if term_state.term < term {
            *term_state = LeaderTerm::new(term);
        }
        act(term_state)
    }

    /// Drops the state of ended terms, which fails their waiting requests with `NotLeader`.
    fn drop_ended_terms(&self, term_led: impl Fn(GroupId) -> Option<u64>) {
        self.lock()
            .retain(|coordinator, term_state| term_led(*coordinator) == Some(term_state.term));
    }

    pub(super) fn lock_proposals(&self) -> MutexGuard<'_, Vec<Proposal>> {
        self.proposals.lock()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, LeaderTerm>> {
        self.terms.lock()
    }
}

impl LeaderTerm {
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

impl Coordinators {
    /// Handles a native member's heartbeat on the leader of its coordinator, and fills in its topic
    /// update from the metadata.
    pub async fn handle_member_heartbeat(
        &self,
        heartbeat: Heartbeat,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let decide = |table: &GroupTable| {
            HeartbeatDecision::of(table.check_heartbeat(&heartbeat), || {
                let topics = topic_update(&self.host.metadata(), &heartbeat.profile.topics);
                GroupCommand::Heartbeat(Heartbeat { topics, ..heartbeat.clone() })
            })
        };
        self.handle_heartbeat(&heartbeat.group, &heartbeat.member, decide, deadline).await
    }

    /// Handles a heartbeat of either protocol; `decide` checks it against the table.
    pub(super) async fn handle_heartbeat(
        &self,
        group: &GroupName,
        member: &MemberId,
        decide: impl Fn(&GroupTable) -> HeartbeatDecision + Send,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let (replica, mut term) = self.confirmed_leader(group, false, deadline).await?;
        let unknown = HeartbeatDecision::Refused(GroupOutcome::UnknownGroup);
        let mut decision = read(&replica, &decide).unwrap_or(unknown);
        if matches!(decision, HeartbeatDecision::Refused(_)) {
            // Confirm leadership before rejecting: a deposed leader may not know a newer member.
            term = self.confirmed_leader(group, true, deadline).await?.1;
            decision = read(&replica, &decide).unwrap_or(decision);
        }
        let (joined, outcome) = match decision {
            HeartbeatDecision::Refused(outcome) => return Ok(outcome),
            HeartbeatDecision::Unchanged { joined, generation } => {
                (Some(joined), GroupOutcome::HeartbeatAccepted { generation })
            }
            HeartbeatDecision::Changes(command) => {
                // Marks stale offsets BEFORE the command gives the table their topic's new id.
                self.recreated_topics(replica.local_replica().group);
                let outcome = self.execute_on(group, *command, deadline).await?;
                (joined_in(&replica, group, member), outcome)
            }
        };
        if let Some(joined) = joined {
            let now_ms = self.sessions.now_ms();
            self.sessions.with(replica.local_replica().group, term, |term_state| {
                term_state.sessions.renew(group, joined, now_ms);
            });
        }
        Ok(outcome)
    }

    /// Removes a member from its group.
    pub async fn leave_group(
        &self,
        leave: LeaveGroup,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let group = leave.group.clone();
        self.execute_on(&group, GroupCommand::Leave(leave), deadline).await
    }

    /// A member's assignment on the leader of its coordinator, or why it is not a member.
    pub fn member_assignment(
        &self,
        group: &GroupName,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<Result<Assignment, GroupOutcome>, CoordinatorError> {
        let (replica, term) = self.leader_coordinator(group)?;
        let assignment = read(&replica, |table| {
            let removed = || table.why_removed(group, instance);
            let consumer_group = table.consumer_group(group).ok_or_else(removed)?;
            let (joined, found) = consumer_group.member(member).ok_or_else(removed)?;
            let assigned = consumer_group.assigned(joined);
            self.sessions.with(replica.local_replica().group, term, |term_state| {
                term_state.sessions.record_assignment(group, joined, &assigned);
            });
            let moves = !consumer_group.giving_up(joined).is_empty()
                || !consumer_group.waiting_for(joined).is_empty();
            let id = |topic: &TopicName| Some((topic.clone(), table.topics().get(topic)?.id));
            let topic_ids = assigned.keys().filter_map(id).collect();
            Ok(Assignment { generation: found.generation, assigned, moves, topic_ids })
        });
        assignment.ok_or(CoordinatorError::NotHere { coordinator: replica.local_replica().group })
    }

    /// Subscribes to generation changes of all groups on the coordinator of `group`.
    pub fn group_changes(
        &self,
        group: &GroupName,
    ) -> Result<watch::Receiver<Generation>, CoordinatorError> {
        let (replica, _) = self.leader_coordinator(group)?;
        let coordinator = replica.local_replica().group;
        replica.group_changes().ok_or(CoordinatorError::NotHere { coordinator })
    }

    /// Waits for the next change on `changes`, until `until` or the loss of leadership.
    pub async fn group_changed(
        &self,
        group: &GroupName,
        changes: &mut watch::Receiver<Generation>,
        until: Instant,
    ) -> Result<(), CoordinatorError> {
        let (replica, _) = self.leader_coordinator(group)?;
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

    fn leader_coordinator(
        &self,
        group: &GroupName,
    ) -> Result<(Arc<Replica>, u64), CoordinatorError> {
        let unknown = RaftGroupError::NotLeader { leader: None };
        let coordinator = self.coordinator_of(group).ok_or(unknown)?;
        let replica = self.host.registry().replica(coordinator);
        let replica = replica.ok_or(CoordinatorError::NotHere { coordinator })?;
        let summary = replica.raft().summary();
        if summary.role == Role::Leader {
            return Ok((replica, summary.term));
        }
        Err(RaftGroupError::NotLeader { leader: replica.raft().status().leader }.into())
    }

    /// The replica and term of a group's coordinator, if a majority has recently confirmed that
    /// this node leads it. With `now`, a new confirmation is required.
    pub(super) async fn confirmed_leader(
        &self,
        group: &GroupName,
        now: bool,
        deadline: Instant,
    ) -> Result<(Arc<Replica>, u64), CoordinatorError> {
        let (replica, term) = self.leader_coordinator(group)?;
        let coordinator = replica.local_replica().group;
        let confirmed = self.sessions.with(coordinator, term, |term_state| term_state.confirmed);
        let fresh = confirmed.is_some_and(|at| at.elapsed() < limits::GROUPS_LEAD_CONFIRMED);
        if now || !fresh {
            let requested_at = Instant::now();
            self.host.linearizer.linearize(replica.raft(), deadline).await?;
            // If this node was deposed meanwhile, the read index came from another leader.
            if self.leader_coordinator(group)?.1 != term {
                return Err(RaftGroupError::NotLeader { leader: None }.into());
            }
            self.sessions
                .with(coordinator, term, |term_state| term_state.confirmed = Some(requested_at));
        }
        Ok((replica, term))
    }

    /// Expires sessions and proposes topic updates, until the node stops.
    pub(crate) async fn maintain_groups(self: Arc<Self>) {
        let term_led = |coordinator| {
            let summary = self.host.registry().replica(coordinator)?.raft().summary();
            (summary.role == Role::Leader).then_some(summary.term)
        };
        // Run coordinators concurrently, so that one without a majority delays no other.
        let mut maintained = FuturesUnordered::new();
        let mut in_flight = BTreeSet::new();
        loop {
            self.sessions.drop_ended_terms(term_led);
            for replica in &self.host.registry().coordinators() {
                let summary = replica.raft().summary();
                let coordinator = replica.local_replica().group;
                if summary.role != Role::Leader || !summary.committed_in_term {
                    continue;
                }
                self.tick_join_rounds(replica, summary.term);
                if in_flight.insert(coordinator) {
                    let replica = Arc::clone(replica);
                    let coordinators = &self;
                    maintained.push(async move {
                        coordinators.maintain_coordinator(&replica, summary.term).await;
                        coordinator
                    });
                }
            }
            let mut next = pin!(sleep(limits::GROUPS_CHECK_INTERVAL));
            loop {
                tokio::select! {
                    Some(ended) = maintained.next() => in_flight.remove(&ended),
                    () = &mut next => break,
                };
            }
        }
    }

    /// Advances the timers of the classic groups' join rounds.
    fn tick_join_rounds(&self, replica: &Replica, term: u64) {
        read(replica, |table| {
            if is_current(table, term) {
                let coordinator = replica.local_replica().group;
                self.sessions.with_join_rounds(
                    coordinator,
                    term,
                    table,
                    |classic_state, now_ms| (classic_state.join_rounds.tick(now_ms), ()),
                );
            }
        });
    }

    async fn maintain_coordinator(&self, replica: &Replica, term: u64) {
        let coordinator = replica.local_replica().group;
        let time = EntryTime::from_ms(self.host.clock().now_ms());
        let due = read(replica, |table| {
            let now_ms = self.sessions.now_ms();
            self.sessions
                .with(coordinator, term, |term_state| term_state.sessions.tick(table, now_ms))
        });
        let expired = due.into_iter().flatten().map(|(group, members)| {
            tracing::info!(%group, count = members.len(), "members of a group are expired");
            GroupCommand::Expire(ExpireMembers { group, members, time })
        });
        let update =
            read(replica, |table| self.due_topic_update(coordinator, term, table)).flatten();
        // The table keeps a recreated topic's old id until the old offsets are deleted.
        let update = update.filter(|_| self.recreated_topics(coordinator).is_empty());
        let keeps_offsets = self.host.metadata().level() >= FeatureLevel::TOPICS_GROW;
        let update = update.map(|update| {
            if keeps_offsets {
                GroupCommand::TopicsRead { topic_update: update, time }
            } else {
                GroupCommand::TopicsChanged { topic_update: update, time }
            }
        });
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        let commands = expired.chain(update).chain(self.due_expiry(replica, term, time));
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

    /// The topic changes to propose to a coordinator's table. Skips the scan if neither the table
    /// nor the metadata has changed since a scan found nothing.
    fn due_topic_update(
        &self,
        coordinator: GroupId,
        term: u64,
        table: &GroupTable,
    ) -> Option<TopicUpdate> {
        let metadata = self.host.metadata();
        let applied = (table.applied(), metadata.applied());
        let known = self.sessions.with(coordinator, term, |term_state| term_state.topics_known);
        if known == Some(applied) {
            return None;
        }
        let update = pending_topic_update(table, &metadata);
        if update.is_none() {
            self.sessions
                .with(coordinator, term, |term_state| term_state.topics_known = Some(applied));
        }
        update
    }
}

pub(super) fn read<R>(replica: &Replica, inspect: impl FnOnce(&GroupTable) -> R) -> Option<R> {
    Some(inspect(&replica.groups()?.read()))
}

fn joined_in(replica: &Replica, group: &GroupName, member: &MemberId) -> Option<Generation> {
    let joined = |table: &GroupTable| Some(table.consumer_group(group)?.member(member)?.0);
    read(replica, joined).flatten()
}

/// The ids and partition counts of `topics` in the metadata.
pub(super) fn topic_update<'a>(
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

/// The changes to the topics that the table's groups use; `None` if it is up to date.
fn pending_topic_update(table: &GroupTable, metadata: &MetadataState) -> Option<TopicUpdate> {
    if metadata.applied().is_none_or(|applied| applied.index < table.metadata_index()) {
        return None;
    }
    let members =
        table.consumer_groups().flat_map(|(_, consumer_group)| consumer_group.members().values());
    let mut used: BTreeSet<&TopicName> =
        members.flat_map(|member| &member.profile.topics).chain(table.topics().keys()).collect();
    if metadata.level() >= FeatureLevel::TOPICS_GROW && table.has_spare_capacity() {
        used.extend(table.topics_with_offsets());
    }
    let mut update = topic_update(metadata, used);
    update.topics.retain(|topic, fact| table.topics().get(topic) != fact.as_ref());
    // The next check sends the rest.
    while update.topics.len() > TOPIC_UPDATES_MAX {
        update.topics.pop_last();
    }
    (!update.topics.is_empty()).then_some(update)
}
