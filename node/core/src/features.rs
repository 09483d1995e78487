//! Feature levels: what a cluster whose nodes run different builds may replicate and store.
//!
//! Each build supports a range of levels. The cluster has one finalized level, stored in the
//! metadata, which never decreases. A level's formats are replicated, sent and stored only once it
//! is finalized; until then every encoder writes the older format. So nodes can be upgraded one by
//! one, and rolled back, until the operator finalizes. See docs/compatibility.md.
//!
//! A node announces its levels at the end of its version string, as in `0.2.0+levels.1-2`. The
//! command that carries the string has a level 1 encoding, and a build that predates levels stores
//! the string unchanged. A version without the suffix means level 1 only.

use std::fmt;

use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{InvalidNameError, NodeVersion};

/// The levels that this build reads and writes.
pub const SUPPORTED: FeatureRange = FeatureRange { min: FeatureLevel(1), max: FeatureLevel(12) };

/// Every level this build knows, from the first.
pub const LEVELS: &[LevelNotes] = &[
    LevelNotes { level: FeatureLevel(1), release: "0.1", adds: "all that quipu 0.1 has" },
    LevelNotes {
        level: FeatureLevel(2),
        release: "0.2",
        adds: "the finalized level itself, draining and removing nodes, versions of keys, keeping \
               the names of deleted topics until they are gone",
    },
    LevelNotes {
        level: FeatureLevel(3),
        release: "0.3",
        adds: "Kafka clients and their groups, records compressed by gzip or snappy, more \
               partitions for a topic, deleting a partition's first records, entries that are \
               written to disk once",
    },
    LevelNotes {
        level: FeatureLevel(4),
        release: "0.3",
        adds: "indexes of events, unique event ids",
    },
    LevelNotes {
        level: FeatureLevel(5),
        release: "0.3",
        adds: "all of Kafka's topic settings, settings of the cluster, several listeners, leader \
               epochs and expiry of group offsets, forgotten Kafka producers that go on, \
               protection against torn blocks",
    },
    LevelNotes {
        level: FeatureLevel(6),
        release: "0.4",
        adds: "keys and unique ids without a limit, a key index for a topic that has records, \
               expected versions in headers, events in plain JSON and by a schema registry, \
               unique ids for each source",
    },
    LevelNotes { level: FeatureLevel(7), release: "0.4", adds: "transactions and atomic appends" },
    LevelNotes {
        level: FeatureLevel(8),
        release: "0.4",
        adds: "compaction, erasure, scrubbing and proofs",
    },
    LevelNotes {
        level: FeatureLevel(9),
        release: "0.4",
        adds: "tiered storage, backups and restores, recovery from one node",
    },
    LevelNotes {
        level: FeatureLevel(10),
        release: "0.4",
        adds: "restores in one step, rehearsals, ancestors of topics, records that return from the \
               object store, a new backup after a loss, group offsets that are bound to their \
               topic",
    },
    LevelNotes {
        level: FeatureLevel(11),
        release: "0.5",
        adds: "one order of all partitions, the version of a key in any read, conditions that a \
               topic's events must meet, placement by racks, automatic and cancelled moves, \
               OpenID Connect",
    },
    LevelNotes {
        level: FeatureLevel(12),
        release: "0.5",
        adds: "queries, conditions and erasures by tags",
    },
];

/// Separates the build's version from its levels in the version string that a node announces.
const MARK: &str = "+levels.";

/// A level; 1 is the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(pub u16);

/// The levels that a build supports, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeatureRange {
    pub min: FeatureLevel,
    pub max: FeatureLevel,
}

/// The description of a level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelNotes {
    pub level: FeatureLevel,
    /// The first release that supports the level.
    pub release: &'static str,
    /// What the level adds to the previous one.
    pub adds: &'static str,
}

impl FeatureLevel {
    /// The level of quipu 0.1, which predates levels.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// The finalized level is replicated; nodes are drained and removed.
    pub const MEMBERSHIP: FeatureLevel = FeatureLevel(2);
    /// Topics may index their keys.
    pub const KEY_INDEX: FeatureLevel = FeatureLevel(2);
    /// Kafka clients: the nodes' Kafka addresses, Kafka's group protocols and compression codecs.
    pub const KAFKA: FeatureLevel = FeatureLevel(3);

    /// Topics get more partitions, and partitions are trimmed.
    pub const TOPICS_GROW: FeatureLevel = FeatureLevel(3);

    /// A node keeps new entries in segment files, not in RocksDB.
    pub const SEGMENTS: FeatureLevel = FeatureLevel(3);

    /// Topics may index their events and deduplicate them by event id.
    pub const EVENTS: FeatureLevel = FeatureLevel(4);

    /// The metadata have users, tokens, permissions and quotas.
    pub const ACCESS: FeatureLevel = FeatureLevel(4);

    /// Topics keep all of Kafka's settings and a partitioner, and the cluster has settings.
    pub const SETTINGS: FeatureLevel = FeatureLevel(5);

    /// Nodes advertise several listeners for each protocol.
    pub const LISTENERS: FeatureLevel = FeatureLevel(5);

    /// Group offsets have leader epochs, can be negative, and can expire.
    pub const KAFKA_OFFSETS: FeatureLevel = FeatureLevel(5);

    /// A partition accepts any sequence from a Kafka producer that it has forgotten.
    pub const FORGOTTEN_PRODUCERS: FeatureLevel = FeatureLevel(5);

    /// A replica stores the timestamp ranges that searches by time have computed.
    pub const TIME_RANGES: FeatureLevel = FeatureLevel(5);

    /// Each sync of a segment also writes a copy of its last block.
    pub const DOUBLEWRITE: FeatureLevel = FeatureLevel(5);

    /// Keys and ids are on disk, keys can be indexed later, and records can expect versions.
    pub const KEYS_ON_DISK: FeatureLevel = FeatureLevel(6);

    /// Topics map attributes of events to their data and scope ids by source, the cluster has a
    /// schema registry, and an event index records the rules by which it was built.
    pub const EVENT_FORMATS: FeatureLevel = FeatureLevel(6);

    /// Apply refuses to remove a node that another removal needs as its destination.
    pub const REMOVAL_CHECKS_ALL_GROUPS: FeatureLevel = FeatureLevel(6);
    /// Kafka's transactions, atomic appends, and rules on transactional ids.
    pub const TRANSACTIONS: FeatureLevel = FeatureLevel(7);
    /// Partitions keep old records in blocks, for compaction, erasure and proofs; nodes scrub.
    pub const BLOCKS: FeatureLevel = FeatureLevel(8);
    /// The cluster may have an object store, for remote segments and backups.
    pub const OBJECT_STORE: FeatureLevel = FeatureLevel(9);
    /// The metadata has the state of the backup and of restores, and the lineages of topics. The
    /// tables' commands have times, and remote blocks can become local again.
    pub const BACKUP_RECORD: FeatureLevel = FeatureLevel(10);
    /// A coordinator's leader chooses the transactional ids that are forgotten, and the cluster has
    /// `transaction.max.timeout.ms`.
    pub const TRANSACTION_LIMITS: FeatureLevel = FeatureLevel(10);
    /// Leaders rename the header by which a record has expected a version.
    pub const RENAMED_CONDITIONS: FeatureLevel = FeatureLevel(10);
    /// A topic may have `copies.of`, and an erasure finds a copy by the key of its original.
    pub const COPIES: FeatureLevel = FeatureLevel(10);
    /// Group offsets are bound to one incarnation of their topic.
    pub const INCARNATIONS: FeatureLevel = FeatureLevel(10);

    /// Entries have order times, and their index records the versions of their keys.
    pub const ORDER: FeatureLevel = FeatureLevel(11);
    /// A topic may have `accept`, and a share of an atomic append names its user.
    pub const ACCEPT: FeatureLevel = FeatureLevel(11);
    /// New groups are spread over racks, the metadata's voters can be chosen, moves can be
    /// cancelled, and the cluster may have `balance=all`.
    pub const BALANCER: FeatureLevel = FeatureLevel(11);
    /// The cluster may have `sql.copy.url`, whose files every node deletes before an erasure ends.
    pub const SQL_COPY: FeatureLevel = FeatureLevel(11);
    /// Rules and quotas may name the users and groups of issuers, and nodes pass their logins on.
    pub const ISSUERS: FeatureLevel = FeatureLevel(11);

    /// A topic may have `tags=indexed`, and an erasure may name a tag.
    pub const TAGS: FeatureLevel = FeatureLevel(12);

    /// Appends two bytes.
    pub fn write(self, writer: &mut Writer) {
        writer.u16(self.0);
    }

    /// Reads what `write` wrote.
    pub fn read(reader: &mut Reader) -> Result<FeatureLevel, DecodeError> {
        match reader.u16()? {
            0 => Err(reader.invalid("feature levels begin at 1")),
            level => Ok(FeatureLevel(level)),
        }
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FeatureRange {
    /// The range of a build that announces no levels.
    pub const FIRST: FeatureRange =
        FeatureRange { min: FeatureLevel::FIRST, max: FeatureLevel::FIRST };

    /// Whether a build of this range can work in a cluster of that level.
    #[must_use]
    pub fn contains(self, level: FeatureLevel) -> bool {
        (self.min..=self.max).contains(&level)
    }

    /// The highest level that all ranges contain, if there is one.
    #[must_use]
    pub fn highest_common(ranges: impl Iterator<Item = FeatureRange>) -> Option<FeatureLevel> {
        let both = |all: FeatureRange, one: FeatureRange| FeatureRange {
            min: all.min.max(one.min),
            max: all.max.min(one.max),
        };
        let all = ranges.reduce(both)?;
        (all.min <= all.max).then_some(all.max)
    }
}

impl fmt::Display for FeatureRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.min)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}

impl NodeVersion {
    /// The version string that a node announces. A build with only level 1 omits the suffix, like
    /// quipu 0.1.
    ///
    /// # Errors
    ///
    /// If the result is not a valid version string.
    pub fn announced(build: &str, levels: FeatureRange) -> Result<NodeVersion, InvalidNameError> {
        if levels == FeatureRange::FIRST {
            return NodeVersion::new(build);
        }
        NodeVersion::new(format!("{build}{MARK}{}-{}", levels.min, levels.max))
    }

    /// The build, without its levels.
    #[must_use]
    pub fn build(&self) -> &str {
        self.as_str().split_once(MARK).map_or(self.as_str(), |(build, _)| build)
    }

    /// The levels that the node supports. A malformed suffix is treated like a missing one.
    #[must_use]
    pub fn levels(&self) -> FeatureRange {
        let parse = |(_, levels): (&str, &str)| {
            let (min, max) = levels.split_once('-')?;
            let range = FeatureRange {
                min: FeatureLevel(min.parse().ok()?),
                max: FeatureLevel(max.parse().ok()?),
            };
            (FeatureLevel::FIRST <= range.min && range.min <= range.max).then_some(range)
        };
        self.as_str().split_once(MARK).and_then(parse).unwrap_or(FeatureRange::FIRST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(min: u16, max: u16) -> FeatureRange {
        FeatureRange { min: FeatureLevel(min), max: FeatureLevel(max) }
    }

    #[test]
    fn the_table_names_each_supported_level_once_and_in_order() {
        let named: Vec<u16> = LEVELS.iter().map(|notes| notes.level.0).collect();
        assert_eq!(named, (1..=SUPPORTED.max.0).collect::<Vec<_>>());
    }

    #[test]
    fn what_is_announced_is_read_again() {
        for levels in [range(1, 1), range(1, 2), range(3, 40_000)] {
            let version = NodeVersion::announced("0.2.0-bug-zoo", levels).unwrap();
            assert_eq!((version.build(), version.levels()), ("0.2.0-bug-zoo", levels));
        }
    }

    #[test]
    fn a_version_without_valid_levels_supports_only_the_first() {
        for text in ["0.1.0", "0.2.0+levels.", "0.2.0+levels.2", "x+levels.3-1", "x+levels.0-9"] {
            assert_eq!(NodeVersion::new(text).unwrap().levels(), FeatureRange::FIRST, "{text}");
        }
    }

    #[test]
    fn the_highest_common_level_is_one_that_all_support() {
        let common = |ranges: &[FeatureRange]| FeatureRange::highest_common(ranges.iter().copied());
        assert_eq!(common(&[range(1, 2), range(1, 1)]), Some(FeatureLevel(1)));
        assert_eq!(common(&[range(1, 3), range(2, 4)]), Some(FeatureLevel(3)));
        assert_eq!(common(&[range(1, 1), range(2, 3)]), None);
        assert_eq!(common(&[]), None);
    }
}
