//! `cleanup.policy`: whether retention may delete records. Kafka's tools want to read it as they
//! set it. Compaction itself is not there, so a compacted topic keeps all records.

/// What may become of old records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CleanupPolicy {
    /// Retention deletes them.
    #[default]
    Delete,
    /// Nothing deletes them: whoever reads the latest value of a key may find it anywhere.
    Compact,
    /// Retention deletes them, as it may in Kafka.
    CompactDelete,
    /// The same in the other order, which some tools compare as text.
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

    /// As people write them, in the order of their numbers.
    pub(super) const WORDS: [&str; 5] =
        ["delete", "compact", "compact,delete", "delete,compact", ""];

    /// Whether the list has `compact`.
    #[must_use]
    pub fn is_compact(self) -> bool {
        !matches!(self, CleanupPolicy::Delete | CleanupPolicy::Empty)
    }

    /// Its number where it is stored.
    pub(super) fn number(self) -> u8 {
        match self {
            CleanupPolicy::Delete => 0,
            CleanupPolicy::Compact => 1,
            CleanupPolicy::CompactDelete => 2,
            CleanupPolicy::DeleteCompact => 3,
            CleanupPolicy::Empty => 4,
        }
    }

    /// The policy that has a number; `None` where there is no such.
    pub(super) fn from_number(number: u8) -> Option<CleanupPolicy> {
        CleanupPolicy::ALL.into_iter().find(|policy| policy.number() == number)
    }
}
