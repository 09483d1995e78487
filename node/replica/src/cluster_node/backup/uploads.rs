//! A node's part of a round: marks the ends of the groups that it leads, and uploads their new
//! entries. All groups share the objects, so the requests don't grow with their number.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use node_backup::{Entry, ObjectWriter, encode_chunk, extend};
use node_core::groups::GroupCommand;
use node_core::ids::GroupId;
use node_core::partition::LogCommand;
use node_core::position::RaftPosition;
use quipu_proto::peer::v1::{Chain, Chunk, GroupBackup, GroupMark, UploadGroups};
use tokio::time::Instant;

use super::bases::Need;
use super::{StepError, StepResult, failed};
use crate::cluster_node::{ClusterNode, Replica, ReplicaKind};
use node_raft::{LogCommandBytes, Role};
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, random_u64, run_blocking};
use node_runtime::limits;

/// One node's uploads of a round.
struct Round {
    sequence: u64,
    started_ms: u64,
    writer: ObjectWriter,
    deadline: Instant,
}

impl ClusterNode {
    /// The linearizable ends of these groups, or of all, as far as this node leads them.
    pub(super) async fn mark(&self, groups: &[u32]) -> Vec<GroupMark> {
        let replicas = match groups {
            [] => {
                self.backup.bases.release();
                self.registry.all()
            }
            groups => groups.iter().filter_map(|it| self.registry.replica(GroupId(*it))).collect(),
        };
        let marks = self.confirmed_ends(replicas).await.into_iter().map(|(replica, end)| {
            let high_watermark = replica.partition().map_or(0, |it| it.view().high_watermark);
            GroupMark { group: replica.raft().group().0, end, high_watermark }
        });
        marks.collect()
    }

    /// Returns the groups that it has extended.
    pub(super) async fn upload(
        self: &Arc<Self>,
        UploadGroups { sequence, started_ms, mut groups }: UploadGroups,
    ) -> StepResult<Vec<GroupBackup>> {
        let replicas = groups.iter().filter_map(|it| self.registry.replica(GroupId(it.group)));
        let ends = self.confirmed_ends(replicas.collect()).await;
        let writer = ObjectWriter::of_round(
            self.archive.backup().await?,
            sequence,
            started_ms,
            random_u64(),
        );
        let deadline = Instant::now() + limits::BACKUP_UPLOAD_WITHIN;
        let (mut round, mut extended) =
            (Round { sequence, started_ms, writer, deadline }, Vec::new());
        groups.sort_by_key(|group| group.through_ms);
        for group in groups {
            let found = ends.binary_search_by_key(&group.group, |(it, _)| it.raft().group().0);
            let Ok((replica, end)) = found.map(|index| &ends[index]) else { continue };
            extended.push(self.extend_group(&mut round, group, replica, *end).await?);
        }
        round.writer.flush().await?;
        Ok(extended)
    }

    /// Uploads entries from the start of `indexes` on. Fails only if the store does.
    pub(super) async fn upload_entries(
        &self,
        replica: &Replica,
        mut indexes: Range<u64>,
        writer: &mut ObjectWriter,
        deadline: Option<Instant>,
    ) -> StepResult<Vec<Chunk>> {
        let (flow, mut chunks) = (self.shared.admission.flow(Work::Clean, ""), Vec::new());
        while !indexes.is_empty() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            let permit = flow.admit(limits::BLOCK_PLAIN_BYTES).await;
            let entries = match self.read_entries(replica, indexes.clone()).await {
                Ok(entries) => entries,
                Err(error) => {
                    let group = replica.raft().group();
                    tracing::warn!(%group, %error, "entries are not backed up");
                    break;
                }
            };
            let encoded = run_blocking(WorkClass::Upkeep, move || encode_chunk(&entries)).await;
            drop(permit);
            indexes.start = encoded.0.end;
            chunks.push(writer.add_chunk(encoded).await?);
        }
        Ok(chunks)
    }

    /// Ascending by group.
    async fn confirmed_ends(&self, mut replicas: Vec<Arc<Replica>>) -> Vec<(Arc<Replica>, u64)> {
        replicas.retain(|replica| replica.raft().role() == Role::Leader);
        replicas.sort_by_key(|replica| replica.raft().group());
        let confirm = |replica: Arc<Replica>| async move {
            let deadline = Instant::now() + limits::BACKUP_MARK_WITHIN;
            self.linearizer.linearize(replica.raft(), deadline).await.ok()?;
            let end = *replica.raft().applied_end().borrow();
            Some((replica, end))
        };
        let confirmed = stream::iter(Vec::from_iter(replicas.into_iter().map(confirm)));
        let confirmed: Vec<_> = confirmed.buffered(limits::BACKUP_MARKS_AT_ONCE).collect().await;
        confirmed.into_iter().flatten().collect()
    }

    async fn extend_group(
        self: &Arc<Self>,
        round: &mut Round,
        mut group: GroupBackup,
        replica: &Arc<Replica>,
        end: u64,
    ) -> StepResult<GroupBackup> {
        let (id, log_start) = (replica.raft().group(), replica.raft().log().settled().start);
        let first = self.archive.journal_start(id).map_or(log_start, |start| start.min(log_start));
        self.note_sizes(&mut group, replica);
        // A new group is complete from its first entry on. Any other needs a base, which is no part
        // of a round: it may be large.
        let is_new = group.chain.is_none() && group.through_ms > 0 && !is_restored(self, replica);
        let is_small = replica
            .partition()
            .is_none_or(|it| it.view().log_bytes() <= limits::BACKUP_BASE_AFTER_BYTES);
        let empty = (is_new && first == 0 && (is_small || round.sequence > 1)).then(Chain::default);
        let mut old = group.chain.clone().or(empty).filter(|chain| chain.end >= first);
        if let Some(Chain { chunks, own_end, .. }) = &mut old {
            chunks.retain(|chunk| chunk.shared_since_ms.is_none() || chunk.end > *own_end);
        }
        let base = self.backup.bases.released(id, group.chain.as_ref()).map(|mut base| {
            extend(&mut base, old.as_ref().map_or(&[], |old| &old.chunks));
            base
        });
        let is_usable = base.as_ref().is_some_and(|base| (first..=end).contains(&base.end));
        if !is_usable {
            self.backup.bases.discard(id);
        }
        let Some(mut chain) = base.filter(|_| is_usable).or(old.clone()) else {
            self.begin_base(replica, round.sequence, Need { is_old: true, is_large: false });
            return Ok(group);
        };
        let start = old.as_ref().map_or(chain.end, |old| old.end.min(chain.end));
        let chunks = self
            .upload_entries(replica, start..end, &mut round.writer, Some(round.deadline))
            .await?;
        let reached = chunks.last().map_or(start, |last| last.end);
        if reached < end && is_usable {
            // A base may lack entries that its blocks need. The next round takes it.
            let Some(old) = old.clone() else { return Ok(group) };
            chain = old;
        }
        chain.end = chain.end.max(reached);
        chain.chunks.extend(chunks);
        // After a gap, only moments after this round can be restored.
        if old.is_none() {
            group.gap_ms = round.started_ms;
        } else if reached >= end {
            group.through_ms = round.started_ms;
        }
        self.renew_base(replica, &chain, round.sequence, round.started_ms);
        group.marked_end = group.marked_end.min(chain.end);
        Ok(GroupBackup { chain: Some(chain), ..group })
    }

    fn note_sizes(&self, group: &mut GroupBackup, replica: &Replica) {
        let Some(view) = replica.partition().map(|partition| partition.view()) else { return };
        let remote = view.sealed.as_ref().filter(|sealed| sealed.remote.is_some());
        group.local_bytes = view.local_bytes();
        group.remote_bytes = remote.map_or(0, |sealed| sealed.bytes);
        group.is_copying = remote.is_some_and(|it| it.own_end(self.cluster_id) < it.offsets.end);
    }

    /// At least the first of the entries, and at most a chunk.
    async fn read_entries(&self, replica: &Replica, indexes: Range<u64>) -> StepResult<Vec<Entry>> {
        let (raft, now_ms) = (replica.raft(), self.clock().now_ms());
        let mut entries = self.archive.journaled(raft.group(), indexes.clone());
        if entries.is_empty() {
            let journal_start =
                self.archive.journal_start(raft.group()).filter(|it| *it > indexes.start);
            let indexes =
                indexes.start..journal_start.map_or(indexes.end, |it| it.min(indexes.end));
            let read =
                raft.log().read_commands(WorkClass::Upkeep, indexes, limits::BACKUP_CHUNK_BYTES);
            entries.extend(read.await?.into_iter().map(
                |LogCommandBytes { index, term, bytes }| Entry {
                    position: RaftPosition { term, index },
                    time_ms: now_ms,
                    command: bytes,
                },
            ));
        }
        if entries.first().is_none_or(|first| first.position.index != indexes.start) {
            return Err::<_, StepError>(failed(format!("entry {} is purged", indexes.start)));
        }
        // An entry without a time is no later than the next one.
        let mut next_ms = now_ms;
        for entry in entries.iter_mut().rev() {
            let time = match replica.local_replica().kind {
                ReplicaKind::Partition { .. } => LogCommand::time_of(&entry.command),
                ReplicaKind::Coordinator => {
                    GroupCommand::decode(entry.command.clone()).ok().map(|it| it.time())
                }
                ReplicaKind::Metadata => None,
            };
            let own_ms = time.map(|time| time.ms().min(now_ms)).filter(|ms| *ms > 0);
            next_ms = own_ms.unwrap_or(entry.time_ms.min(next_ms));
            // Such an entry changes nothing, so it must not end a restore.
            entry.time_ms = if entry.command.is_empty() { 0 } else { next_ms };
        }
        Ok(entries)
    }
}

/// Whether the replica's first entries are those of another topic.
pub(super) fn is_restored(node: &ClusterNode, replica: &Replica) -> bool {
    let ReplicaKind::Partition { topic, number, .. } = &replica.local_replica().kind else {
        return false;
    };
    let metadata = node.metadata();
    let restored = metadata.topics().get(topic).and_then(|it| it.config.restored_from());
    restored.is_some_and(|(_, partitions)| *number < partitions)
}
