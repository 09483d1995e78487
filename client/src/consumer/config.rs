//! Consumer configuration: prefetching, start positions and out-of-range handling.

use std::time::Duration;

use crate::error::ConnectError;
use crate::read::ReadLevel;

/// Configuration of a [`Consumer`](crate::Consumer).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// The consistency level of fetches. Default: committed.
    pub level: ReadLevel,
    /// Bytes of records to prefetch, over all partitions. Each partition gets an equal share, and
    /// at least one batch. Default: 16 MiB.
    pub prefetch_bytes: u32,
    /// Size limit of one fetch; a fetch always returns at least one batch. Default: 1 MiB.
    pub fetch_bytes: u32,
    /// How long a fetch waits for new records. Doubles while the partition is idle, up to 20 s.
    /// Default: 500 ms.
    pub max_wait: Duration,
    /// What to do when the next offset is out of range. Default: continue at the log start.
    pub out_of_range: OutOfRange,
    /// Read from the replicas on the node with this id. Default: read from the leaders.
    pub node: Option<u64>,
    /// A partition that has been unreadable for this long is reported as an error, and again at the
    /// same interval; the consumer keeps retrying. Default: 30 s.
    pub report_after: Duration,
}

/// What to do when the next offset is out of range, because retention has deleted it or it never
/// existed. A consumer that continues logs how many records it missed, and calls the
/// [`Consumer::on_missed`](crate::Consumer::on_missed) callback.
///
/// The offset is also out of range if the consumer has read records that a restore has lost. The
/// first of those then counts as the log start, and is the `high_watermark` of the error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OutOfRange {
    /// Stop the partition with an error, until [`Consumer::seek`](crate::Consumer::seek).
    Error,
    /// Continue at the log start, and deliver every record that is still retained.
    #[default]
    Earliest,
    /// Continue at the end of the partition.
    Latest,
}

/// Where a consumer starts reading a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartAt {
    /// The oldest retained record.
    Earliest,
    /// The next record to be appended.
    Latest,
    /// This offset. It may equal the end offset, but not exceed it.
    Offset(u64),
    /// This many records before the end, or the oldest retained record if there are fewer.
    Tail(u64),
    /// The first record that the leader stamped at or after this time, in ms since 1970.
    EntryTime(u64),
    /// The first record whose own timestamp is at or after this time, in ms since 1970.
    EventTime(i64),
}

impl Default for ConsumerConfig {
    fn default() -> ConsumerConfig {
        ConsumerConfig {
            level: ReadLevel::Committed,
            prefetch_bytes: 16 << 20,
            fetch_bytes: 1 << 20,
            max_wait: Duration::from_millis(500),
            out_of_range: OutOfRange::default(),
            node: None,
            report_after: Duration::from_secs(30),
        }
    }
}

impl ConsumerConfig {
    /// Validates the configuration.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`] names the first invalid field.
    pub fn validate(&self) -> Result<(), ConnectError> {
        let zero = [
            ("prefetch_bytes", self.prefetch_bytes == 0),
            ("fetch_bytes", self.fetch_bytes == 0),
            ("max_wait", self.max_wait.is_zero()),
            ("report_after", self.report_after.is_zero()),
        ];
        match zero.iter().find(|(_, is_zero)| *is_zero) {
            Some((name, _)) => Err(ConnectError::InvalidConfig(format!("{name}: zero"))),
            None => Ok(()),
        }
    }
}
