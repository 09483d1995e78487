//! Reads all that one replica stores: its rows, entries and blocks. Reading repairs entries and
//! blocks. At the end it compares the chain hash with the other replicas.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use quipu_proof::Frontier;
use quipu_proto::peer::v1 as pb;
use tokio::time::{Instant, sleep_until};

use crate::Lifecycle;
use node_cluster::Replica;
use node_partition::{BatchReadError, ChainCheck, Partition};
use node_runtime::admission::{Permit, Work};
use node_runtime::env::{WorkClass, run_blocking, run_in_place};
use node_runtime::limits;
use node_storage::{ScanLimit, Space, StorageError, keys, row, sealed};

/// What one step reads, during which an append may wait for a processor.
const STEP_BYTES: usize = limits::BLOCK_PLAIN_BYTES;

pub(super) struct ReplicaScrub<'a> {
    pub(super) lifecycle: &'a Lifecycle,
    pub(super) replica: &'a Replica,
    /// `None` in the background, where the rate is limited.
    pub(super) topic: &'a Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ScrubError {
    /// Only a new replica helps.
    #[error(transparent)]
    State(#[from] StorageError),
    #[error(transparent)]
    Entry(#[from] io::Error),
    #[error(transparent)]
    Records(#[from] BatchReadError),
    #[error("its records below offset {offset} differ from those of another replica")]
    Differs { offset: u64 },
}

impl ReplicaScrub<'_> {
    pub(super) async fn run(&self) -> Result<(), ScrubError> {
        self.check_rows().await?;
        let entries = self.check_entries().await;
        let Some(partition) = self.replica.partition() else { return entries };
        entries.and(self.check_blocks(partition).await)?;
        self.compare(partition).await
    }

    async fn check_rows(&self) -> Result<(), StorageError> {
        let mut ranges = keys::ranges_of_group(self.replica.raft().group());
        ranges.retain(|(space, _)| *space == Space::State);
        while !ranges.is_empty() {
            let step = self.begin_step().await;
            let engine = self.lifecycle.host.engine().clone();
            let check = move || {
                let mut bytes = 0;
                while let Some((space, mut range)) = ranges.pop_if(|_| bytes < STEP_BYTES) {
                    let rows = engine.scan(space, &range, ScanLimit::bytes(STEP_BYTES))?;
                    let Some((last, _)) = rows.last() else { continue };
                    range.start = keys::after(last);
                    ranges.push((space, range));
                    for (key, value) in rows {
                        bytes += key.len() + value.len();
                        sealed::open(&key, value).map_err(row::damaged)?;
                    }
                }
                Ok::<_, StorageError>((ranges, bytes))
            };
            let bytes;
            (ranges, bytes) = run_blocking(WorkClass::Upkeep, check).await?;
            self.end_step(step, bytes).await;
        }
        Ok(())
    }

    /// Goes on after an entry that can't be repaired, up to a limit: each takes seconds.
    async fn check_entries(&self) -> Result<(), ScrubError> {
        let log = self.replica.raft().log();
        let engine = &**self.lifecycle.host.engine();
        let begin = || self.replica.partition().map(|partition| ChainCheck::new(partition, engine));
        let mut chain = run_in_place(WorkClass::Upkeep, begin).await;
        let mut indexes = log.settled();
        let mut bytes_max = STEP_BYTES;
        let mut errors = Vec::new();
        while !indexes.is_empty() && !log.is_closed() && errors.len() < limits::SCRUB_FAILURES_MAX {
            let step = self.begin_step().await;
            let entries = log.scrub(indexes.clone(), bytes_max).await.unwrap_or_else(|error| {
                errors.extend((!log.is_purged(indexes.start)).then_some(error.into()));
                Vec::new()
            });
            for entry in &entries {
                let Some(chain) = &mut chain else { break };
                errors.extend(chain.check(entry).await.err().map(ScrubError::from));
            }
            // A read that meets damage returns one entry, so the next one should not reach as far.
            let bytes = entries.iter().map(|entry| entry.bytes.len()).sum::<usize>();
            bytes_max = (2 * bytes).clamp(STEP_BYTES / 64, STEP_BYTES);
            let last = entries.last().map_or(indexes.start, |last| last.index);
            indexes.start = log.settled().start.max(last + 1);
            self.end_step(step, bytes).await;
        }
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    async fn check_blocks(&self, partition: &Partition) -> Result<(), ScrubError> {
        let mut offsets = partition.view().block_offsets();
        let mut tree = Frontier::default();
        while !offsets.is_empty() {
            let step = self.begin_step().await;
            let generation = partition.view().generation();
            let (end, bytes) = match partition.scrub_block(offsets.start, &mut tree).await {
                // The other replicas may have replaced the block, or this one has dropped it.
                Err(_)
                    if partition.view().generation() != generation
                        || offsets.start < partition.view().block_offsets().start =>
                {
                    (offsets.start, 0)
                }
                checked => checked?,
            };
            offsets.start = end.max(partition.view().block_offsets().start);
            self.end_step(step, bytes).await;
        }
        Ok(())
    }

    async fn compare(&self, partition: &Partition) -> Result<(), ScrubError> {
        let view = partition.view();
        let lifecycle = self.lifecycle;
        let members = self.replica.raft().status().members;
        let others = members.values().filter(|node| {
            **node != lifecycle.host.me() && lifecycle.host.liveness().is_alive(**node)
        });
        let links = Vec::from_iter(others.filter_map(|other| lifecycle.host.peer(*other)));
        let offset = view.high_watermark;
        let request = pb::OffsetRequest {
            cluster_id: lifecycle.host.cluster_id().into(),
            group: partition.group().0,
            offset,
        };
        let calls = Vec::from_iter(links.iter().map(|link| link.read_chain_hash(request.clone())));
        let hashes = Vec::from_iter(join_all(calls).await.into_iter().flatten().flatten());
        let votes = |hash: &[u8]| hashes.iter().filter(|other| **other == hash).count();
        let Some(other) = hashes.iter().find(|hash| **hash != view.chain_hash.0[..]) else {
            return Ok(());
        };
        match members.len() / 2 {
            half if votes(other) > half => Err(row::damaged(ScrubError::Differs { offset }).into()),
            half if votes(&view.chain_hash.0) < half => Err(ScrubError::Differs { offset }),
            // The other replica's scrub finds itself in the minority.
            _ => Ok(()),
        }
    }

    async fn begin_step(&self) -> (Permit, Instant) {
        (
            self.lifecycle.host.admission().flow(Work::Scrub, "").admit(STEP_BYTES).await,
            Instant::now(),
        )
    }

    async fn end_step(&self, (permit, began): (Permit, Instant), bytes: usize) {
        drop(permit);
        self.lifecycle.host.metrics().repair.scrubbed_bytes.inc_by(bytes as u64);
        self.lifecycle.update_scrub(self.topic, |scrub| {
            scrub.bytes_done += bytes as u64;
            // The estimate has only the records.
            scrub.bytes_total = scrub.bytes_total.max(scrub.bytes_done);
        });
        if self.topic.is_none() {
            let rate = self.lifecycle.host.metadata().settings().scrub_bytes_per_second();
            sleep_until(began + Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
        }
    }
}
