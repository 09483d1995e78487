//! Checks feature levels: a level is finalized only when every member supports it, its features are
//! used only afterwards, and no node without support remains a member.
//!
//! The checker inspects the nodes' internal state after each simulation step.

use std::fmt;

use node::version::Release;
use node_core::features::FeatureLevel;
use node_core::metadata::MetadataState;

/// A violation of the rules for feature levels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LevelViolation {
    /// A member does not support the finalized level.
    TooEarly {
        /// The node whose metadata shows the violation.
        node: u64,
        level: FeatureLevel,
        /// The member that lacks support.
        member: u64,
    },
    /// A node was rejected although it supports the finalized level.
    RefusedWrongly {
        node: u64,
        /// `None` if the cluster does not exist yet.
        level: Option<FeatureLevel>,
        /// The node's error message.
        reason: String,
    },
    /// A replica stopped at a command of a level that is not finalized.
    UsedTooEarly {
        /// The replica's log line.
        line: String,
    },
}

/// Part of the message that a replica logs for a command of an unsupported level.
const BEYOND: &str = "this needs feature level";
/// Parts of the messages of a node that does not support the finalized level.
const REFUSED: [&str; 2] = ["has finalized feature level", "is finalized, and this build speaks"];

/// Whether `text` reports that the node's release is too old for its cluster.
pub fn is_too_old_error(text: &str) -> bool {
    REFUSED.iter().any(|fragment| text.contains(fragment))
}

/// Whether `text` reports an unsupported command whose level is finalized. An old node may receive
/// such a command BEFORE its metadata shows that it must stop.
pub fn is_about_finalized_level(text: &str, finalized: Option<FeatureLevel>) -> bool {
    let level = text.split_once(BEYOND).and_then(|(_, rest)| rest.split_once(", and this build"));
    let needed = level.and_then(|(level, _)| level.trim().parse().ok()).map(FeatureLevel);
    needed.is_some() && needed <= finalized
}

impl LevelViolation {
    /// The violation that a log line reports, if any.
    pub fn of_line(line: &str) -> Option<Self> {
        line.contains(BEYOND).then(|| Self::UsedTooEarly { line: line.to_owned() })
    }

    /// The violation's short name in reports.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::TooEarly { .. } => "finalized-too-early",
            Self::RefusedWrongly { .. } => "refused-wrongly",
            Self::UsedTooEarly { .. } => "used-too-early",
        }
    }
}

impl fmt::Display for LevelViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooEarly { node, level, member } => write!(
                f,
                "finalized too early: by the metadata of node {node}, level {level} is finalized, \
                 and node {member} is a member and does not speak it"
            ),
            Self::RefusedWrongly { node, level, reason } => {
                write!(f, "refused wrongly: node {node} ended, and ")?;
                match level {
                    Some(level) => write!(f, "speaks the finalized level {level}: {reason}"),
                    None => write!(f, "no level is finalized: {reason}"),
                }
            }
            Self::UsedTooEarly { line } => {
                write!(f, "used too early: a replica met what its node does not speak: {line}")
            }
        }
    }
}

/// Tracks the finalized level.
#[derive(Debug, Default)]
pub struct LevelWatch {
    finalized: Option<FeatureLevel>,
    raised: u64,
}

impl LevelWatch {
    /// Checks a node's applied metadata. Fails if a member does not support the finalized level.
    pub fn observe(&mut self, node: u64, metadata: &MetadataState) -> Result<(), LevelViolation> {
        let level = metadata.level();
        if metadata.cluster_id().is_none() || self.finalized >= Some(level) {
            return Ok(());
        }
        if let Some(member) = metadata.members_without(level).next() {
            let member = metadata.nodes().get(&member).map_or(0, |record| record.label.0);
            return Err(LevelViolation::TooEarly { node, level, member });
        }
        // The level at bootstrap does not count as an increase.
        self.raised += u64::from(self.finalized.is_some());
        self.finalized = Some(level);
        Ok(())
    }

    /// Whether a node of this release may belong to the cluster.
    pub fn admits(&self, release: &Release) -> bool {
        self.finalized.is_none_or(|level| release.levels.contains(level))
    }

    /// The highest level that some node has applied; `None` while there is no cluster.
    pub fn finalized(&self) -> Option<FeatureLevel> {
        self.finalized
    }

    /// How often a higher level was finalized.
    pub fn raised(&self) -> u64 {
        self.raised
    }

    /// The violation for a node that was rejected although [`Self::admits`] its release.
    pub fn refused_wrongly(&self, node: u64, reason: String) -> LevelViolation {
        LevelViolation::RefusedWrongly { node, level: self.finalized, reason }
    }
}

#[cfg(test)]
mod tests {
    use node_core::ids::{ClusterId, NodeLabel, NodeUuid};
    use node_core::metadata::{Bootstrap, MetadataCommand, NodeSpec};
    use node_core::position::RaftPosition;
    use uuid::Uuid;

    use super::*;

    fn metadata(version: &str) -> MetadataState {
        let member = NodeSpec {
            uuid: NodeUuid(Uuid::from_u128(1)),
            label: NodeLabel(1),
            address: "node-1:9400".parse().expect("an address"),
            version: version.parse().expect("a version"),
        };
        let cluster_id = ClusterId(Uuid::from_u128(2));
        let bootstrap = Bootstrap { cluster_id, members: vec![member], coordinators: 1 };
        let mut metadata = MetadataState::default();
        let at = RaftPosition { term: 1, index: 0 };
        metadata.apply(at, &MetadataCommand::Bootstrap(bootstrap));
        metadata
    }

    #[test]
    fn a_release_that_supports_the_finalized_level_is_admitted() {
        let mut levels = LevelWatch::default();
        let first = Release::acting_as("0.1").expect("the first release");
        assert!(levels.admits(&first), "nothing is finalized");
        levels.observe(1, &metadata("0.1.0")).expect("it speaks level 1");
        assert!(levels.admits(&first) && levels.admits(&Release::default()));
        levels.observe(1, &metadata("0.2.0+levels.1-2")).expect("it speaks level 2");
        assert!(!levels.admits(&first) && levels.admits(&Release::default()));
        assert_eq!(levels.raised(), 1);
    }

    #[test]
    fn log_lines_about_levels_are_classified() {
        let beyond = "node-2 openraft: this needs feature level 2, and this build speaks 1: start";
        let reported = LevelViolation::of_line(beyond).expect("it was used too early");
        assert_eq!(reported.kind(), "used-too-early");
        let refused = "the cluster has finalized feature level 2, and 0.1.0 speaks 1: start";
        assert!(is_too_old_error(refused) && LevelViolation::of_line(refused).is_none());
        assert!(!is_too_old_error(beyond));
        let finalized = [None, Some(1), Some(2), Some(3)].map(|level| level.map(FeatureLevel));
        assert_eq!(
            finalized.map(|level| is_about_finalized_level(beyond, level)),
            [false, false, true, true]
        );
        assert!(!is_about_finalized_level("a disk has failed", Some(FeatureLevel(3))));
    }
}
