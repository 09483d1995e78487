//! Drives a replica's real log store and state machine without Raft, in the order that openraft
//! would, so that a test can cut the power between any two writes.
//!
//! No node uses it; see `node/replica/src/harness.rs`. It imitates openraft's startup and
//! forwards every other call.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream;
use node_core::ids::GroupId;
use node_core::position::RaftPosition;
use openraft::EntryPayload;
use openraft::storage::{
    IOFlushed, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::type_config::TypeConfigExt;

use super::log_store::{EntrySource, GroupLog, LogParts, LogStore};
use super::machine::Machine;
use super::state_machine::StateMachine;
use super::types::{Command, Entry, LogId, SnapshotMeta, Types, Vote, log_id, term_of};
use node_runtime::metrics::Metrics;
use node_storage::entry::StoredEntry;
use node_storage::log_writer::LogWriter;
use node_storage::{Engine, WriteBatch};

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HarnessEntry {
    pub at: RaftPosition,
    /// The encoded command; empty for a blank entry.
    pub command: Bytes,
}

/// The log store and state machine of one replica.
pub struct ReplicaHarness {
    log: Arc<GroupLog>,
    store: LogStore,
    machine: Machine,
}

/// An append whose sync may still be pending.
pub struct Appended(BoxFuture<'static, bool>);

impl Appended {
    /// Waits for the sync, and returns whether it succeeded.
    pub async fn is_durable(self) -> bool {
        self.0.await
    }
}

/// An [`EntrySource`] without other replicas, so every repair fails.
pub(super) struct NoReplicas;

impl EntrySource for NoReplicas {
    fn fetch(&self, _: GroupId, _: u64, _: Option<u64>) -> BoxFuture<'static, Option<StoredEntry>> {
        Box::pin(std::future::ready(None))
    }
}

impl ReplicaHarness {
    pub async fn open_log(
        engine: Arc<dyn Engine>,
        writer: LogWriter,
        group: GroupId,
        keeps_committed: bool,
    ) -> io::Result<Arc<GroupLog>> {
        let repair = Arc::new(NoReplicas);
        let metrics = Arc::new(Metrics::new());
        let parts = LogParts { group, engine, writer, repair, keeps_committed, metrics };
        GroupLog::open(parts).await
    }

    /// Repeats openraft's startup sequence. `state` must have been opened AFTER `log`.
    pub async fn start(log: Arc<GroupLog>, state: Box<dyn StateMachine>) -> io::Result<Self> {
        let (machine, _) = Machine::new(state, log.clone(), Box::new(|_| {}));
        let mut harness = Self { store: LogStore(log.clone()), log, machine };
        let (applied, _) = harness.machine.applied_state().await?;
        if let Some(applied) = applied
            && harness.last().await?.is_none_or(|last| last.index < applied.index())
        {
            harness.store.purge(applied).await?;
        }
        if let Some(committed) = harness.store.read_committed().await? {
            harness.apply_through(committed.index()).await?;
        }
        Ok(harness)
    }

    /// Term and candidate of the vote.
    pub async fn vote(&mut self) -> io::Result<Option<(u64, u64)>> {
        let vote = self.store.read_vote().await?;
        Ok(vote.map(|vote| (vote.leader_id.term, vote.leader_id.voted_for)))
    }

    /// The last entry, or the last purged one.
    pub async fn last(&mut self) -> io::Result<Option<RaftPosition>> {
        Ok(self.store.get_log_state().await?.last_log_id.map(position))
    }

    /// The last purged entry.
    pub async fn purged(&mut self) -> io::Result<Option<RaftPosition>> {
        Ok(self.store.get_log_state().await?.last_purged_log_id.map(position))
    }

    /// The last applied entry.
    pub async fn applied(&mut self) -> io::Result<Option<RaftPosition>> {
        Ok(self.machine.applied_state().await?.0.map(position))
    }

    /// Entries of `start..end`, as openraft reads them to replicate them.
    pub async fn entries(&mut self, start: u64, end: u64) -> io::Result<Vec<HarnessEntry>> {
        let entries = self.store.try_get_log_entries(start..end).await?;
        let taken_apart = entries.into_iter().map(|entry| HarnessEntry {
            at: position(entry.log_id),
            command: match entry.payload {
                EntryPayload::Normal(command) => command.0,
                EntryPayload::Blank | EntryPayload::Membership(_) => Bytes::new(),
            },
        });
        Ok(taken_apart.collect())
    }

    /// Votes, and waits until that is on stable storage.
    pub async fn save_vote(&mut self, term: u64, candidate: u64) -> io::Result<()> {
        self.store.save_vote(&Vote::new(term, candidate)).await
    }

    /// Appends entries without waiting for their sync.
    pub async fn append(&mut self, entries: &[HarnessEntry]) -> io::Result<Appended> {
        let (sender, receiver) = Types::oneshot();
        let entries: Vec<Entry> = entries
            .iter()
            .map(|entry| Entry {
                log_id: id(entry.at),
                payload: if entry.command.is_empty() {
                    EntryPayload::Blank
                } else {
                    EntryPayload::Normal(Command(entry.command.clone()))
                },
            })
            .collect();
        self.store.append(entries, IOFlushed::signal(sender)).await?;
        Ok(Appended(Box::pin(async move { matches!(receiver.await, Ok(Ok(()))) })))
    }

    /// Removes everything after `last`, and waits until that is on stable storage.
    pub async fn truncate_after(&mut self, last: Option<RaftPosition>) -> io::Result<()> {
        self.store.truncate_after(last.map(id)).await
    }

    /// Saves the commit index, and applies all entries through it.
    pub async fn commit(&mut self, committed: RaftPosition) -> io::Result<()> {
        self.store.save_committed(Some(id(committed))).await?;
        self.apply_through(committed.index).await
    }

    async fn apply_through(&mut self, last: u64) -> io::Result<()> {
        let (applied, _) = self.machine.applied_state().await?;
        let start = applied.map_or(0, |applied| applied.index() + 1);
        if start > last {
            return Ok(());
        }
        let entries = self.store.entries_stream(start..last + 1).await;
        let mut batch = Vec::new();
        let mut entries = std::pin::pin!(entries);
        while let Some(entry) = entries.next().await {
            batch.push(entry.map(|entry| (entry, None)));
        }
        self.machine.apply(stream::iter(batch)).await
    }

    /// Builds a snapshot and purges the log up to it, as happens after the log start has moved.
    pub async fn snapshot_and_purge(&mut self) -> io::Result<Option<RaftPosition>> {
        let Some(mut builder) = self.machine.try_create_snapshot_builder(false).await else {
            return Ok(None);
        };
        let Some(at) = builder.build_snapshot().await?.meta.last_log_id else { return Ok(None) };
        let known = self.purged().await?;
        if known.is_none_or(|purged| purged.index < at.index()) {
            self.store.purge(at).await?;
        }
        Ok(Some(position(at)))
    }

    /// Installs another replica's snapshot at `at`, with the same steps as openraft.
    pub async fn install(&mut self, at: RaftPosition, data: Bytes) -> io::Result<()> {
        let stands = self.entries(at.index, at.index + 1).await?;
        let conflicts = stands.first().is_some_and(|entry| entry.at != at);
        if conflicts {
            let (applied, _) = self.machine.applied_state().await?;
            self.store.truncate_after(applied).await?;
        }
        let meta = SnapshotMeta { last_log_id: Some(id(at)), ..SnapshotMeta::default() };
        self.machine.install_snapshot(&meta, data).await?;
        self.store.purge(id(at)).await
    }

    /// Waits until everything written so far is on stable storage.
    pub async fn settle(&self) -> io::Result<()> {
        self.log.write_and_wait(WriteBatch::new()).await
    }
}

fn id(at: RaftPosition) -> LogId {
    log_id(at.term, at.index)
}

fn position(at: LogId) -> RaftPosition {
    RaftPosition { term: term_of(&at), index: at.index() }
}
