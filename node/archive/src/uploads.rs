//! A node's part of a round: marks the ends of the groups that it leads, and uploads their new
//! entries. All groups share the objects, so the requests don't grow with their number.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use node_backup::{BackupResult, Entry, ObjectWriter, encode_chunk, extend_base};
use node_core::blocks::RemoteSegment;
use node_core::groups::GroupCommand;
use node_core::ids::GroupId;
use node_core::metadata::MetadataCommand;
use node_core::partition::LogCommand;
use node_core::position::RaftPosition;
use node_core::stamp;
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1::{Chain, Chunk, GroupBackup, GroupMark, Suspect, UploadGroups};
use tokio::time::Instant;

use super::bases::Need;
use super::{StepResult, failed};
use crate::Backups;
use node_cluster::{Replica, ReplicaHost, ReplicaKind};
use node_partition::{Partition, PartitionView};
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

impl Backups {
    /// The linearizable ends of these groups, or of all for a round, as far as this node leads
    /// them. Also returns the segments that its replicas could not read.
    pub(super) async fn mark(&self, groups: &[u32]) -> (Vec<GroupMark>, Vec<Suspect>) {
        let replicas = match groups {
            [] => {
                self.bases.release(self.host.archive.folder());
                self.host.registry().all()
            }
            groups => {
                groups.iter().filter_map(|id| self.host.registry().replica(GroupId(*id))).collect()
            }
        };
        let mut suspects = Vec::new();
        suspects.extend((!groups.is_empty() && self.seeds.take_loss()).then(Suspect::default));
        for partition in replicas.iter().filter_map(|replica| replica.partition()) {
            let group = partition.group().0;
            let lost = &mut *partition.cleaner().lost_segments();
            let segments = match (groups.is_empty(), partition.leads()) {
                (true, true) => Vec::new(),
                (true, false) => lost.take(),
                (false, _) => lost.all().take(1).cloned().collect(),
            };
            suspects.extend(
                segments.iter().map(|segment| Suspect { group, segment: segment.encode() }),
            );
        }
        let marks = self.confirmed_ends(replicas).await.into_iter().map(|(replica, end)| {
            let mark = GroupMark { group: replica.raft().group().0, end, ..GroupMark::default() };
            let Some(partition) = replica.partition().filter(|_| !groups.is_empty()) else {
                return mark;
            };
            let view = partition.view();
            GroupMark {
                high_watermark: view.high_watermark,
                erasure_id: view.erasure_id(),
                is_local: view.is_local(),
                awaited: self.awaited_by_restore(partition, &view),
                ..mark
            }
        });
        (marks.collect(), suspects)
    }

    /// Returns the groups that it has extended.
    pub(super) async fn upload(
        self: &Arc<Self>,
        request: UploadGroups,
    ) -> StepResult<Vec<GroupBackup>> {
        let UploadGroups { sequence, started_ms, mut groups, sequence_before, .. } = request;
        let backup = self.host.archive.proven_by(sequence_before).await?;
        if backup.folder != self.host.archive.folder_named(&request.folder) {
            return Err(failed("it does not know of the new backup yet"));
        }
        for Suspect { group, segment } in request.suspects {
            if let Some(partition) =
                self.host.registry().partition(GroupId(group)).filter(|partition| partition.leads())
            {
                partition.cleaner().lost_segments().suspect(&RemoteSegment::decode(segment)?);
            }
        }
        let replicas =
            groups.iter().filter_map(|group| self.host.registry().replica(GroupId(group.group)));
        let ends = self.confirmed_ends(replicas.collect()).await;
        let writer = ObjectWriter::of_round(backup, sequence, started_ms, random_u64());
        let deadline = Instant::now() + limits::BACKUP_UPLOAD_WITHIN;
        let mut round = Round { sequence, started_ms, writer, deadline };
        let mut extended = Vec::new();
        groups.sort_by_key(|group| group.through_ms);
        for group in groups {
            let found =
                ends.binary_search_by_key(&group.group, |(replica, _)| replica.raft().group().0);
            let Ok((replica, end)) = found.map(|index| &ends[index]) else { continue };
            extended.push(self.extend_group(&mut round, group, replica, *end).await?);
        }
        self.finish_objects(&mut round.writer, sequence_before).await?;
        Ok(extended)
    }

    /// Fails if another store has taken an upload. That needs the proof BEFORE the reads.
    pub(super) async fn finish_objects(
        &self,
        writer: &mut ObjectWriter,
        sequence: u64,
    ) -> BackupResult<()> {
        writer.flush().await?;
        if !writer.is_empty() && !zoo::is(Bug::StoreBelieved) {
            self.host.archive.proven_by(sequence).await?;
            writer.confirm().await?;
        }
        Ok(())
    }

    /// Uploads entries from the start of `indexes` on. Fails only if the store does.
    pub(super) async fn upload_entries(
        &self,
        replica: &Replica,
        mut indexes: Range<u64>,
        writer: &mut ObjectWriter,
        deadline: Option<Instant>,
    ) -> BackupResult<Vec<Chunk>> {
        let flow = self.host.admission().flow(Work::Clean, "");
        let mut chunks = Vec::new();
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

    /// The linearizable ends of those replicas that lead, in ascending order of group.
    async fn confirmed_ends(&self, mut replicas: Vec<Arc<Replica>>) -> Vec<(Arc<Replica>, u64)> {
        replicas.retain(|replica| replica.raft().role() == Role::Leader);
        replicas.sort_by_key(|replica| replica.raft().group());
        let confirm = |replica: Arc<Replica>| async move {
            let deadline = Instant::now() + limits::BACKUP_MARK_WITHIN;
            self.host.linearizer.linearize(replica.raft(), deadline).await.ok()?;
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
        let id = replica.raft().group();
        let first = replica.raft().log().settled().start;
        group.failure = self.bases.failure(id).unwrap_or_default();
        if let Some(partition) = replica.partition() {
            self.note_partition(&mut group, partition, round.sequence);
        }
        // A new group is complete from its first entry on. Any other needs a base, which is no part
        // of a round: it may be large.
        let is_new =
            group.chain.is_none() && group.through_ms > 0 && !is_restored(&self.host, replica);
        let is_small = replica.partition().is_none_or(|partition| {
            partition.view().log_bytes() <= limits::BACKUP_BASE_AFTER_BYTES
        });
        let empty = (is_new && first == 0 && (is_small || round.sequence > 1)).then(Chain::default);
        let mut old = group.chain.clone().or(empty).filter(|chain| chain.end >= first);
        if let Some(Chain { chunks, own_end, .. }) = &mut old {
            chunks.retain(|chunk| chunk.shared_since_ms.is_none() || chunk.end > *own_end);
        }
        let base = self.bases.released(id, group.chain.as_ref()).map(|mut base| {
            if let Some(old) = &old {
                extend_base(&mut base, old);
            }
            base
        });
        let is_usable = base.as_ref().is_some_and(|base| (first..=end).contains(&base.end));
        if !is_usable {
            self.bases.discard(id);
        }
        let Some(mut chain) = base.filter(|_| is_usable).or(old.clone()) else {
            let need = Need { is_first: true, is_old: true, is_large: false };
            self.begin_base(replica, round.sequence, need);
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
            group.gap_cause = match group.chain.is_none() && is_restored(&self.host, replica) {
                true => "it was restored, and its first snapshot was not uploaded yet",
                false => {
                    "its entries were purged before their upload: a disk was low, or a snapshot \
                     has overtaken its leader"
                }
            }
            .to_owned();
        } else if reached >= end {
            group.through_ms = round.started_ms;
        }
        self.renew_base(replica, &group, &chain, round.sequence, round.started_ms);
        group.marked_end = group.marked_end.min(chain.end);
        Ok(GroupBackup { chain: Some(chain), ..group })
    }

    /// Adds to `group` the partition's sizes and the segments that the store has lost.
    fn note_partition(&self, group: &mut GroupBackup, partition: &Arc<Partition>, sequence: u64) {
        let view = partition.view();
        let term = partition.raft().summary().term;
        let remote = view.sealed.as_ref().filter(|sealed| sealed.remote.is_some());
        group.local_bytes = view.local_bytes();
        group.remote_bytes = remote.map_or(0, |sealed| sealed.bytes);
        group.is_copying = remote
            .is_some_and(|sealed| sealed.own_end(self.host.archive.folder()) < sealed.offsets.end);
        // Also with the tier, which may be turned off while no round can end.
        group.is_recalling = !view.is_local();
        group.erased_id = view.cleaned_erasure_id();
        group.failure =
            partition.cleaner().store_failure().unwrap_or(std::mem::take(&mut group.failure));
        let lost = &mut *partition.cleaner().lost_segments();
        if std::mem::replace(&mut lost.term, term) != term {
            group
                .lost
                .iter()
                .flat_map(|encoded| RemoteSegment::decode(encoded.clone()))
                .for_each(|segment| lost.suspect(&segment));
        }
        group.lost = lost.all().map(RemoteSegment::encode).collect();
        // The request for a base is repeated until the chain has one, because this round may fail.
        if std::mem::take(&mut lost.wants_base) {
            lost.base_number = Some((self.host.archive.folder(), sequence));
        }
        let number = lost.base_number.filter(|(folder, _)| *folder == self.host.archive.folder());
        group.damaged_number = group.damaged_number.max(number.map_or(0, |(_, number)| number));
    }

    /// What a restored partition must do before it may serve.
    fn awaited_by_restore(
        &self,
        partition: &Arc<Partition>,
        view: &PartitionView,
    ) -> Option<String> {
        let metadata = self.host.metadata();
        let policy = self.host.clean_policy(&metadata, partition)?;
        let is_tiered = policy.config.is_tiered() && self.host.archive.is_on();
        let what = match view.erased_keys().has_inherited() {
            _ if policy.recalls => "its records are being downloaded",
            true if !is_tiered => "erased records are being removed",
            _ => return None,
        };
        Some(
            partition
                .cleaner()
                .clean_failure()
                .map_or(what.to_owned(), |error| format!("{what}: {error}")),
        )
    }

    /// Reads entries from the start of `indexes`: at least one, and at most a chunk.
    pub(super) async fn read_entries(
        &self,
        replica: &Replica,
        indexes: Range<u64>,
    ) -> StepResult<Vec<Entry>> {
        let raft = replica.raft();
        let start = indexes.start;
        let read = raft.log().read_commands(WorkClass::Upkeep, indexes, limits::BACKUP_CHUNK_BYTES);
        let read = read.await?;
        if read.first().is_none_or(|first| first.index != start) {
            return Err(failed(format!("entry {start} is purged")));
        }
        // An entry without a time is no later than the next one.
        let now_ms = self.host.clock().now_ms();
        let mut next_ms = now_ms;
        let entries = read.into_iter().rev().map(|LogCommandBytes { index, term, bytes }| {
            let own_ms = time_of(&replica.local_replica().kind, &bytes).filter(|ms| *ms > 0);
            let applied_ms = || {
                self.host
                    .archive
                    .applied_ms(raft.group(), index)
                    .map_or(next_ms, |ms| ms.min(next_ms))
            };
            next_ms = own_ms.map_or_else(applied_ms, |ms| ms.min(now_ms));
            // Such an entry changes nothing, so it must not end a restore.
            let time_ms = if bytes.is_empty() { 0 } else { next_ms };
            Entry { position: RaftPosition { term, index }, time_ms, command: bytes }
        });
        let mut entries = Vec::from_iter(entries);
        entries.reverse();
        Ok(entries)
    }
}

/// The leader's timestamp in a command, if the command has one.
fn time_of(kind: &ReplicaKind, command: &Bytes) -> Option<u64> {
    let stamped = || stamp::split(command.clone()).0;
    match kind {
        ReplicaKind::Partition { .. } => LogCommand::time_of(command).map(|time| time.ms()),
        ReplicaKind::Coordinator => {
            stamped().or_else(|| Some(GroupCommand::decode(command.clone()).ok()?.time().ms()))
        }
        ReplicaKind::Metadata => {
            stamped().or_else(|| match MetadataCommand::decode(command.clone()).ok()? {
                MetadataCommand::CreateTopic(create)
                | MetadataCommand::CreateAssignedTopic(create, _) => {
                    (!zoo::is(Bug::TimeInMemory)).then(|| create.time.ms())
                }
                _ => None,
            })
        }
    }
}

/// Whether the replica's first entries are those of another topic.
pub(super) fn is_restored(host: &ReplicaHost, replica: &Replica) -> bool {
    let ReplicaKind::Partition { topic, number, .. } = &replica.local_replica().kind else {
        return false;
    };
    let metadata = host.metadata();
    let group = replica.raft().group();
    let record = metadata.topics().get(topic).filter(|record| record.partitions.contains(&group));
    let restored = record.and_then(|record| record.config.restored_from());
    restored.is_some_and(|(_, partitions)| *number < partitions)
}
