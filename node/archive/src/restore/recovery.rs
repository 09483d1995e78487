//! Lets the topics of a recovered survivor serve, once it knows where their partitions end.

use bytes::Bytes;
use node_backup::{Backup, cluster_of};
use node_core::groups::{CommitOffsets, GroupCommand, GroupTable, OffsetCommit};
use node_core::ids::GroupId;
use node_core::metadata::{Erase, MetadataCommand, MetadataState, RestoreCommand};
use node_core::partition::KeyDigest;
use node_core::time::EntryTime;
use tokio::time::{Instant, timeout};

use super::finish::Ends;
use crate::Restorer;
use crate::{StepResult, failed};
use node_runtime::limits;

impl Restorer<'_> {
    pub(super) async fn finish_recovery(self) -> StepResult<()> {
        let metadata = self.backups.linearizable_metadata().await?;
        let topics = metadata.hidden_topics();
        let survey = self.survey(metadata.hidden_topics().values()).await;
        let mut groups = topics.values().flat_map(|topic| &topic.partitions);
        // A replica that can't be opened must not keep all other topics from serving.
        let is_known = |group: &GroupId| {
            survey.marks.contains_key(&group.0) || self.host.registry().has_failed(*group)
        };
        if !groups.all(is_known) {
            return Err(failed("a partition has no leader yet"));
        }
        let ends = survey.ends(topics.iter());
        let mut open = ends.clone();
        open.retain(|name, _| {
            topics[name].partitions.iter().all(|group| survey.marks.contains_key(&group.0))
        });
        for coordinator in
            (GroupId::COORDINATOR_FIRST.0..).take(metadata.coordinator_count() as usize)
        {
            let deadline = Instant::now() + limits::CALL_WITHIN;
            let ahead =
                self.backups.coordinators.read_groups(GroupId(coordinator), deadline, |table| {
                    beyond(table, &metadata, &open)
                });
            self.commit_all(ahead.await.map_err(failed)?, &ends, GroupCommand::Restore).await?;
        }
        let repeated = timeout(limits::STORE_PROBE_WITHIN, self.repeat_erasures(&metadata)).await;
        if let Err(error) = repeated.map_err(failed).and_then(|repeated| repeated) {
            tracing::warn!(%error, "the erasures that this node has missed are not repeated");
        }
        let finish = RestoreCommand::Finish {
            plan: String::new(),
            summary: Bytes::new(),
            ends: ends.into_values().collect(),
            swept: Vec::new(),
            predecessors: Vec::new(),
            time_ms: self.host.clock().now_ms(),
            erasure_id_last: self.backups.linearizable_metadata().await?.erasure_id_last(),
        };
        self.backups.propose_expecting(MetadataCommand::Restore(finish.into())).await
    }

    /// Begins the erasures that the lost cluster's backup has, and the survivor has missed.
    async fn repeat_erasures(self, metadata: &MetadataState) -> StepResult<()> {
        for folder in metadata.backup().predecessors() {
            let backup = Backup::new(self.host.archive.store_of(folder).await?, folder);
            let latest = backup.latest().await?.unwrap_or_default();
            let is_lost = self
                .host
                .cluster_id()
                .is_recovered_from(cluster_of(&latest, folder), self.host.me());
            for key in latest.erasures.into_iter().filter(|_| is_lost) {
                let mut topics = metadata.hidden_topics().iter();
                let found = topics.find(|(_, topic)| key.topic_id == topic.salt().0.as_bytes()[..]);
                let Some(((name, topic), digest)) = found.zip(key.digest.first_chunk()) else {
                    continue;
                };
                if key.id > metadata.erasure_id_last() {
                    let erase = Erase {
                        topic: name.clone(),
                        topic_id: topic.id,
                        partitions: key.partitions.min(super::count(topic.partitions.len())),
                        key: KeyDigest(*digest),
                        requested_ms: self.host.clock().now_ms(),
                        within_ms: 0,
                    };
                    self.backups.propose_expecting(MetadataCommand::Erase(erase)).await?;
                }
            }
        }
        Ok(())
    }
}

/// A commit for each offset that is beyond the end of its partition.
fn beyond(table: &GroupTable, metadata: &MetadataState, ends: &Ends) -> Vec<CommitOffsets> {
    let mut commits = Vec::new();
    for group in table.group_names() {
        for ((topic, partition), at) in table.offsets(group).into_iter().flatten() {
            // The offsets of a deleted topic would be bound to its successor.
            let ends = ends.get(topic).filter(|_| !table.has_other_incarnation(metadata, topic));
            let end = ends.and_then(|ends| ends.get(*partition as usize));
            commits.extend(end.filter(|end| at.offset > **end).map(|end| CommitOffsets {
                group: group.clone(),
                offsets: vec![OffsetCommit {
                    topic: topic.clone(),
                    partition: *partition,
                    offset: *end,
                    metadata: at.metadata.clone(),
                    kafka: Default::default(),
                }],
                committer: None,
                reset: true,
                time: EntryTime::default(),
            }));
        }
    }
    commits
}
