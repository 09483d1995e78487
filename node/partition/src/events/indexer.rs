//! The background task that keeps one replica's event index up to date with its log.
//!
//! It indexes one chunk of the log and then pauses, unless a search is waiting. That gives bursts
//! of appends priority, and indexes small appends together. New postings stay in memory until there
//! are many or the partition makes a checkpoint, so a restart has little to read again.

use std::collections::BTreeMap;

use node_core::event_index::{Catalog, RUN_OFFSETS_MAX, Run};
use node_core::topic_config::TopicConfig;
use tokio::time::{sleep, timeout};

use super::chunk::Chunk;
use super::merge::Merge;
use super::pages::{IndexDamageError, RunWriter};
use super::summary::Summary;
use super::{EventIndex, State};
use crate::Events;
use crate::read::{BatchReadError, BatchReader};
use crate::{EventRules, Partition, PartitionView};
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_storage::{Space, WriteBatch, keys, row};

struct Indexer<'a> {
    partition: &'a Partition,
    index: &'a EventIndex,
    /// The indexer's copy of the catalog that searches see.
    catalog: Catalog,
    rules: EventRules,
    merge: Option<Merge>,
    /// The incomplete summaries, by the numbers of their runs.
    summaries: BTreeMap<u64, Summary>,
    /// The number of the next run. All stored pages have lower numbers.
    number: u64,
}

/// Why the indexer stopped.
enum Interruption {
    IndexDamageError(IndexDamageError),
    /// The replica is closing, or the disk has failed.
    Closed,
}

impl Events<'_> {
    /// Runs until the replica closes.
    pub async fn index_events(self) {
        let index = &self.partition.shared.events;
        let store = index.store.clone();
        let stored = run_blocking(WorkClass::Index, move || store.catalog()).await;
        if !matches!(stored, Ok(Some(_))) {
            drop(self.partition.config.subscribe().wait_for(has_index).await);
        }
        drop(self.partition.event_rules.subscribe().wait_for(Option::is_some).await);
        let mut stored = stored.ok().flatten();
        loop {
            let rules = self.partition.event_rules();
            let catalog = stored.take().filter(|stored| stored.rules == rules.hash);
            let catalog = catalog.unwrap_or(Catalog { rules: rules.hash, ..Catalog::default() });
            let indexer = Indexer {
                partition: self.partition,
                index,
                catalog,
                rules,
                merge: None,
                summaries: BTreeMap::new(),
                number: 0,
            };
            match Box::pin(indexer.run()).await {
                // Searches get no result until the index has the new rules, so don't pause.
                Ok(()) if !index.demand.borrow().rebuild => continue,
                Ok(()) => {}
                Err(Interruption::IndexDamageError(lost)) => self.log_rebuild(&lost),
                Err(Interruption::Closed) => return,
            }
            sleep(limits::EVENT_INDEX_PAUSE).await;
        }
    }

    pub(super) fn log_rebuild(self, lost: &IndexDamageError) {
        let group = self.partition.group();
        tracing::warn!(%group, %lost, "the event index is made again from the log");
    }
}

impl Indexer<'_> {
    /// Returns `Ok` when the index must be rebuilt: a search has found damage, or the rules have
    /// changed.
    async fn run(mut self) -> Result<(), Interruption> {
        self.begin().await?;
        let mut views = self.partition.shared.view.subscribe();
        let mut configs = self.partition.config.subscribe();
        let mut demand = self.index.demand.subscribe();
        let mut rules = self.partition.event_rules.subscribe();
        while !demand.borrow_and_update().rebuild {
            self.rules = rules.borrow_and_update().clone().unwrap_or_default();
            if self.rules.hash != self.catalog.rules {
                break;
            }
            let view = views.borrow_and_update().clone();
            let is_wanted = has_index(&configs.borrow_and_update());
            self.trim(view.log_start).await?;
            let has_read = is_wanted && self.index_next_chunk(&view).await?;
            let has_merged = self.merge_next_pages(view.log_start).await?;
            if self.summarize_next_pages().await? || has_merged || has_read {
                let end = *self.index.end.borrow();
                drop(
                    timeout(limits::EVENT_INDEX_PAUSE, demand.wait_for(|demand| demand.end > end))
                        .await,
                );
                tokio::task::yield_now().await;
                continue;
            }
            tokio::select! {
                biased;
                _ = views.changed() => {}
                _ = configs.changed() => {}
                _ = demand.changed() => {}
                _ = rules.changed() => {}
            }
        }
        Ok(())
    }

    /// Publishes the catalog to searches, and deletes all pages that it does not reference.
    async fn begin(&mut self) -> Result<(), Interruption> {
        let group = self.index.store.group;
        let end = self.catalog.end;
        let state = State { catalog: self.catalog.clone(), end, ..State::default() };
        *self.index.state.write().await = state;
        self.index.end.send_replace(end);
        *self.index.blocked_by.lock() = None;
        self.index.demand.send_modify(|demand| demand.rebuild = false);
        let mut numbers = Vec::from_iter(self.catalog.runs.iter().map(|run| run.number));
        numbers.sort_unstable();
        let mut rows = WriteBatch::new();
        for number in numbers {
            rows.delete_range(Space::State, keys::event_runs(group, self.number..number));
            self.number = number.saturating_add(1);
        }
        rows.delete_range(Space::State, keys::event_runs(group, self.number..u64::MAX));
        self.store(rows, &[]).await
    }

    /// Drops the runs that lie entirely before the log start.
    async fn trim(&mut self, log_start: u64) -> Result<(), Interruption> {
        let is_passed = *self.index.end.borrow() < log_start;
        if is_passed {
            self.catalog.end = log_start;
        }
        let is_gone = |run: &mut Run| self.merge.is_none() && run.offsets.end <= log_start;
        let gone = Vec::from_iter(self.catalog.runs.extract_if(.., is_gone));
        if is_passed || !gone.is_empty() {
            self.store(WriteBatch::new(), &gone).await?;
        }
        Ok(())
    }

    /// Indexes the next chunk of the log. Returns `false` if there is none.
    async fn index_next_chunk(&mut self, view: &PartitionView) -> Result<bool, Interruption> {
        let start = self.catalog.end;
        let from = *self.index.end.borrow();
        if from >= view.high_watermark {
            return Ok(false);
        }
        let permit = self.partition.admit(Work::Index, 0).await;
        let reader = BatchReader { disk: WorkClass::Index, ..self.partition.reader.clone() };
        let run = reader.read(from, view.high_watermark, limits::SCANNED_BYTES_AT_ONCE).await;
        let batches = run.unwrap_or_default().bytes;
        let rules = self.rules.clone();
        let read = move || Chunk::read(batches, &rules, start..from);
        let Chunk { postings, end, malformed, missing_schema } =
            run_blocking(WorkClass::Index, read).await;
        drop(permit);
        if let Some(BatchReadError::Malformed { offset, reason }) = malformed {
            let topic = &self.partition.topic;
            let group = self.partition.group();
            let reason = reason.to_string();
            tracing::warn!(%topic, %group, offset, reason, "a malformed batch is not indexed");
        }
        let loaded = match missing_schema {
            Some(id) => Some(self.rules.schemas.load(id).await),
            None => None,
        };
        *self.index.blocked_by.lock() = loaded.clone().and_then(Result::err);
        if end == from {
            // Retention has deleted the entry, it is being repaired, or the registry is down.
            if loaded != Some(Ok(())) {
                sleep(limits::EVENT_INDEX_RETRY).await;
            }
            return Ok(true);
        }
        let mut state = self.index.state.write().await;
        state.fresh.extend(postings);
        // The stable sort is fast here, because it merges already sorted sequences.
        state.fresh.sort();
        state.end = end;
        self.index.end.send_replace(end);
        let next_checkpoint = view
            .checkpoints
            .get(view.checkpoints.partition_point(|checkpoint| checkpoint.next_offset <= start));
        let is_due = state.fresh.len() >= limits::EVENT_POSTINGS_FRESH_MAX
            || end - start >= RUN_OFFSETS_MAX / 2
            || next_checkpoint.is_some_and(|checkpoint| checkpoint.next_offset <= end);
        if !is_due {
            return Ok(true);
        }
        let mut rows = WriteBatch::new();
        if !state.fresh.is_empty() {
            let mut writer = self.writer();
            writer.extend(&state.fresh, &mut rows);
            writer.finish(&mut rows);
            let RunWriter { number, postings, .. } = writer;
            self.catalog.runs.push(Run { number, offsets: start..end, postings });
        }
        drop(state);
        self.catalog.end = end;
        self.store(rows, &[]).await.map(|()| true)
    }

    /// Merges some pages. Returns `false` if there is nothing to merge.
    async fn merge_next_pages(&mut self, log_start: u64) -> Result<bool, Interruption> {
        if self.merge.is_none()
            && let Some(runs) = self.catalog.to_merge(log_start).map(<[_]>::to_vec)
        {
            self.merge = Some(Merge::new(&runs, log_start, self.writer()));
        }
        let Some(mut merge) = self.merge.take() else { return Ok(false) };
        let store = self.index.store.clone();
        let mut rows = WriteBatch::new();
        let step = move || (merge.step(&store, &mut rows), merge, rows);
        let permit = self.partition.admit(Work::Index, 0).await;
        let (merged, merge, rows) = run_blocking(WorkClass::Index, step).await;
        drop(permit);
        match merged.map_err(Interruption::IndexDamageError)? {
            None => {
                self.merge = Some(merge);
                self.write(rows).await?;
            }
            Some(merged) => {
                let runs = &mut self.catalog.runs;
                let gone = Vec::from_iter(runs.extract_if(.., |run| merge.replaces(run)));
                runs.push(merged);
                runs.sort_by_key(|run| run.offsets.start);
                self.store(rows, &gone).await?;
            }
        }
        Ok(true)
    }

    /// Reads some pages of the newest run that lacks a summary. Returns `false` if there is none.
    async fn summarize_next_pages(&mut self) -> Result<bool, Interruption> {
        if !self.index.demand.borrow().summaries {
            return Ok(false);
        }
        let state = self.index.state.read().await;
        let lacking = |run: &&Run| !state.summaries.contains_key(&run.number);
        let Some(run) = self.catalog.runs.iter().rfind(lacking) else { return Ok(false) };
        drop(state);
        let (store, number) = (self.index.store.clone(), run.number);
        let mut summary = self.summaries.remove(&number).unwrap_or_else(|| Summary::new(run));
        let step = move || summary.step(&store, number).map(|()| summary);
        let permit = self.partition.admit(Work::Index, 0).await;
        let summary = run_blocking(WorkClass::Index, step).await;
        drop(permit);
        match summary.map_err(Interruption::IndexDamageError)? {
            summary if summary.is_complete() => {
                self.index.state.write().await.summaries.insert(number, summary)
            }
            summary => self.summaries.insert(number, summary),
        };
        Ok(true)
    }

    fn writer(&mut self) -> RunWriter {
        self.number += 1;
        RunWriter::new(self.index.store.group, self.number - 1)
    }

    /// Stores the catalog with `rows`, publishes it to searches, and deletes the runs in `gone`.
    async fn store(&mut self, mut rows: WriteBatch, gone: &[Run]) -> Result<(), Interruption> {
        let group = self.index.store.group;
        row::put(&mut rows, keys::event_catalog(group), &self.catalog.encode());
        self.write(rows).await?;
        let mut state = self.index.state.write().await;
        if state.catalog.end != self.catalog.end {
            (state.fresh, state.end) = (Vec::new(), self.catalog.end);
            self.index.end.send_replace(state.end);
        }
        state.catalog = self.catalog.clone();
        for Run { number, .. } in gone {
            state.summaries.remove(number);
            self.summaries.remove(number);
        }
        drop(state);
        let mut rows = WriteBatch::new();
        for Run { number, .. } in gone {
            rows.delete_range(Space::State, keys::event_runs(group, *number..number + 1));
        }
        self.write(rows).await
    }

    async fn write(&self, rows: WriteBatch) -> Result<(), Interruption> {
        if rows.is_empty() {
            return Ok(());
        }
        self.partition.reader.log.write_unsynced(rows).await.map_err(|_| Interruption::Closed)
    }
}

fn has_index(config: &TopicConfig) -> bool {
    config.events.indexed || config.has_tags()
}
