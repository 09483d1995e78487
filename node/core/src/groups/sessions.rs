//! When each member was heard last, and whose session has ended: the memory of a coordinator's
//! leader. Pure; time is an argument, in milliseconds of a clock that never goes back.
//!
//! Nothing here is replicated and nothing here decides who owns what: a leader that forgot all of
//! it gives everyone a full session and goes on. What it finds due becomes a command.

use std::collections::BTreeMap;

use super::GroupTable;
use super::consumer_group::ConsumerGroup;
use crate::ids::{Generation, GroupName, MemberId};

/// Time between two looks that counts as silence of the members. What is more is time in which
/// this process itself stood still, and could have heard nobody.
pub const LOOK_GAP_MAX_MS: u64 = 2_000;

/// Time that this process was awake; sessions are measured by it.
#[derive(Debug, Default)]
pub(super) struct AwakeTime {
    awake_ms: u64,
    looked_ms: Option<u64>,
}

/// The sessions of one coordinator's members, from the moment this node leads it.
#[derive(Debug, Default)]
pub struct Sessions {
    time: AwakeTime,
    /// The table's last generation when all members were looked through.
    seen: Option<Generation>,
    /// No session ends before, as long as the members stay the same; by the same time as sessions.
    first_end_ms: u64,
    groups: BTreeMap<GroupName, BTreeMap<Generation, Session>>,
}

#[derive(Debug)]
struct Session {
    heard_ms: u64,
    /// The highest generation that it said it was told, where that is of interest.
    told: Generation,
    giving_up: Option<GivingUp>,
}

/// A member has partitions that it should give up.
#[derive(Debug, Clone, Copy)]
struct GivingUp {
    /// Since when, or since it last gave one up.
    since_ms: u64,
    partitions: usize,
}

impl Sessions {
    /// A member that joined in `joined` was heard. Unknown ones are remembered by the next look,
    /// which begins their session.
    pub fn heard(&mut self, group: &GroupName, joined: Generation, now_ms: u64) {
        let awake_ms = self.time.pass(now_ms);
        let session = self.groups.get_mut(group).and_then(|members| members.get_mut(&joined));
        if let Some(session) = session {
            session.heard_ms = awake_ms;
        }
    }

    /// Notes what a member says it was told. `false`: it has said more before, so another heartbeat
    /// has overtaken this one, and nothing that it says may count.
    pub fn follows(
        &mut self,
        group: &GroupName,
        joined: Generation,
        told: Generation,
        now_ms: u64,
    ) -> bool {
        let heard_ms = self.time.pass(now_ms);
        let members = self.groups.entry(group.clone()).or_default();
        let new = || Session { heard_ms, told, giving_up: None };
        let session = members.entry(joined).or_insert_with(new);
        let follows = session.told <= told;
        session.told = session.told.max(told);
        follows
    }

    /// Whether a look can find anybody: the members of some group have changed since the last one,
    /// or somebody's time may be over. So what a thousand idle groups cost is not a look at each of
    /// them with every look.
    #[must_use]
    pub fn is_due(&mut self, table: &GroupTable, now_ms: u64) -> bool {
        let awake_ms = self.time.pass(now_ms);
        self.seen != Some(table.generation_last()) || awake_ms >= self.first_end_ms
    }

    /// Looks through all members if that [is due](Sessions::is_due). Those to be expired, by group:
    /// silent for their session time-out, or with something to give up for longer than their
    /// rebalance time-out. They are named again by each look until they are gone.
    pub fn look(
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
            let (ended, first_end_ms) = look_at(consumer_group, sessions, self.time.awake_ms);
            self.first_end_ms = self.first_end_ms.min(first_end_ms);
            if !ended.is_empty() {
                due.insert(group.clone(), ended);
            }
        }
        due
    }
}

impl AwakeTime {
    /// Goes on to a time of a clock that never goes back, and tells how much of it was awake.
    pub(super) fn pass(&mut self, now_ms: u64) -> u64 {
        let passed_ms = self.looked_ms.map_or(0, |looked_ms| now_ms.saturating_sub(looked_ms));
        self.awake_ms += passed_ms.min(LOOK_GAP_MAX_MS);
        self.looked_ms = Some(now_ms);
        self.awake_ms
    }
}

/// Who is to be expired, and when the first time of any member is over.
fn look_at(
    consumer_group: &ConsumerGroup,
    sessions: &mut BTreeMap<Generation, Session>,
    awake_ms: u64,
) -> (Vec<(MemberId, Generation)>, u64) {
    let mut to_give_up: BTreeMap<Generation, usize> = BTreeMap::new();
    for seat in consumer_group.seats().values().flatten() {
        if let Some(owner) = seat.owner.filter(|owner| seat.target != Some(owner.member)) {
            *to_give_up.entry(owner.member).or_default() += 1;
        }
    }
    let (mut ended, mut first_end_ms) = (Vec::new(), u64::MAX);
    for (joined, member) in consumer_group.members() {
        let new = || Session { heard_ms: awake_ms, told: Generation(0), giving_up: None };
        let session = sessions.entry(*joined).or_insert_with(new);
        session.giving_up = match (to_give_up.get(joined), session.giving_up) {
            (None, _) => None,
            (Some(count), Some(before)) if *count >= before.partitions => {
                Some(GivingUp { partitions: *count, ..before })
            }
            (Some(count), _) => Some(GivingUp { since_ms: awake_ms, partitions: *count }),
        };
        let silent_end_ms = session.heard_ms + u64::from(member.profile.session_ms);
        let reluctant_end_ms = session
            .giving_up
            .map_or(u64::MAX, |it| it.since_ms + u64::from(member.profile.rebalance_ms));
        let end_ms = silent_end_ms.min(reluctant_end_ms);
        first_end_ms = first_end_ms.min(end_ms);
        if awake_ms >= end_ms {
            ended.push((member.id.clone(), *joined));
        }
    }
    (ended, first_end_ms)
}
