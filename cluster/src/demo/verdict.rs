//! Checks a history: is every acknowledged record present exactly once, in order, on every replica?
//!
//! The check is a pure function, so tests can show that each kind of violation is caught. It uses
//! no running counts, only the producer's delivery reports and the records that were actually read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::demo::history::{Content, History, Outcome, ReadRecord};

/// What is wrong with a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Violation {
    /// An acknowledged or consumed record is not at its reported offset.
    Lost(String),
    /// A record is there more than once, or was delivered more than once.
    Duplicated(String),
    /// Records of one key are not in the order in which they were sent.
    Reordered(String),
    /// The log has a record that was never sent, or that was rejected.
    Unexpected(String),
    /// A record was sent and never acknowledged.
    Unacknowledged(String),
    /// No new leader acknowledged anything after the kill.
    NoFailover(String),
    /// Replicas hold different records, or one returned no hash.
    Disagreement(String),
    /// No member of the group received a record, or no member was killed.
    Missing(String),
}

/// The result of checking a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) acked: usize,
    pub(crate) read: usize,
    /// The longest time, over the partitions that the killed node led, from the kill to the next
    /// append acknowledged by another leader. `None`: there was none.
    pub(crate) failover: Option<Duration>,
    pub(crate) violations: Vec<Violation>,
}

impl Verdict {
    /// Whether there are no violations.
    pub(crate) fn is_good(&self) -> bool {
        self.violations.is_empty()
    }

    pub(crate) fn lost(&self) -> usize {
        self.count(|violation| matches!(violation, Violation::Lost(_)))
    }

    pub(crate) fn duplicated(&self) -> usize {
        self.count(|violation| matches!(violation, Violation::Duplicated(_)))
    }

    pub(crate) fn reordered(&self) -> usize {
        self.count(|violation| matches!(violation, Violation::Reordered(_)))
    }

    pub(crate) fn missing(&self) -> usize {
        self.count(|violation| matches!(violation, Violation::Missing(_)))
    }

    pub(crate) fn replicas_agree(&self) -> bool {
        self.count(|violation| matches!(violation, Violation::Disagreement(_))) == 0
    }

    fn count(&self, is: impl Fn(&Violation) -> bool) -> usize {
        self.violations.iter().filter(|violation| is(violation)).count()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "verdict: acked {}, read {}, ", self.acked, self.read)?;
        write!(f, "lost {}, duplicated {}, ", self.lost(), self.duplicated())?;
        write!(f, "reordered {}, ", self.reordered())?;
        match self.failover {
            Some(failover) => write!(f, "failover {} ms, ", failover.as_millis())?,
            None => write!(f, "failover none, ")?,
        }
        f.write_str(if self.replicas_agree() { "replicas agree" } else { "replicas disagree" })?;
        write!(f, ", consumed at least once by the group: missing {}", self.missing())
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Lost(what) => write!(f, "lost: {what}"),
            Violation::Duplicated(what) => write!(f, "duplicated: {what}"),
            Violation::Reordered(what) => write!(f, "reordered: {what}"),
            Violation::Unexpected(what) => write!(f, "not sent: {what}"),
            Violation::Unacknowledged(what) => write!(f, "not acknowledged: {what}"),
            Violation::NoFailover(what) => write!(f, "no failover: {what}"),
            Violation::Disagreement(what) => write!(f, "replicas: {what}"),
            Violation::Missing(what) => write!(f, "missing in the group: {what}"),
        }
    }
}

/// A partition and an offset.
type Position = (u32, u64);

pub(crate) fn check_history(history: &History) -> Verdict {
    let mut violations = Vec::new();
    let read = by_position(&history.read, &mut violations);
    check_acked(history, &read, &mut violations);
    check_read(history, &read, &mut violations);
    check_dense(&read, &mut violations);
    check_order(history, &read, &mut violations);
    check_consumed(history, &read, &mut violations);
    check_group(history, &read, &mut violations);
    check_replicas(history, &read, &mut violations);
    let failover = failover(history, &mut violations);
    let is_acked = |outcome: &Outcome| matches!(outcome, Outcome::Acked { .. });
    let acked = history.sent.iter().filter(|sent| is_acked(&sent.outcome)).count();
    Verdict { acked, read: history.read.len(), failover, violations }
}

/// Indexes the records by position. A position that was read twice is a violation.
fn by_position<'a>(
    found: &'a [ReadRecord],
    violations: &mut Vec<Violation>,
) -> BTreeMap<Position, &'a Content> {
    let mut by_position = BTreeMap::new();
    for record in found {
        let position = (record.partition, record.offset);
        if by_position.insert(position, &record.content).is_some() {
            let what = format!("{} was read twice", at(position));
            violations.push(Violation::Duplicated(what));
        }
    }
    by_position
}

/// Checks that every acknowledged record is at its acknowledged offset.
fn check_acked(
    history: &History,
    read: &BTreeMap<Position, &Content>,
    violations: &mut Vec<Violation>,
) {
    let ids_read: BTreeSet<&str> = read.values().map(|content| content.id.as_str()).collect();
    for sent in &history.sent {
        let id = &sent.content.id;
        match &sent.outcome {
            Outcome::Acked { partition, offset: Some(offset), .. } => {
                let position = (*partition, *offset);
                let instead = match read.get(&position) {
                    Some(content) if **content == sent.content => continue,
                    Some(other) => format!("{} is there", other.id),
                    None => "nothing is there".to_owned(),
                };
                let what = format!("{id} was acknowledged at {}, {instead}", at(position));
                violations.push(Violation::Lost(what));
            }
            Outcome::Acked { partition, offset: None, .. } => {
                if !ids_read.contains(id.as_str()) {
                    let what = format!("{id} was acknowledged in partition {partition}");
                    violations.push(Violation::Lost(what));
                }
            }
            Outcome::Rejected(why) | Outcome::Unknown(why) => {
                violations.push(Violation::Unacknowledged(format!("{id}: {why}")));
            }
        }
    }
}

/// Checks that every record read was sent with that content, and occurs only once.
fn check_read(
    history: &History,
    read: &BTreeMap<Position, &Content>,
    violations: &mut Vec<Violation>,
) {
    let sent: BTreeMap<&str, _> =
        history.sent.iter().map(|sent| (sent.content.id.as_str(), sent)).collect();
    let mut first_positions: BTreeMap<&str, Position> = BTreeMap::new();
    for (position, content) in read {
        if let Some(first) = first_positions.insert(&content.id, *position) {
            let what = format!("{} is at {} and at {}", content.id, at(first), at(*position));
            violations.push(Violation::Duplicated(what));
        }
        let why = match sent.get(content.id.as_str()) {
            None => "nobody sent it",
            Some(sent) if sent.content != **content => "it was sent with another content",
            Some(sent) if matches!(sent.outcome, Outcome::Rejected(_)) => "it was refused",
            Some(_) => continue,
        };
        let what = format!("{} at {}: {why}", content.id, at(*position));
        violations.push(Violation::Unexpected(what));
    }
}

/// Checks that each partition's offsets start at 0 and have no gaps.
fn check_dense(read: &BTreeMap<Position, &Content>, violations: &mut Vec<Violation>) {
    for (partition, end) in ends(read) {
        for offset in (0..end).filter(|offset| !read.contains_key(&(partition, *offset))) {
            let what = format!("nothing is at {}, below the end {end}", at((partition, offset)));
            violations.push(Violation::Lost(what));
        }
    }
}

/// Checks that the records of a key are in one partition, in the order in which they were sent.
fn check_order(
    history: &History,
    read: &BTreeMap<Position, &Content>,
    violations: &mut Vec<Violation>,
) {
    let send_order: BTreeMap<&str, usize> =
        (0..).zip(&history.sent).map(|(order, sent)| (sent.content.id.as_str(), order)).collect();
    // By key: the position of its latest record, and that record's index in send order.
    let mut last: BTreeMap<&[u8], (Position, usize)> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (position, content) in read {
        let Some(order) = send_order.get(content.id.as_str()) else { continue };
        if !seen.insert(&content.id) {
            // A second copy is already reported as a duplicate, and is irrelevant for the order.
            continue;
        }
        if let Some((before, order_before)) = last.get(&content.key[..]) {
            let key = String::from_utf8_lossy(&content.key);
            if before.0 != position.0 {
                let what = format!("key {key} is in partitions {} and {}", before.0, position.0);
                violations.push(Violation::Reordered(what));
            } else if order < order_before {
                let what = format!(
                    "{} at {} was sent before what is at {}, of the same key {key}",
                    content.id,
                    at(*position),
                    at(*before)
                );
                violations.push(Violation::Reordered(what));
                continue;
            }
        }
        last.insert(&content.key, (*position, *order));
    }
}

/// Checks that the consumer received each partition completely, in order, and as it was finally
/// read.
fn check_consumed(
    history: &History,
    read: &BTreeMap<Position, &Content>,
    violations: &mut Vec<Violation>,
) {
    let mut next: BTreeMap<u32, u64> = BTreeMap::new();
    for found in &history.consumed {
        let position = (found.partition, found.offset);
        let expected = next.entry(found.partition).or_insert(0);
        if found.offset < *expected {
            let what = format!("{} was consumed again", at(position));
            violations.push(Violation::Duplicated(what));
        } else if found.offset > *expected {
            let what = format!("the consumer went from {expected} to {}", at(position));
            violations.push(Violation::Lost(what));
        }
        *expected = (*expected).max(found.offset.saturating_add(1));
        if read.get(&position).is_none_or(|content| **content != found.content) {
            let what =
                format!("{} was consumed at {} and is not there", found.content.id, at(position));
            violations.push(Violation::Lost(what));
        }
    }
    for (partition, end) in ends(read) {
        let consumed = next.get(&partition).copied().unwrap_or(0);
        if consumed < end {
            let what = format!("the consumer got {} of {end}", at((partition, consumed)));
            violations.push(Violation::Lost(what));
        }
    }
}

/// Checks that the group received every record and no others, although a member was killed.
fn check_group(
    history: &History,
    read: &BTreeMap<Position, &Content>,
    violations: &mut Vec<Violation>,
) {
    let reads = &history.group.reads;
    let consumed: BTreeSet<Position> =
        reads.iter().map(|read| (read.partition, read.offset)).collect();
    for position in read.keys().filter(|position| !consumed.contains(*position)) {
        violations.push(Violation::Missing(format!("nobody got {}", at(*position))));
    }
    for position in consumed.iter().filter(|position| !read.contains_key(*position)) {
        let what = format!("the group got {}, where nothing is", at(*position));
        violations.push(Violation::Unexpected(what));
    }
    if history.group.killed.is_none() {
        violations.push(Violation::Missing("no consumer was killed".to_owned()));
    }
}

/// Checks that all replicas of a partition have the same chain hash at the end offset that was
/// read.
fn check_replicas(
    history: &History,
    read: &BTreeMap<Position, &Content>,
    violations: &mut Vec<Violation>,
) {
    if history.nodes.is_empty() {
        violations.push(Violation::Disagreement("no node was asked".to_owned()));
    }
    for (partition, end) in ends(read) {
        let mut hashes = BTreeSet::new();
        for node in &history.nodes {
            let replica_hash = history.replicas.iter().find(|replica_hash| {
                replica_hash.node == *node
                    && replica_hash.partition == partition
                    && replica_hash.offset == end
            });
            match replica_hash.filter(|replica_hash| !replica_hash.chain_hash.is_empty()) {
                Some(replica_hash) => {
                    hashes.insert(&replica_hash.chain_hash);
                }
                None => {
                    let position = at((partition, end));
                    let what = format!("node {node} has no chain hash for {position}");
                    violations.push(Violation::Disagreement(what));
                }
            }
        }
        if hashes.len() > 1 {
            let position = at((partition, end));
            let what = format!("{} different chain hashes at {position}", hashes.len());
            violations.push(Violation::Disagreement(what));
        }
    }
}

/// Returns the longest time, over the affected partitions, from the kill to the next
/// acknowledgement. Only a later leader epoch counts, because a response of the dead leader may
/// arrive after the kill. A partition that got no more records is skipped; a stuck one shows up as
/// unacknowledged records.
fn failover(history: &History, violations: &mut Vec<Violation>) -> Option<Duration> {
    let Some(kill) = &history.kill else {
        violations.push(Violation::NoFailover("no node was killed".to_owned()));
        return None;
    };
    let next_acked = |led: u32, epoch_before: u64| {
        let times = history.sent.iter().filter_map(move |sent| match &sent.outcome {
            Outcome::Acked { partition, leader_epoch, at, .. }
                if *partition == led && *leader_epoch > epoch_before =>
            {
                at.checked_sub(kill.at)
            }
            Outcome::Acked { .. } | Outcome::Rejected(_) | Outcome::Unknown(_) => None,
        });
        times.min()
    };
    let longest = kill.led.iter().filter_map(|(led, epoch)| next_acked(*led, *epoch)).max();
    if longest.is_none() {
        let what = format!("nothing was acknowledged by whoever took over from node {}", kill.node);
        violations.push(Violation::NoFailover(what));
    }
    longest
}

/// The end offset of every partition that has records.
fn ends(read: &BTreeMap<Position, &Content>) -> BTreeMap<u32, u64> {
    read.keys().map(|(partition, offset)| (*partition, offset + 1)).collect()
}

fn at(position: Position) -> String {
    format!("{}:{}", position.0, position.1)
}

#[cfg(test)]
#[path = "verdict_tests.rs"]
mod tests;
