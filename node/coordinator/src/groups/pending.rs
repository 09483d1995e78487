//! Stages group offsets in a transaction, and lets reads wait until such offsets are settled.

use std::collections::BTreeSet;
use std::sync::Arc;

use node_core::groups::{GroupCommand, GroupOutcome, GroupTable, PendingCommit, StageOffsets};
use node_core::ids::{GroupId, GroupName, TopicName};
use node_core::zoo::{self, Bug};
use tokio::time::{Instant, timeout};

use super::CoordinatorError;
use super::kafka::committer;
use super::sessions::read;
use crate::Coordinators;
use node_runtime::limits;

impl Coordinators {
    /// A Kafka request names its member as a classic one, whatever the group's protocol is.
    pub async fn stage_offsets(
        &self,
        mut stage: StageOffsets,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let group = stage.commit.group.clone();
        if let Some(classic) = &stage.classic {
            let (replica, _) = self.confirmed_leader(&group, false, deadline).await?;
            let epoch = i32::try_from(classic.generation.0).unwrap_or(0);
            stage.commit.committer =
                read(&replica, |table| committer(table, &group, &classic.member, epoch)).flatten();
            stage.classic.take_if(|_| stage.commit.committer.is_some());
        }
        self.execute_on(&group, GroupCommand::Stage(stage), deadline).await
    }

    /// Reads linearizably, after waiting for the transactions that have wanted offsets pending:
    /// briefly and only for decided ones, unless it `awaits_undecided`. Also returns the partitions
    /// that are still pending.
    pub async fn read_stable_offsets<R>(
        self: &Arc<Self>,
        (coordinator, group): (GroupId, &GroupName),
        is_wanted: impl Fn(&(TopicName, u32)) -> bool,
        (awaits_undecided, deadline): (bool, Instant),
        inspect: impl FnOnce(&GroupTable) -> R,
    ) -> Result<(R, BTreeSet<(TopicName, u32)>), CoordinatorError> {
        let not_here = || CoordinatorError::NotHere { coordinator };
        let replica = self.host.registry().replica(coordinator).ok_or_else(not_here)?;
        let table = replica.groups().ok_or_else(not_here)?;
        self.host.linearizer.linearize(replica.raft(), deadline).await?;
        let of_group = |pending: &&PendingCommit| {
            pending.group == *group && !zoo::is(Bug::PendingOffsetServed)
        };
        // Later transactions are not awaited, or a busy group's offsets could never be read.
        let awaited = BTreeSet::from_iter(
            table.read().pending_commits().iter().filter(of_group).map(|it| it.transaction.clone()),
        );
        let unstable = |table: &GroupTable| {
            let pending = table.pending_commits().iter().filter(of_group);
            let pending = pending.filter(|pending| awaited.contains(&pending.transaction));
            let partitions = pending.flat_map(|pending| pending.offsets.keys());
            BTreeSet::from_iter(partitions.filter(|partition| is_wanted(partition)).cloned())
        };
        let mut applied = replica.raft().applied_end().clone();
        let settled = async {
            for transaction in &awaited {
                let is_pending = || {
                    let table = table.read();
                    let all = table.pending_commits().iter().filter(of_group);
                    let own = all.filter(|pending| pending.transaction == *transaction);
                    own.flat_map(|pending| pending.offsets.keys()).any(&is_wanted)
                };
                let ended = async { while is_pending() && applied.changed().await.is_ok() {} };
                let is_undecided = self.is_undecided(transaction, coordinator, deadline);
                tokio::select! {
                    biased;
                    () = ended => {}
                    true = is_undecided, if !awaits_undecided => {}
                }
            }
        };
        let wait = if awaits_undecided { limits::CALL_WITHIN } else { limits::MARKER_WAIT };
        let _may_be_unstable = timeout(wait, settled).await;
        let table = table.read();
        Ok((inspect(&table), unstable(&table)))
    }
}
