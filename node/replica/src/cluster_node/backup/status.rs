//! What a round tells all nodes, and what each of them reports of the backup.

use std::collections::BTreeMap;
use std::time::Duration;

use node_backup::through_ms;
use node_core::cluster_report::group_name;
use node_core::ids::GroupId;
use quipu_proto::peer::v1::{BackupProgress, GroupBackup, Manifest};
use quipu_proto::v1::{BackupStatus, TopicStorage};

use crate::cluster_node::ClusterNode;
use node_runtime::limits;

impl ClusterNode {
    /// As of the last round that this node has heard of.
    pub fn backup_status(&self) -> BackupStatus {
        let known = self.archive.progress.borrow().status.clone();
        let unknown = || BackupStatus {
            problems: Vec::from_iter(
                self.archive.is_on().then(|| "no round has ended yet".to_owned()),
            ),
            ..BackupStatus::default()
        };
        let mut status = known.unwrap_or_else(unknown);
        let metadata = self.metadata();
        metadata.settings().object_store().unwrap_or_default().clone_into(&mut status.store);
        (status.cluster_id, status.now_ms) = (self.cluster_id.0.to_string(), self.clock().now_ms());
        status
    }

    /// The backup's age and the reasons for it, if that is more than its rounds explain. Only the
    /// metadata's leader says so.
    pub fn backup_overdue(&self) -> Option<(Duration, Vec<String>)> {
        let BackupStatus { through_ms, now_ms, problems, .. } = self.backup_status();
        let interval_ms = self.metadata().settings().backup_interval_ms();
        let age_ms = now_ms.saturating_sub(through_ms?);
        let is_overdue =
            age_ms > interval_ms.saturating_mul(2).saturating_add(limits::BACKUP_IDLE_MS);
        (is_overdue && self.leads_metadata()).then(|| (Duration::from_millis(age_ms), problems))
    }

    /// Whether the cluster has an object store, but no complete backup in it.
    pub fn awaits_first_backup(&self) -> bool {
        self.leads_metadata() && self.archive.is_on() && self.backup_status().through_ms.is_none()
    }

    /// Why this node's last request to the object store has failed, if that was recent.
    pub fn store_failure(&self) -> Option<String> {
        let recent = Duration::from_millis(2 * limits::BACKUP_IDLE_MS);
        let (age, error) = self.archive.failure().filter(|(age, _)| *age < recent)?;
        // An idle node sends no request that could clear it.
        let BackupStatus { through_ms, now_ms, .. } = self.backup_status();
        let backup_age = through_ms.map(|ms| Duration::from_millis(now_ms.saturating_sub(ms)));
        backup_age.is_none_or(|backup_age| backup_age >= age).then(|| error.to_string())
    }

    /// The remote segment that a read has recently found missing or damaged.
    pub fn store_damage(&self) -> Option<String> {
        self.archive.damage().map(|error| error.to_string())
    }

    pub(super) fn set_backup_age(&self) {
        let through_ms =
            self.archive.progress.borrow().status.as_ref().and_then(|it| it.through_ms);
        let age_ms = through_ms.map_or(0, |ms| self.clock().now_ms().saturating_sub(ms));
        self.metrics()
            .object_store
            .backup_age
            .set((age_ms / 1_000).try_into().unwrap_or(usize::MAX));
    }

    /// Without a manifest, it keeps what the last leader has said.
    pub(super) fn progress_of(
        &self,
        latest: Option<&Manifest>,
        problems: Vec<String>,
    ) -> BackupProgress {
        let known = BackupProgress::clone(&self.archive.progress.borrow());
        let known_ms = known.status.as_ref().and_then(|status| status.through_ms);
        let Some(latest) = latest.filter(|latest| through_ms(latest) >= known_ms) else {
            let status = Some(BackupStatus { problems, ..known.status.unwrap_or_default() });
            return BackupProgress { status, ..known };
        };
        let (metadata, mut topics) = (self.metadata(), BTreeMap::<_, TopicStorage>::new());
        for group in latest.groups.iter().filter(|group| !group.topic.is_empty()) {
            let topic = topics.entry(group.topic.as_str()).or_default();
            topic.local_bytes += group.local_bytes;
            topic.remote_bytes += group.remote_bytes;
            topic.copying_partitions += u32::from(group.is_copying);
        }
        let topics = metadata.topics().iter().filter_map(|(name, record)| {
            let (topic, is_tiered) = (name.to_string(), record.config.is_tiered());
            Some(TopicStorage { topic, is_tiered, ..topics.remove(name.as_str())? })
        });
        let since_ms = Some(latest.since_ms).filter(|ms| *ms > 0);
        let status = BackupStatus {
            since_ms,
            through_ms: since_ms.and(through_ms(latest)),
            problems,
            topics: topics.collect(),
            deleted: latest.deleted.clone(),
            ..BackupStatus::default()
        };
        let ends = latest.groups.iter().filter_map(|it| Some((it.group, it.chain.as_ref()?.end)));
        BackupProgress { ends: ends.collect(), status: Some(status) }
    }

    /// One sentence on the groups that a round has left behind.
    pub(super) fn describe_behind<'a>(
        &self,
        mut groups: impl Iterator<Item = &'a GroupBackup>,
    ) -> Option<String> {
        let metadata = self.metadata();
        let named = groups.by_ref().take(limits::REPORTED_PARTITIONS_MAX).map(|it| {
            let name = group_name(&metadata, GroupId(it.group));
            let has_leader = self.live_leader_of(GroupId(it.group)).is_some();
            if has_leader { name } else { format!("{name} (no leader)") }
        });
        let mut named = Vec::from_iter(named);
        named.extend(
            Some(groups.count()).filter(|more| *more > 0).map(|more| format!("{more} more")),
        );
        (!named.is_empty()).then(|| format!("not uploaded yet: {}", named.join(", ")))
    }
}
