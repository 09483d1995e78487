//! Indexes a history by partition, group and consumer, for the checkers.
//!
//! Each operation becomes one value with its number `op`, the moment `invoked` and, if it got a
//! response, the moment `returned`. Moments are event indexes, which `history` defines as real-time
//! order. An operation with an unknown outcome never returns, because it may take effect at any
//! time.

mod indexing;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::history::{BatchSum, Failure, ProducerStamp};

/// An index into the history's events.
pub type Moment = usize;

/// All operations of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observations {
    /// By partition number.
    pub partitions: BTreeMap<u32, PartitionObservations>,
    /// By group and partition.
    pub groups: BTreeMap<(String, u32), GroupObservations>,
    /// What each consumer did in each partition, in order.
    pub consumers: BTreeMap<(String, u32), Vec<ConsumerStep>>,
    /// The records delivered to each group from each partition, in order of invocation.
    pub deliveries: BTreeMap<(String, u32), Vec<Delivery>>,
    /// The invocation of each group's last poll.
    pub last_polls: BTreeMap<String, Moment>,
    /// Commits by members, by group and partition, in order of invocation. `groups` has them too.
    pub member_commits: BTreeMap<(String, u32), Vec<MemberCommit>>,
}

/// The simulated times and node starts of a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timeline {
    /// Simulated time of each moment, microseconds.
    pub times_us: Vec<u64>,
    /// When each node started, by node id.
    pub starts: BTreeMap<u64, Vec<Moment>>,
}

/// The operations on one partition. Every list is in order of invocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionObservations {
    /// Retries of an idempotent batch are merged into one append.
    pub appends: Vec<Append>,
    /// Every call that sent an idempotent batch.
    pub attempts: Vec<Attempt>,
    /// Conditional appends whose condition failed.
    pub conflicts: Vec<Conflict>,
    /// Successful linearizable reads, including `ListOffsets` and conflicts, which also return the
    /// end offset.
    pub reads: Vec<Read>,
    /// Successful reads at a level that may lag, including consumer polls.
    pub lagging_reads: Vec<LaggingRead>,
    /// Successful final reads.
    pub final_reads: Vec<FinalLog>,
    /// Successful requests for batch hashes.
    pub batch_listings: Vec<BatchListing>,
    /// Reads and final reads that failed definitely.
    pub failed_reads: Vec<FailedRead>,
    /// Shared by all partitions.
    pub timeline: Arc<Timeline>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    pub op: u64,
    pub values: Vec<u64>,
    /// The expected end offset of a conditional append.
    pub expects: Option<u64>,
    /// The invocation of the first attempt.
    pub invoked: Moment,
    /// The most informative outcome of any attempt.
    pub outcome: AppendOutcome,
}

/// One call that sent an idempotent batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    pub op: u64,
    pub stamp: ProducerStamp,
    pub invoked: Moment,
    /// The moment of the acknowledgement, and the base offset in it.
    pub acked: Option<(Moment, Option<u64>)>,
    /// The error of a definite failure.
    pub refused: Option<Failure>,
}

/// An append whose condition did not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub op: u64,
    /// The expected end offset.
    pub expected: u64,
    /// The actual end offset in the response.
    pub end: u64,
}

/// How an append ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendOutcome {
    Acked {
        /// Offset of the first record; not known for a very old retry.
        base_offset: Option<u64>,
        returned: Moment,
    },
    /// The append had no effect and never will.
    Refused(Failure),
    /// The outcome is unknown, or the append was still in flight when the run ended.
    Unknown,
}

/// A successful linearizable read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    pub op: u64,
    /// The node that served the read; `None` if the client library chose it.
    pub node: Option<u64>,
    /// First offset wanted, and offset of the first record returned.
    pub from: u64,
    pub values: Vec<u64>,
    /// The node's exclusive end offset.
    pub end: u64,
    pub invoked: Moment,
    pub returned: Moment,
}

/// A successful read that may lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaggingRead {
    pub op: u64,
    /// The node that served the read; `None` if the client library chose it.
    pub node: Option<u64>,
    /// Offset of the first record returned.
    pub from: u64,
    pub values: Vec<u64>,
    /// The node's exclusive end offset.
    pub end: u64,
    /// The lower of the requested and the reported staleness bounds.
    pub staleness_ms: Option<u64>,
    pub invoked: Moment,
    pub returned: Moment,
}

/// A node's whole log at the end of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinalLog {
    pub op: u64,
    pub node: u64,
    /// First offset kept.
    pub start: u64,
    /// Every record from there on.
    pub values: Vec<u64>,
    /// The chain hash at the end of `values`.
    pub chain_hash: Option<String>,
    pub invoked: Moment,
    pub returned: Moment,
}

/// The stored batches of one node at the end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchListing {
    pub op: u64,
    pub node: u64,
    pub batches: Vec<BatchSum>,
}

/// A seek or a poll of a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsumerStep {
    Seek { op: u64, offset: u64 },
    Poll { op: u64, base_offset: u64, record_count: u64 },
}

/// Records delivered to a member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub op: u64,
    pub base_offset: u64,
    pub record_count: u64,
}

/// A commit by a member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberCommit {
    pub op: u64,
    pub member: String,
    /// A generation that the member received with the partition's assignment or later.
    pub generation: i64,
    pub offset: u64,
    pub invoked: Moment,
    /// When the commit was accepted, if it was.
    pub returned: Option<Moment>,
}

/// A read that failed definitely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedRead {
    pub op: u64,
    pub error: Failure,
}

/// The offset commits and fetches of one group in one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupObservations {
    /// In the order of invocation.
    pub commits: Vec<Commit>,
    /// Successful fetches, in order of invocation.
    pub fetches: Vec<CommittedFetch>,
}

/// One commit of a group offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    pub op: u64,
    pub offset: u64,
    pub invoked: Moment,
    /// When the commit was acknowledged, if it was.
    pub returned: Option<Moment>,
    /// The commit definitely had no effect.
    pub refused: bool,
    /// Unique in the history, for versioned commits.
    pub version: Option<u64>,
    /// An explicit reset.
    pub reset: bool,
}

/// A successful fetch of a group offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedFetch {
    pub op: u64,
    pub offset: Option<u64>,
    /// The version of the commit that the fetch saw, for versioned commits.
    pub version: Option<u64>,
    /// This is really a rejected commit, whose error returned the higher current offset.
    pub is_rejected_commit: bool,
    pub invoked: Moment,
    pub returned: Moment,
}

impl Append {
    /// (offset, record) pairs; empty if the base offset is unknown.
    pub fn offsets(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let base = match &self.outcome {
            AppendOutcome::Acked { base_offset, .. } => *base_offset,
            AppendOutcome::Refused(_) | AppendOutcome::Unknown => None,
        };
        base.into_iter().flat_map(|base| (base..).zip(self.values.iter().copied()))
    }
}

impl Read {
    /// The returned (offset, record) pairs.
    pub fn offsets(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        (self.from..).zip(self.values.iter().copied())
    }
}

impl FinalLog {
    /// The returned (offset, record) pairs.
    pub fn offsets(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        (self.start..).zip(self.values.iter().copied())
    }

    /// The offset after the last record.
    pub fn end(&self) -> u64 {
        self.start + u64::try_from(self.values.len()).expect("a usize fits")
    }
}

impl LaggingRead {
    /// The returned (offset, record) pairs.
    pub fn offsets(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        (self.from..).zip(self.values.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Answer, Call, Recorder};
    use crate::trace::Trace;

    #[test]
    fn an_append_that_had_not_ended_when_the_run_did_may_have_had_its_effect() {
        let recorder = Recorder::new(Trace::new());
        recorder.invoke("a", Call::Append { partition: 0, values: vec![1] });
        let observations = Observations::of(&recorder.history());
        let append = &observations.partitions[&0].appends[0];
        assert_eq!(append.outcome, AppendOutcome::Unknown);
    }

    #[test]
    fn moments_are_indexes_into_the_history() {
        let recorder = Recorder::new(Trace::new());
        let first = recorder.invoke("a", Call::Append { partition: 0, values: vec![1] });
        let second = recorder.invoke("b", Call::Append { partition: 0, values: vec![2] });
        recorder.ok("b", second, Answer::Appended { base_offset: Some(0) });
        recorder.ok("a", first, Answer::Appended { base_offset: Some(1) });
        let observations = Observations::of(&recorder.history());
        let appends = &observations.partitions[&0].appends;
        assert_eq!((appends[0].op, appends[0].invoked), (first, 0));
        let outcome = AppendOutcome::Acked { base_offset: Some(1), returned: 3 };
        assert_eq!(appends[0].outcome, outcome);
    }
}
