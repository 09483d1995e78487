//! Records that a consumer had to skip, and the callback that reports them.

use std::fmt;
use std::sync::Arc;

/// A range of records that the consumer skipped, because the next offset was out of range (see
/// [`OutOfRange`](crate::OutOfRange)) or because it [skipped a malformed
/// batch](crate::Consumer::skip_malformed).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Missed {
    /// The topic name.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The offset that the consumer expected next and could not read.
    pub offset: u64,
    /// The offset at which the consumer continues.
    pub next_offset: u64,
    /// Whether the topic was deleted and recreated, so that its offsets started again.
    pub is_new_topic: bool,
    /// Set if the topic was restored without records that the consumer has read: those from this
    /// offset up to `offset`. New records get their offsets.
    pub lost_offset_first: Option<u64>,
    /// If a malformed batch was skipped, what is wrong with it.
    pub malformed: Option<String>,
}

impl Missed {
    /// Returns the number of skipped records, from `offset` to `next_offset`. It is 0 if the topic
    /// was recreated, or if the partition ended before `offset`. After a restore, it counts from
    /// `lost_offset_first`.
    #[must_use]
    pub fn records(&self) -> u64 {
        let first = self.lost_offset_first.unwrap_or(self.offset);
        if self.is_new_topic { 0 } else { self.next_offset.saturating_sub(first) }
    }
}

impl fmt::Display for Missed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Missed { topic, partition, offset, next_offset, is_new_topic, malformed, .. } = self;
        write!(f, "{topic}/{partition}: ")?;
        if *is_new_topic {
            return write!(f, "the topic was made again; reading goes on at offset {next_offset}");
        }
        if let Some(first) = self.lost_offset_first {
            let last = offset.saturating_sub(1);
            write!(f, "the topic was restored without offsets {first} to {last}, which were read")?;
            return write!(f, "; reading goes on at offset {next_offset}");
        }
        if let Some(reason) = malformed {
            let last = next_offset - 1;
            write!(f, "skipped offsets {offset} to {last} of a malformed batch ({reason})")?;
            return write!(f, "; reading goes on at offset {next_offset}");
        }
        match self.records() {
            0 => write!(f, "the partition ends before offset {offset}")?,
            1 => write!(f, "missed 1 record: retention has taken offset {offset}")?,
            count => {
                let last = next_offset - 1;
                write!(
                    f,
                    "missed {count} records: retention has taken offsets {offset} to {last}"
                )?;
            }
        }
        write!(f, "; reading goes on at offset {next_offset}")
    }
}

/// The application's callback for skipped records.
#[derive(Clone)]
pub(crate) struct MissedCallback(Arc<dyn Fn(&Missed) + Send + Sync>);

impl MissedCallback {
    /// A callback that does nothing. Skipped records are still logged.
    pub(crate) fn noop() -> MissedCallback {
        MissedCallback::new(|_| {})
    }

    pub(crate) fn new(callback: impl Fn(&Missed) + Send + Sync + 'static) -> MissedCallback {
        MissedCallback(Arc::new(callback))
    }

    pub(crate) fn call(&self, missed: &Missed) {
        (self.0)(missed);
    }
}

impl fmt::Debug for MissedCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MissedCallback")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_reports_the_number_of_missed_records_and_the_next_offset() {
        let missed = |offset, next_offset, is_new_topic| {
            let topic = "t".to_owned();
            let (lost_offset_first, malformed) = (None, None);
            Missed {
                topic,
                partition: 2,
                offset,
                next_offset,
                is_new_topic,
                lost_offset_first,
                malformed,
            }
            .to_string()
        };
        assert_eq!(
            missed(3, 10, false),
            "t/2: missed 7 records: retention has taken offsets 3 to 9; reading goes on at offset \
             10"
        );
        assert!(missed(3, 4, false).contains("missed 1 record: retention has taken offset 3;"));
        assert!(missed(9, 4, false).contains("ends before offset 9; reading goes on at offset 4"));
        assert!(missed(1, 2, true).contains("the topic was made again"));
    }
}
