//! The history of a run: client requests and responses, in the order in which they happened.
//!
//! Each operation is invoked once and completes at most once: `ok` with a response, `fail` if it
//! definitely had no effect, or `unknown` if it may have had one or still may. The checkers treat
//! the order of events as real-time order, which holds because a simulation runs on one thread. (A
//! history merged from several machines must be sorted by time, with invocations first at equal
//! times.)
//!
//! Histories are saved as JSON lines, one event per line, so that ordinary tools can search them.
//! The names of types, variants and fields appear in the JSON or in the trace hash, so renaming one
//! changes the output of every seed.

mod recorder;

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};

pub use recorder::Recorder;

/// One line of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Simulated time since the start of the run, microseconds.
    pub at_us: u64,
    /// The client task that issued the operation, or the nemesis.
    pub process: String,
    #[serde(flatten)]
    pub what: What,
}

/// The kinds of history events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum What {
    /// An operation begins.
    Invoke {
        /// The operation's number, unique in the history.
        op: u64,
        call: Call,
    },
    /// The operation succeeded.
    Ok { op: u64, answer: Answer },
    /// The operation had no effect and never will.
    Fail { op: u64, error: Failure },
    /// The operation may have taken effect, or still may.
    Unknown { op: u64, error: Failure },
    /// The nemesis injected, skipped or healed a fault.
    Fault {
        /// The kind of fault.
        name: String,
        result: FaultResult,
        /// A human-readable description.
        detail: String,
    },
    /// A node started or restarted, and has lost its in-memory state.
    Started { node: u64 },
}

/// A client request. `node` is the id of the node that the request is sent to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Call {
    /// Append these records, in this order, as one batch.
    Append {
        partition: u32,
        /// The records; each is unique in the history.
        values: Vec<u64>,
    },
    /// Append one batch with a condition, a producer sequence, or both.
    ///
    /// A client's retry is a separate call with the same `producer` and values; only such calls may
    /// share values. If the condition fails, the response is [`Answer::Conflict`].
    AppendWith {
        partition: u32,
        values: Vec<u64>,
        /// Append only if the log ends at this offset.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expect_end_offset: Option<u64>,
        /// Set for an idempotent append.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        producer: Option<ProducerStamp>,
    },
    /// Read from an offset on, linearizable.
    Read {
        partition: u32,
        node: u64,
        from: u64,
    },
    /// Read from an offset on, at a level that may lag.
    ReadAt {
        partition: u32,
        node: u64,
        from: u64,
        level: Level,
    },
    /// Get a partition's start and end offsets, linearizable.
    ListOffsets {
        partition: u32,
    },
    /// A consumer is assigned an offset or seeks to it. Its next poll begins there.
    Seek {
        /// The consumer: a name that is unique in the history.
        consumer: String,
        partition: u32,
        /// The next offset to consume.
        offset: u64,
    },
    /// A consumer polls for the next records of any partition.
    Poll {
        consumer: String,
    },
    /// A group member polls for the next records of any assigned partition.
    GroupPoll {
        group: String,
        /// One incarnation of a client; the name is unique in the history.
        member: String,
    },
    /// A member commits a group offset.
    MemberCommit {
        group: String,
        partition: u32,
        /// The next offset to consume.
        offset: u64,
        member: String,
        /// A generation that the member received with the partition's assignment or later.
        generation: i64,
        /// Set for Kafka clients, whose commits may lower the offset: a number in the commit's
        /// metadata that is unique in the history. Either all commits of a group have one, or none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        version: Option<u64>,
    },
    /// Read a node's whole log and its chain hash, at the end of the run.
    Survey {
        partition: u32,
        node: u64,
    },
    /// Get the hashes of a node's stored batches, at the end of the run.
    SurveyBatches {
        partition: u32,
        node: u64,
    },
    /// Commit a group offset.
    Commit {
        group: String,
        partition: u32,
        /// The next offset to consume.
        offset: u64,
    },
    /// Commit or reset a group offset, with a version in its metadata that is unique in the
    /// history. A group's partition has either only versioned commits or only plain ones.
    CommitVersion {
        group: String,
        partition: u32,
        /// The next offset to consume.
        offset: u64,
        /// Returned by fetches that see this commit.
        version: u64,
        /// An explicit reset, which may lower the offset.
        reset: bool,
    },
    /// Fetch a group offset, linearizable.
    FetchCommitted {
        group: String,
        partition: u32,
    },
    CreateTopic {
        topic: String,
        partitions: u32,
    },
    /// Delete a topic. If it is recreated, its partitions get new numbers in the history, so a
    /// record of the old topic that is read there counts as a phantom.
    DeleteTopic {
        topic: String,
    },
}

/// Identifies a batch of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProducerStamp {
    pub id: u64,
    /// A higher epoch with the same id fences this one.
    pub epoch: u32,
    /// Sequence of the batch's first record.
    pub sequence_first: u32,
}

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "at", rename_all = "snake_case")]
pub enum Level {
    /// Whatever the node has applied.
    Committed,
    /// Stale by at most `max_ms`.
    Bounded { max_ms: u64 },
}

/// A successful response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum Answer {
    /// The append is acknowledged.
    Appended {
        /// Offset of the first record; not known for a very old retry.
        base_offset: Option<u64>,
    },
    /// The response to a linearizable read.
    Records {
        /// Consecutive records from the requested offset.
        values: Vec<u64>,
        /// The node's exclusive end offset.
        end: u64,
    },
    /// The condition of an append did not hold: nothing was appended.
    Conflict {
        /// The actual end offset.
        end_offset: u64,
    },
    /// The response to a read that may lag.
    RecordsAsOf {
        /// Consecutive records from the requested offset.
        values: Vec<u64>,
        /// The node's exclusive end offset.
        end: u64,
        /// The staleness bound that the node reported.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        staleness_ms: Option<u64>,
    },
    /// Where a partition begins and ends.
    Offsets {
        /// First offset kept.
        log_start: u64,
        /// End (exclusive).
        end: u64,
    },
    /// The records that a poll returned.
    Polled {
        partition: u32,
        /// Offset of the first record.
        base_offset: u64,
        /// In order, without gaps.
        values: Vec<u64>,
    },
    /// A node's final log.
    Log {
        /// First offset kept.
        start: u64,
        /// Every record from there on.
        values: Vec<u64>,
        /// The chain hash at the end of `values`, in hex; `None` if the node no longer has it.
        chain_hash: Option<String>,
    },
    /// The stored batches of a node, in order.
    Batches { batches: Vec<BatchSum> },
    /// The commit is acknowledged.
    Committed,
    /// The commit was rejected because it would have lowered the offset.
    Regression {
        /// The current committed offset.
        committed: u64,
    },
    /// The committed offset.
    GroupOffset {
        /// `None` if the group has no committed offset for the partition.
        offset: Option<u64>,
    },
    /// The committed offset, and the version it came with.
    GroupVersion {
        /// `None` if the group has no committed offset for the partition.
        found: Option<VersionedOffset>,
    },
    /// Success, without a result.
    Done,
}

/// A group offset and the commit it came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedOffset {
    /// The next offset to consume.
    pub offset: u64,
    /// As in [`Call::CommitVersion`].
    pub version: u64,
}

/// A summary of a stored batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchSum {
    /// Offset of its first record.
    pub base_offset: u64,
    pub record_count: u32,
    /// A hash of all its bytes, in hex.
    pub hash: String,
}

/// The error of a failed operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The client library's code, as it prints it.
    pub code: String,
    pub message: String,
}

/// The result of a nemesis action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultResult {
    /// The fault was injected.
    Installed,
    /// The fault had no valid target.
    Skipped,
    /// The fault was healed.
    Removed,
}

/// All events of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// In the order in which they happened.
    pub events: Vec<Event>,
}

impl History {
    /// Writes the history as JSON lines.
    pub fn write(&self, mut to: impl Write) -> io::Result<()> {
        for event in &self.events {
            serde_json::to_writer(&mut to, event)?;
            to.write_all(b"\n")?;
        }
        to.flush()
    }

    /// Parses the output of [`History::write`].
    pub fn parse(text: &str) -> Result<Self, serde_json::Error> {
        let events = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        Ok(Self { events })
    }

    /// The JSON lines of these operations, as evidence for a violation.
    pub fn about(&self, operations: &[u64]) -> Vec<String> {
        let is_about = |event: &&Event| match &event.what {
            What::Invoke { op, .. }
            | What::Ok { op, .. }
            | What::Fail { op, .. }
            | What::Unknown { op, .. } => operations.contains(op),
            What::Fault { .. } | What::Started { .. } => false,
        };
        let about = self.events.iter().filter(is_about);
        about.map(|event| serde_json::to_string(event).unwrap_or_default()).collect()
    }

    /// A copy with only these operations, plus all faults and node starts.
    pub fn only(&self, operations: &[u64]) -> Self {
        let is_kept = |event: &&Event| match &event.what {
            What::Invoke { op, .. }
            | What::Ok { op, .. }
            | What::Fail { op, .. }
            | What::Unknown { op, .. } => operations.contains(op),
            What::Fault { .. } | What::Started { .. } => true,
        };
        Self { events: self.events.iter().filter(is_kept).cloned().collect() }
    }

    /// How many events of each kind of operation and outcome there are, such as "append ok".
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let mut names: BTreeMap<u64, &'static str> = BTreeMap::new();
        let mut counts = BTreeMap::new();
        for event in &self.events {
            let (op, outcome) = match &event.what {
                What::Invoke { op, call } => {
                    names.insert(*op, call.name());
                    continue;
                }
                What::Ok { op, .. } => (op, "ok"),
                What::Fail { op, .. } => (op, "fail"),
                What::Unknown { op, .. } => (op, "unknown"),
                What::Fault { .. } | What::Started { .. } => continue,
            };
            let name = names.get(op).copied().unwrap_or("?");
            *counts.entry(format!("{name} {outcome}")).or_default() += 1;
        }
        counts
    }
}

impl Call {
    fn name(&self) -> &'static str {
        match self {
            Self::Append { .. } => "append",
            Self::AppendWith { expect_end_offset: Some(_), .. } => "append_if",
            Self::AppendWith { .. } => "append_numbered",
            Self::Read { .. } => "read",
            Self::ReadAt { level: Level::Committed, .. } => "read_committed",
            Self::ReadAt { level: Level::Bounded { .. }, .. } => "read_bounded",
            Self::ListOffsets { .. } => "list_offsets",
            Self::Seek { .. } => "seek",
            Self::Poll { .. } => "poll",
            Self::GroupPoll { .. } => "group_poll",
            Self::MemberCommit { .. } => "member_commit",
            Self::Survey { .. } => "survey",
            Self::SurveyBatches { .. } => "survey_batches",
            Self::Commit { .. } => "commit",
            Self::CommitVersion { reset: true, .. } => "reset",
            Self::CommitVersion { .. } => "commit_version",
            Self::FetchCommitted { .. } => "fetch_committed",
            Self::CreateTopic { .. } => "create_topic",
            Self::DeleteTopic { .. } => "delete_topic",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::Trace;

    #[test]
    fn a_history_is_the_same_after_it_was_written_and_read() {
        let recorder = Recorder::new(Trace::new());
        let op = recorder.invoke("a", Call::Append { partition: 1, values: vec![7, 8] });
        recorder.ok("a", op, Answer::Appended { base_offset: Some(3) });
        let op = recorder.invoke("b", Call::Read { partition: 1, node: 2, from: 0 });
        let error = Failure { code: "TIMED_OUT".to_owned(), message: "late".to_owned() };
        recorder.failed("b", op, false, error);
        recorder.started(2);
        recorder.fault("crash", FaultResult::Skipped, "no leader".to_owned());
        let history = recorder.history();
        let mut bytes = Vec::new();
        history.write(&mut bytes).expect("memory");
        let text = String::from_utf8(bytes).expect("JSON");
        assert_eq!(text.lines().count(), 6);
        assert_eq!(History::parse(&text).expect("as written"), history);
    }

    #[test]
    fn the_lines_about_an_operation_are_its_beginning_and_its_end() {
        let recorder = Recorder::new(Trace::new());
        let first = recorder.invoke("a", Call::Append { partition: 0, values: vec![1] });
        let second = recorder.invoke("b", Call::Append { partition: 0, values: vec![2] });
        recorder.ok("b", second, Answer::Appended { base_offset: Some(0) });
        recorder.ok("a", first, Answer::Appended { base_offset: Some(1) });
        let history = recorder.history();
        assert_eq!(history.about(&[first]).len(), 2);
        assert_eq!(history.counts().get("append ok"), Some(&2));
    }
}
