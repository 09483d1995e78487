//! When a coordinator's leader proposes the expiry of unused groups, and what it logs about the
//! size of its table. The rules of expiry are in `node_core::groups`.

use std::sync::PoisonError;

use node_core::features::FeatureLevel;
use node_core::groups::{ExpireOffsets, GroupCommand, GroupOutcome, GroupTable};
use node_core::ids::{GroupId, GroupName};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::sessions::read;
use crate::member::{Member, Replica};
use node_raft::RaftGroupError;
use node_runtime::limits;

impl Member {
    /// Makes a table track the usage of its groups as soon as the feature level allows it. Called
    /// BEFORE a command that may create a group, whose type would otherwise be unknown.
    pub(super) async fn track_usage(
        &self,
        replica: &Replica,
        deadline: Instant,
    ) -> Result<(), RaftGroupError> {
        let is_allowed = self.metadata().level() >= FeatureLevel::KAFKA_OFFSETS;
        if is_allowed && read(replica, GroupTable::tracks_usage) == Some(false) {
            let time = EntryTime::from_ms(self.node_ctx.clock.now_ms());
            let command = GroupCommand::ExpireOffsets(ExpireOffsets { time, retention_ms: None });
            replica.raft().execute(command.encode(), deadline).await?;
        }
        Ok(())
    }

    /// The command that expires offsets, if it would change anything. The table is scanned once in
    /// [`limits::OFFSETS_EXPIRY_INTERVAL`].
    pub(super) fn due_expiry(
        &self,
        replica: &Replica,
        term: u64,
        time: EntryTime,
    ) -> Option<GroupCommand> {
        let metadata = self.metadata();
        if metadata.level() < FeatureLevel::KAFKA_OFFSETS {
            return None;
        }
        let is_due = self.sessions.with(replica.local_replica().group, term, |reign| {
            let is_due = reign
                .expiry_checked
                .is_none_or(|at| at.elapsed() >= limits::OFFSETS_EXPIRY_INTERVAL);
            if is_due {
                reign.expiry_checked = Some(Instant::now());
            }
            is_due
        });
        // A clock that is far ahead would expire every empty group at once.
        if !is_due || !self.liveness.clock_is_trusted() {
            return None;
        }
        let expire =
            ExpireOffsets { time, retention_ms: metadata.settings().offsets_retention_ms() };
        read(replica, |table| table.is_changed_by(&expire))?
            .then_some(GroupCommand::ExpireOffsets(expire))
    }

    /// Warns of a refusal by a full table, at most once in [`limits::TABLE_FULL_LOG_INTERVAL`].
    /// Most of Kafka's answers have no room for the reason.
    pub(super) fn warn_if_full(
        &self,
        coordinator: GroupId,
        group: &GroupName,
        outcome: &GroupOutcome,
    ) {
        let GroupOutcome::TableFull { limit_bytes } = outcome else { return };
        let mut logged = self.sessions.full_logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.is_none_or(|at| at.elapsed() >= limits::TABLE_FULL_LOG_INTERVAL) {
            *logged = Some(Instant::now());
            tracing::warn!(
                %coordinator, %group, limit_bytes,
                "the table of consumer groups is full; delete unused groups, or set \
                 offsets.retention.minutes"
            );
        }
    }
}
