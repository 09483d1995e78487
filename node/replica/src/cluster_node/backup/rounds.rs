//! The rounds of the backup, and the deletion of what has left its window. Both run on the
//! metadata's leader, and know nothing but the latest manifest, so any leader can go on.
//!
//! A round first *marks* the end of every group, and only then has each one uploaded to its newest
//! end. So whatever has caused a marked entry in another group is uploaded too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use node_backup::{Backup, Collector, group_in, is_past_gaps, restorable_ms, through_ms};
use node_core::ids::GroupId;
use node_core::metadata::MetadataState;
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::peer::v1::{self as pb, GroupBackup, Manifest};
use quipu_proto::v1;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{StepResult, failed};
use crate::cluster_node::ClusterNode;
use node_runtime::limits;

/// A node stops adding to its upload after a while, but must finish the last object.
const UPLOAD_TIMEOUT: Duration = limits::BACKUP_UPLOAD_WITHIN.saturating_mul(4);
/// The marks of ten thousand groups.
pub(super) const MARK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Rounds {
    /// The latest manifest, while this node leads and knows it. It has sequence 0 if there is none.
    latest: watch::Sender<Option<Arc<Manifest>>>,
    started_ms: AtomicU64,
    /// The moment that somebody waits for.
    wanted_ms: AtomicU64,
    /// The start of this node's last published round that had all groups.
    served_ms: AtomicU64,
    wanted: Notify,
    /// The manifest that the next one should name as the oldest, and the window's start with it.
    oldest: parking_lot::Mutex<(u64, u64)>,
}

impl ClusterNode {
    pub(super) async fn run_rounds(self: Arc<Self>) {
        let (rounds, mut pause) = (&self.backup.rounds, limits::BACKUP_PAUSE_MIN);
        let mut last = None;
        loop {
            if !self.leads_metadata() {
                rounds.latest.send_replace(None);
                sleep(limits::CLEANER_INTERVAL).await;
                continue;
            }
            let (began, mut problems) = (Instant::now(), Vec::new());
            let is_complete = Box::pin(self.round(&mut problems)).await.unwrap_or_else(|error| {
                problems.push(error.to_string());
                false
            });
            last = rounds.latest.borrow().clone().or(last);
            // A new leader's callers must not take this round for the one that they asked for.
            if self.leads_metadata() {
                let progress = self.progress_of(last.as_deref(), problems);
                self.ask_all(Step::Progress(progress), limits::CALL_WITHIN).await;
            }
            let interval = Duration::from_millis(self.metadata().settings().backup_interval_ms());
            pause = if is_complete { limits::BACKUP_PAUSE_MIN } else { interval.min(pause * 2) };
            let (mut settings, next) = (self.watch_metadata(), Instant::now() + pause);
            let is_changed = |it: &Arc<MetadataState>| {
                Duration::from_millis(it.settings().backup_interval_ms()) != interval
            };
            let next = if is_complete { began + interval } else { next };
            sleep(limits::BACKUP_PAUSE_MIN).await;
            tokio::select! {
                biased;
                () = rounds.wanted.notified() => {}
                _ = settings.wait_for(is_changed) => {}
                () = sleep_until(next) => {}
            }
        }
    }

    pub(super) async fn run_collections(self: Arc<Self>) {
        let (mut collector, mut began) = (Collector::default(), Instant::now());
        loop {
            sleep(limits::CLEANER_INTERVAL).await;
            let window_ms = self.metadata().settings().backup_window_ms();
            let ms = limits::BACKUP_COLLECT_MS_MAX.min(window_ms / limits::BACKUP_COLLECT_DIVISOR);
            // A clock that is far ahead would delete the whole window.
            if began.elapsed() >= Duration::from_millis(ms)
                && self.leads_metadata()
                && self.liveness.clock_is_trusted()
            {
                began = Instant::now();
                if let Err(error) = Box::pin(self.collect(&mut collector, window_ms)).await {
                    tracing::warn!(%error, "old objects of the backup were not deleted");
                }
            }
        }
    }

    /// Returns a moment after all that is committed, which the next round will reach.
    pub(super) fn want_round(&self) -> StepResult<u64> {
        let rounds = &self.backup.rounds;
        if !self.leads_metadata() {
            return Err(failed("it no longer leads"));
        }
        let known_ms = self.archive.progress.borrow().status.as_ref().and_then(|it| it.through_ms);
        let last_ms = rounds.started_ms.load(Ordering::Relaxed).max(known_ms.unwrap_or(0));
        let moment_ms = self.trusted_now_ms().max(last_ms + 1);
        rounds.wanted_ms.fetch_max(moment_ms, Ordering::Relaxed);
        rounds.wanted.notify_one();
        Ok(moment_ms)
    }

    /// Returns whether the backup now has all groups.
    async fn round(self: &Arc<Self>, problems: &mut Vec<String>) -> StepResult<bool> {
        let (rounds, backup) = (&self.backup.rounds, self.archive.backup().await?);
        let known = rounds.latest.borrow().clone();
        let latest = match known {
            Some(latest) => latest,
            None => Arc::new(backup.latest().await?.unwrap_or_default()),
        };
        rounds.latest.send_replace(Some(latest.clone()));
        let wanted_ms = rounds.wanted_ms.load(Ordering::Relaxed);
        let started_ms = self.trusted_now_ms().max(latest.finished_ms + 1).max(wanted_ms);
        rounds.started_ms.store(started_ms, Ordering::Relaxed);
        let metadata = self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await?;
        let mut next = Manifest {
            sequence: latest.sequence + 1,
            started_ms,
            oldest: latest.oldest.max(1),
            group_next: metadata.group_next().0,
            groups: groups_of(&metadata, &latest),
            ..Manifest::clone(&latest)
        };
        self.upload_all(&mut next, problems).await;
        // AFTER the uploads: no pass removes an erasure's records before a manifest has it.
        let metadata = self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await?;
        complete(&mut next, &latest, &metadata, *rounds.oldest.lock());
        next.finished_ms = self.trusted_now_ms().max(started_ms + 1);
        let is_complete = through_ms(&next) == Some(started_ms);
        let is_behind = through_ms(&latest) < Some(latest.started_ms)
            || rounds.served_ms.load(Ordering::Relaxed) < wanted_ms;
        if has_news(&next, &latest)
            || (is_past_gaps(&next) && !is_past_gaps(&latest))
            || (is_behind && through_ms(&next) > through_ms(&latest))
            || started_ms >= latest.started_ms + limits::BACKUP_IDLE_MS
        {
            // After a failure it may be there or not, or another leader's may.
            rounds.latest.send_replace(None);
            backup.publish(&next).await?;
            rounds.latest.send_replace(Some(Arc::new(next.clone())));
            if is_complete {
                rounds.served_ms.store(started_ms, Ordering::Relaxed);
            }
        }
        let behind = next.groups.iter().filter(|group| group.through_ms < started_ms);
        problems.extend(self.describe_behind(behind));
        Ok(is_complete)
    }

    /// A group that no node can upload keeps what it has.
    async fn upload_all(self: &Arc<Self>, next: &mut Manifest, problems: &mut Vec<String>) {
        let mut leaders = BTreeMap::new();
        for (node, answer) in
            self.ask_all(Step::Mark(pb::MarkGroups::default()), MARK_TIMEOUT).await
        {
            match answer {
                Ok(answer) => {
                    leaders.extend(answer.marks.iter().map(|it| (it.group, (node, it.end))))
                }
                Err(error) => problems.push(error.to_string()),
            }
        }
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for group in &next.groups {
            if let Some((node, marked_end)) = leaders.get(&group.group).copied() {
                by_node.entry(node).or_default().push(GroupBackup { marked_end, ..group.clone() });
            }
        }
        let (sequence, started_ms) = (next.sequence, next.started_ms);
        let uploads = by_node.into_iter().map(|(node, groups)| {
            let step = Step::Upload(pb::UploadGroups { sequence, started_ms, groups });
            self.ask(node, step, UPLOAD_TIMEOUT)
        });
        for answer in join_all(uploads).await {
            for group in
                answer.map_err(|it| problems.push(it.to_string())).unwrap_or_default().groups
            {
                if let Ok(index) = next.groups.binary_search_by_key(&group.group, |it| it.group) {
                    next.groups[index] = group;
                }
            }
        }
    }

    async fn collect(&self, collector: &mut Collector, window_ms: u64) -> StepResult<()> {
        let (rounds, backup): (_, Backup) = (&self.backup.rounds, self.archive.backup().await?);
        let latest =
            rounds.latest.borrow().clone().ok_or_else(|| failed("a round is under way"))?;
        // The newest moment that has all groups stays, however old it is.
        let old_ms = self.clock().now_ms().saturating_sub(window_ms);
        let Some(old_ms) = through_ms(&latest).map(|ms| ms.min(old_ms)) else { return Ok(()) };
        let Some(first) = backup.finished_by(latest.oldest..=latest.sequence, old_ms).await? else {
            return Ok(());
        };
        let oldest = backup.settled(&first, first.groups.iter(), latest.oldest).await?;
        *rounds.oldest.lock() = (oldest.sequence, first.finished_ms);
        let mut published = rounds.latest.subscribe();
        let published =
            published.wait_for(|it| it.as_ref().is_some_and(|it| it.oldest >= oldest.sequence));
        rounds.wanted.notify_one();
        let deadline = Instant::now() + UPLOAD_TIMEOUT;
        drop(timeout_at(deadline, published).await.map_err(|_| failed("no round has ended"))?);
        let deleted = collector.collect(&backup, &oldest).await?;
        tracing::debug!(deleted, oldest = oldest.sequence, "old objects of the backup are deleted");
        Ok(())
    }

    /// 0 if most nodes disagree. The backup's time then hardly advances, and never jumps.
    fn trusted_now_ms(&self) -> u64 {
        if self.liveness.clock_is_trusted() { self.clock().now_ms() } else { 0 }
    }
}

/// All groups that exist, with what `latest` has of them.
fn groups_of(metadata: &MetadataState, latest: &Manifest) -> Vec<GroupBackup> {
    let tables = metadata.groups().range(..GroupId::PARTITION_FIRST).map(|(group, _)| (group, ""));
    let partitions = metadata
        .topics()
        .iter()
        .flat_map(|(name, topic)| topic.partitions.iter().map(move |group| (group, name.as_str())));
    let groups = BTreeMap::from_iter(tables.chain(partitions)).into_iter().map(|(group, topic)| {
        // A new group had no entries when the last round began.
        let (group, topic, through_ms) = (group.0, topic.to_owned(), latest.started_ms);
        let new = GroupBackup { group, topic, through_ms, ..GroupBackup::default() };
        group_in(latest, group).cloned().unwrap_or(new)
    });
    groups.collect()
}

/// Sets the window, the deleted topics and the erasures.
fn complete(next: &mut Manifest, latest: &Manifest, metadata: &MetadataState, oldest: (u64, u64)) {
    next.through_ms = restorable_ms(next, latest);
    if next.since_ms == 0 && through_ms(next).is_some_and(|ms| ms >= latest.finished_ms) {
        next.since_ms = latest.finished_ms;
    }
    if oldest.0 > next.oldest {
        (next.oldest, next.since_ms) = (oldest.0, next.since_ms.max(oldest.1));
    }
    let mut deleted = BTreeMap::new();
    for group in latest.groups.iter().filter(|it| group_in(next, it.group).is_none()) {
        let through_ms = deleted.entry(group.topic.clone()).or_insert(u64::MAX);
        *through_ms = group.through_ms.min(*through_ms);
    }
    next.deleted.extend(
        deleted.into_iter().map(|(topic, through_ms)| v1::DeletedTopic { topic, through_ms }),
    );
    let since_ms = next.since_ms;
    next.deleted.retain(|deleted| deleted.through_ms >= since_ms.max(1));
    let mut erasures = BTreeMap::from_iter(next.erasures.drain(..).map(|it| (it.id, it)));
    erasures.extend(erased_keys(metadata, next.started_ms).map(|it| (it.id, it)));
    next.erasures = erasures.into_values().filter(|it| it.open_ms >= since_ms).collect();
}

pub(super) fn erased_keys(
    metadata: &MetadataState,
    open_ms: u64,
) -> impl Iterator<Item = pb::ErasedKey> {
    metadata.open_erasures().map(move |(id, erasure)| pb::ErasedKey {
        id,
        topic_id: Bytes::copy_from_slice(erasure.request.topic_id.0.as_bytes()),
        partitions: erasure.request.partitions,
        digest: Bytes::copy_from_slice(&erasure.request.key.0),
        open_ms,
    })
}

/// Whether more than the time has changed.
fn has_news(next: &Manifest, latest: &Manifest) -> bool {
    let chains =
        |it: &Manifest| Vec::from_iter(it.groups.iter().map(|it| (it.group, it.chain.clone())));
    let erasure_id = |it: &Manifest| it.erasures.last().map(|erasure| erasure.id);
    next.oldest != latest.oldest
        || erasure_id(next) > erasure_id(latest)
        || chains(next) != chains(latest)
}
