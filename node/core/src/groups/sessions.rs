//! Session and rebalance timeouts of group members, held in the memory of the coordinator's leader.
//! The code is pure: time is an argument, in milliseconds of a monotonic clock.
//!
//! This state is not replicated and does not decide ownership. A new leader simply gives every
//! member a fresh session. A timeout takes effect only through a proposed command.

use std::collections::BTreeMap;

use super::consumer_group::{ConsumerGroup, TopicPartitions};
use super::kafka::KafkaHeartbeat;
use super::{GroupOutcome, GroupTable};
use crate::ids::{Generation, GroupName, MemberId};

/// The longest gap between two clock readings that counts against sessions. Anything longer means
/// that this process was paused, and could not have received heartbeats.
pub const TICK_GAP_MAX_MS: u64 = 2_000;

/// A clock that excludes pauses of this process. Sessions are measured by it.
#[derive(Debug, Default)]
pub(super) struct AwakeTime {
    awake_ms: u64,
    last_now_ms: Option<u64>,
}

/// The sessions of one coordinator's members, for one leader term.
#[derive(Debug, Default)]
pub struct Sessions {
    time: AwakeTime,
    /// The table's last generation at the previous full scan.
    seen: Option<Generation>,
    /// The earliest deadline, in [`AwakeTime`]. Valid until the membership changes.
    first_end_ms: u64,
    groups: BTreeMap<GroupName, BTreeMap<Generation, Session>>,
}

#[derive(Debug)]
struct Session {
    heartbeat_ms: u64,
    /// The highest generation that a KIP-848 consumer has acknowledged.
    acked: Generation,
    /// The partitions that it reported under an old generation, and those assigned to it since.
    may_own: Option<TopicPartitions>,
    revocation: Option<Revocation>,
}

/// A pending revocation, which the rebalance timeout applies to.
#[derive(Debug, Clone, Copy)]
struct Revocation {
    /// When the revocation began, or the member last released a partition.
    since_ms: u64,
    partitions: usize,
}

impl Sessions {
    /// Renews the session of the member that joined in `joined`. An unknown member is ignored: the
    /// next scan starts its session.
    pub fn renew(&mut self, group: &GroupName, joined: Generation, now_ms: u64) {
        let awake_ms = self.time.pass(now_ms);
        let session = self.groups.get_mut(group).and_then(|members| members.get_mut(&joined));
        if let Some(session) = session {
            session.heartbeat_ms = awake_ms;
        }
    }

    /// Prepares a KIP-848 heartbeat for [`GroupTable::check_kafka_heartbeat`]. Fences it if a newer
    /// one of the same member has overtaken it.
    ///
    /// A release counts only in a heartbeat that acknowledges the revocation, but a client reports
    /// each release once. So a report under an old generation is added to the next heartbeat.
    pub fn admit(
        &mut self,
        table: &GroupTable,
        heartbeat: &mut KafkaHeartbeat,
        now_ms: u64,
    ) -> Result<(), GroupOutcome> {
        let Some(consumer_group) = table.consumer_group(&heartbeat.group) else { return Ok(()) };
        let Some((joined, member)) = consumer_group.member(&heartbeat.member) else {
            return Ok(());
        };
        if !(joined..=member.generation).contains(&heartbeat.generation) {
            return Ok(());
        }
        let awake_ms = self.time.pass(now_ms);
        let members = self.groups.entry(heartbeat.group.clone()).or_default();
        let session = members.entry(joined).or_insert_with(|| Session::new(awake_ms));
        if heartbeat.generation < session.acked {
            return Err(GroupOutcome::MemberFenced { current: member.generation });
        }
        session.acked = heartbeat.generation;
        heartbeat.owned = heartbeat.owned.take().or(session.may_own.take());
        if heartbeat.generation < member.generation {
            session.may_own.clone_from(&heartbeat.owned);
        }
        Ok(())
    }

    /// Records the assignment in a response to a member, which may take those partitions at once.
    pub fn record_assignment(
        &mut self,
        group: &GroupName,
        joined: Generation,
        assigned: &TopicPartitions,
    ) {
        let session = self.groups.get_mut(group).and_then(|members| members.get_mut(&joined));
        let Some(may_own) = session.and_then(|session| session.may_own.as_mut()) else { return };
        for (topic, partitions) in assigned {
            may_own.entry(topic.clone()).or_default().extend(partitions);
        }
    }

    /// Whether a scan could find an expired member: some membership has changed since the last
    /// scan, or a deadline may have passed. Avoids scanning thousands of idle groups on every tick.
    #[must_use]
    pub fn is_due(&mut self, table: &GroupTable, now_ms: u64) -> bool {
        let awake_ms = self.time.pass(now_ms);
        self.seen != Some(table.generation_last()) || awake_ms >= self.first_end_ms
    }

    /// Scans all members if a scan [is due](Sessions::is_due). Returns, by group, those that
    /// exceeded their session timeout, or their rebalance timeout while releasing partitions. Every
    /// scan returns them again until they are removed.
    pub fn tick(
        &mut self,
        table: &GroupTable,
        now_ms: u64,
    ) -> BTreeMap<GroupName, Vec<(MemberId, Generation)>> {
        let mut due = BTreeMap::new();
        if !self.is_due(table, now_ms) {
            return due;
        }
        self.seen = Some(table.generation_last());
        self.first_end_ms = u64::MAX;
        self.groups.retain(|group, _| table.consumer_group(group).is_some());
        for (group, consumer_group) in table.consumer_groups() {
            let sessions = self.groups.entry(group.clone()).or_default();
            sessions.retain(|joined, _| consumer_group.members().contains_key(joined));
            let (ended, first_end_ms) = scan_group(consumer_group, sessions, self.time.awake_ms);
            self.first_end_ms = self.first_end_ms.min(first_end_ms);
            if !ended.is_empty() {
                due.insert(group.clone(), ended);
            }
        }
        due
    }
}

impl Session {
    fn new(heartbeat_ms: u64) -> Self {
        Self { heartbeat_ms, acked: Generation(0), may_own: None, revocation: None }
    }
}

impl AwakeTime {
    /// Advances to `now_ms` of a monotonic clock, and returns the total time without pauses.
    pub(super) fn pass(&mut self, now_ms: u64) -> u64 {
        let passed_ms =
            self.last_now_ms.map_or(0, |last_now_ms| now_ms.saturating_sub(last_now_ms));
        self.awake_ms += passed_ms.min(TICK_GAP_MAX_MS);
        self.last_now_ms = Some(now_ms);
        self.awake_ms
    }
}

/// Returns a group's expired members, and the earliest deadline of any member.
fn scan_group(
    consumer_group: &ConsumerGroup,
    sessions: &mut BTreeMap<Generation, Session>,
    awake_ms: u64,
) -> (Vec<(MemberId, Generation)>, u64) {
    let mut to_give_up: BTreeMap<Generation, usize> = BTreeMap::new();
    for assignment in consumer_group.assignments().values().flatten() {
        if let Some(owner) =
            assignment.owner.filter(|owner| assignment.target != Some(owner.member))
        {
            *to_give_up.entry(owner.member).or_default() += 1;
        }
    }
    let mut ended = Vec::new();
    let mut first_end_ms = u64::MAX;
    for (joined, member) in consumer_group.members() {
        let session = sessions.entry(*joined).or_insert_with(|| Session::new(awake_ms));
        session.revocation = match (to_give_up.get(joined), session.revocation) {
            (None, _) => None,
            (Some(count), Some(before)) if *count >= before.partitions => {
                Some(Revocation { partitions: *count, ..before })
            }
            (Some(count), _) => Some(Revocation { since_ms: awake_ms, partitions: *count }),
        };
        let session_end_ms = session.heartbeat_ms + u64::from(member.profile.session_ms);
        let rebalance_end_ms = session.revocation.map_or(u64::MAX, |revocation| {
            revocation.since_ms + u64::from(member.profile.rebalance_ms)
        });
        let end_ms = session_end_ms.min(rebalance_end_ms);
        first_end_ms = first_end_ms.min(end_ms);
        if awake_ms >= end_ms {
            ended.push((member.id.clone(), *joined));
        }
    }
    (ended, first_end_ms)
}
