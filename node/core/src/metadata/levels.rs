//! Checks commands against the finalized feature level, and raises that level.

use super::{MetadataCommand, MetadataOutcome, MetadataState};
use crate::features::FeatureLevel;
use crate::ids::NodeUuid;

impl MetadataState {
    /// Checks that every member supports a command. Called before proposing, so that no member
    /// receives an entry that it can't decode, and again in apply.
    ///
    /// # Errors
    ///
    /// The outcome with which apply would reject the command.
    pub fn admits(&self, command: &MetadataCommand) -> Result<(), MetadataOutcome> {
        if let MetadataCommand::FinalizeLevel { level } = command {
            return match self.members_without(*level).next() {
                Some(node) => Err(MetadataOutcome::LevelRefused { node }),
                None => Ok(()),
            };
        }
        let needed = command.known_since();
        // A survivor is the only member, and raises the level as it recovers.
        let is_known = needed <= self.level || matches!(command, MetadataCommand::Recover(_));
        if is_known { Ok(()) } else { Err(MetadataOutcome::LevelTooLow { needed }) }
    }

    /// The members that don't support `level`, by the version they registered at their last start.
    pub fn members_without(&self, level: FeatureLevel) -> impl Iterator<Item = NodeUuid> {
        let without =
            self.members().filter(move |(_, node)| !node.version.levels().contains(level));
        without.map(|(uuid, _)| uuid)
    }
}

pub(super) fn finalize_level(metadata: &mut MetadataState, level: FeatureLevel) -> MetadataOutcome {
    // A level never decreases, because its formats may already be stored everywhere.
    metadata.level = metadata.level.max(level);
    MetadataOutcome::LevelFinalized { level: metadata.level }
}
