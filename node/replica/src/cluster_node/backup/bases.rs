//! Uploads the snapshots with which chains begin, beside the rounds so that a large one delays no
//! round. The first round that is marked after a base is finished takes it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use node_backup::ObjectWriter;
use node_core::ids::GroupId;
use parking_lot::Mutex;
use quipu_proto::peer::v1::Chain;
use tokio::sync::Semaphore;

use super::uploads::is_restored;
use super::{StepResult, failed};
use crate::cluster_node::{ClusterNode, Replica};
use crate::partition::Partition;
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, random_u64, run_blocking};
use node_runtime::limits;

pub(super) struct Bases {
    by_group: Mutex<BTreeMap<GroupId, State>>,
    permits: Semaphore,
}

enum State {
    Uploading,
    Finished(Chain),
    /// It was finished BEFORE the marks of the current round.
    Released(Chain),
}

/// Why a group gets a base.
#[derive(Clone, Copy)]
pub(super) struct Need {
    /// It has no chain, or one with old objects. The base gets the entries after its snapshot too.
    pub is_old: bool,
    /// A later snapshot would shorten its chain by much.
    pub is_large: bool,
}

impl Default for Bases {
    fn default() -> Self {
        Self { by_group: Mutex::default(), permits: Semaphore::new(limits::BACKUP_BASES_AT_ONCE) }
    }
}

impl Bases {
    pub(super) fn release(&self) {
        for state in self.by_group.lock().values_mut() {
            if let State::Finished(chain) = state {
                *state = State::Released(std::mem::take(chain));
            }
        }
    }

    /// The group's base, if it is newer than that of `current`.
    pub(super) fn released(&self, group: GroupId, current: Option<&Chain>) -> Option<Chain> {
        let by_group = self.by_group.lock();
        let State::Released(base) = by_group.get(&group)? else { return None };
        let is_newer = |it: &Chain| base.number > it.number && base.generation >= it.generation;
        current.is_none_or(is_newer).then(|| base.clone())
    }

    pub(super) fn discard(&self, group: GroupId) {
        let by_group = &mut *self.by_group.lock();
        if matches!(by_group.get(&group), Some(State::Released(_))) {
            by_group.remove(&group);
        }
    }
}

impl ClusterNode {
    /// Begins a base if the chain's entries have grown large or old. What a base costs is thus in
    /// proportion to what was appended, or to a day.
    pub(super) fn renew_base(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        chain: &Chain,
        number: u64,
        now_ms: u64,
    ) {
        let shared = || {
            chain.chunks.iter().filter(|it| it.end > chain.own_end && it.shared_since_ms.is_some())
        };
        let shared_bytes: u64 = shared().map(|chunk| chunk.bytes).sum();
        let all_bytes =
            chain.page_bytes + chain.chunks.iter().map(|chunk| chunk.bytes).sum::<u64>();
        let window_ms = self.metadata().settings().backup_window_ms();
        let mut after_ms =
            limits::BACKUP_BASE_AFTER_MS.min(window_ms / limits::BACKUP_COLLECT_DIVISOR);
        if all_bytes - shared_bytes > limits::BACKUP_LARGE_BASE_BYTES {
            after_ms *= limits::BACKUP_LARGE_BASE_FACTOR;
        }
        let is_old = shared().any(|it| it.shared_since_ms <= now_ms.checked_sub(after_ms));
        let partition = replica.partition();
        let checkpoint_bytes = partition.map_or(u64::MAX, |it| it.config().checkpoint_list.bytes);
        let is_large = shared_bytes
            >= chain.page_bytes.max(limits::BACKUP_BASE_AFTER_BYTES.min(checkpoint_bytes))
            && partition.is_none_or(|partition| partition.base_start() > chain.start);
        if is_old || is_large {
            self.begin_base(replica, number, Need { is_old, is_large });
        }
    }

    /// Does nothing if the group has one under way.
    pub(super) fn begin_base(self: &Arc<Self>, replica: &Arc<Replica>, number: u64, need: Need) {
        let (node, group) = (self.clone(), replica.raft().group());
        let by_group = &mut *self.backup.bases.by_group.lock();
        if by_group.contains_key(&group) {
            return;
        }
        by_group.insert(group, State::Uploading);
        self.spawn(async move {
            let _permit = node.backup.bases.permits.acquire().await;
            let base = Box::pin(node.upload_base(group, number, need)).await;
            let by_group = &mut *node.backup.bases.by_group.lock();
            by_group
                .retain(|known, _| *known != group && node.registry.replica_id(*known).is_some());
            match base {
                Ok(base) => drop(by_group.insert(group, State::Finished(base))),
                Err(error) => tracing::debug!(%group, %error, "a base was not uploaded"),
            }
        });
    }

    async fn upload_base(&self, group: GroupId, number: u64, need: Need) -> StepResult<Chain> {
        self.archive.check_up()?;
        let replica =
            self.registry.replica(group).ok_or_else(|| failed("the replica is closed"))?;
        let mut writer =
            ObjectWriter::of_base(self.archive.backup().await?, group, number, random_u64());
        let mut chain = Chain { number, ..Chain::default() };
        let mut with_entries = need.is_old;
        if let Some(partition) = replica.partition() {
            // A backlog may never end, and a restore must not replay all that has come meanwhile.
            if self.is_sealing_backlog(partition).await {
                if !need.is_large {
                    return Err(failed("its old records are being uploaded"));
                }
                with_entries = false;
            }
            self.upload_pages(partition, &mut chain, &mut writer).await?;
            // The collector reads only bases, and must find the segments of the source there.
            let is_remote = partition.view().is_remote();
            if is_remote && !chain.is_remote && is_restored(self, &replica) {
                return Err(failed("no checkpoint has its segments yet"));
            }
        } else {
            let (metadata, table) = (self.metadata(), replica.groups().cloned());
            let encode = move || match table {
                Some(table) => {
                    let table = table.read();
                    (table.applied(), table.encode_snapshot())
                }
                None => (metadata.applied(), metadata.encode_snapshot()),
            };
            let (applied, snapshot) = run_blocking(WorkClass::Upkeep, encode).await;
            chain.start = applied.map_or(0, |applied| applied.index + 1);
            add_page(&mut chain, &mut writer, snapshot).await?;
        }
        writer.flush().await?;
        if with_entries {
            let end = *replica.raft().applied_end().borrow();
            chain.chunks =
                self.upload_entries(&replica, chain.start..end, &mut writer, None).await?;
            writer.flush().await?;
        }
        chain.end = chain.chunks.last().map_or(chain.start, |last| last.end);
        Ok(Chain { own_end: chain.end, ..chain })
    }

    async fn upload_pages(
        &self,
        partition: &Partition,
        chain: &mut Chain,
        writer: &mut ObjectWriter,
    ) -> StepResult<()> {
        // Passes to the store may follow each other without a pause, but their pages are few.
        let is_remote = partition.view().is_remote();
        let mut paused = if is_remote { None } else { Some(partition.pause_cleaner().await) };
        let Some(mut base) = partition.base(self.node_ctx.engine.clone()).await? else {
            return Ok(());
        };
        chain.start = base.start;
        chain.generation = base.sealed.as_ref().map_or(0, |sealed| sealed.generation);
        chain.is_remote = base.sealed.as_ref().is_some_and(|sealed| sealed.remote.is_some());
        add_page(chain, writer, base.snapshot.clone()).await?;
        let flow = self.shared.admission.flow(Work::Clean, "");
        loop {
            drop(paused.take_if(|_| !base.has_blocks_left()));
            let permit = flow.admit(limits::SCANNED_BYTES_AT_ONCE).await;
            let Some(page) = base.next_page().await? else { return Ok(()) };
            drop(permit);
            add_page(chain, writer, page).await?;
        }
    }
}

async fn add_page(chain: &mut Chain, writer: &mut ObjectWriter, page: Bytes) -> StepResult<()> {
    chain.page_bytes += page.len() as u64;
    let object = writer.add_page(page).await?;
    if chain.pages.last() != Some(&object) {
        chain.pages.push(object);
    }
    Ok(())
}
