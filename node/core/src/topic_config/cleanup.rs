//! `cleanup.policy`: whether retention may delete records. Kafka's tools expect to read the value
//! back as they set it. `compaction` says when `compact` takes effect.

/// What happens to old records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CleanupPolicy {
    /// Retention deletes them.
    #[default]
    Delete,
    /// Retention deletes nothing, because the latest value of a key may be anywhere in the log.
    Compact,
    /// Retention deletes them, as it may in Kafka.
    CompactDelete,
    /// `CompactDelete` in the other order, kept distinct because some tools compare the text.
    DeleteCompact,
    /// The empty list: nothing deletes them.
    Empty,
}

impl CleanupPolicy {
    /// In the order of their numbers.
    const ALL: [CleanupPolicy; 5] = [
        CleanupPolicy::Delete,
        CleanupPolicy::Compact,
        CleanupPolicy::CompactDelete,
        CleanupPolicy::DeleteCompact,
        CleanupPolicy::Empty,
    ];

    /// The text of each policy, in the order of their numbers.
    pub(super) const WORDS: [&str; 5] =
        ["delete", "compact", "compact,delete", "delete,compact", ""];

    /// Whether the list has `compact`.
    #[must_use]
    pub fn is_compact(self) -> bool {
        !matches!(self, CleanupPolicy::Delete | CleanupPolicy::Empty)
    }

    /// The stored number.
    pub(super) fn number(self) -> u8 {
        match self {
            CleanupPolicy::Delete => 0,
            CleanupPolicy::Compact => 1,
            CleanupPolicy::CompactDelete => 2,
            CleanupPolicy::DeleteCompact => 3,
            CleanupPolicy::Empty => 4,
        }
    }

    pub(super) fn from_number(number: u8) -> Option<CleanupPolicy> {
        CleanupPolicy::ALL.into_iter().find(|policy| policy.number() == number)
    }
}
