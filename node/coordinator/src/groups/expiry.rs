//! Decides when a coordinator's leader proposes to expire unused groups, and warns when its table
//! is full. The rules of expiry are in `node_core::groups`.

use node_core::features::FeatureLevel;
use node_core::groups::{ExpireOffsets, GroupCommand, GroupOutcome, GroupTable};
use node_core::ids::{GroupId, GroupName};
use node_core::time::EntryTime;
use tokio::time::Instant;

use super::sessions::read;
use crate::Coordinators;
use node_cluster::Replica;
use node_raft::RaftGroupError;
use node_runtime::limits;

impl Coordinators {
    /// Makes a table track the usage of its groups as soon as the feature level allows it. Called
    /// BEFORE a command that may create a group, whose type would otherwise be unknown.
    pub(super) async fn track_usage(
        &self,
        replica: &Replica,
        deadline: Instant,
    ) -> Result<(), RaftGroupError> {
        let is_allowed = self.host.metadata().level() >= FeatureLevel::KAFKA_OFFSETS;
        if is_allowed && read(replica, GroupTable::tracks_usage) == Some(false) {
            let time = EntryTime::from_ms(self.host.clock().now_ms());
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
        let metadata = self.host.metadata();
        if metadata.level() < FeatureLevel::KAFKA_OFFSETS {
            return None;
        }
        let is_due = self.sessions.with(replica.local_replica().group, term, |term_state| {
            let is_due = term_state
                .expiry_checked
                .is_none_or(|at| at.elapsed() >= limits::OFFSETS_EXPIRY_INTERVAL);
            if is_due {
                term_state.expiry_checked = Some(Instant::now());
            }
            is_due
        });
        // A clock that is far ahead would expire every empty group at once.
        if !is_due || !self.host.liveness().clock_is_trusted() {
            return None;
        }
        let expire =
            ExpireOffsets { time, retention_ms: metadata.settings().offsets_retention_ms() };
        read(replica, |table| table.is_changed_by(&expire))?
            .then_some(GroupCommand::ExpireOffsets(expire))
    }

    /// Logs that a full table rejected a command, at most once in
    /// [`limits::TABLE_FULL_LOG_INTERVAL`]. Most Kafka responses have no field for the reason.
    pub(super) fn warn_if_full(
        &self,
        coordinator: GroupId,
        group: &GroupName,
        outcome: &GroupOutcome,
    ) {
        let GroupOutcome::TableFull { limit_bytes } = outcome else { return };
        let mut logged = self.sessions.full_logged.lock();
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
