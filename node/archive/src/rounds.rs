//! The rounds of the backup. They run on the metadata's leader, and know nothing but the latest
//! manifest, so any leader can go on.
//!
//! A round first *marks* the end of every group, and only then has each one uploaded to its newest
//! end. So whatever has caused a marked entry in another group is uploaded too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use node_backup::{
    Backup, Deletion, Ended, Verified, begin_round, end_round, group_in, has_news, needs_deletions,
    through_ms,
};
use node_core::ids::{ClusterId, GroupId};
use node_core::metadata::{BackupChange, Job, MetadataCommand, MetadataState};
use node_core::zoo::{self, Bug};
use parking_lot::Mutex;
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::peer::v1::{self as pb, GroupBackup, Manifest, Suspect};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::status::{Report, recorded_status};
use super::{StepResult, failed};
use crate::Backups;
use node_runtime::jobs::{Pause, Tick};
use node_runtime::limits;

/// Each request to the store has a deadline of its own, and a dead node ends the wait.
pub(super) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Long enough for a node to mark ten thousand groups.
pub(super) const MARK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Rounds {
    /// The latest manifest and its folder, while this node leads and knows it. It has sequence 0 if
    /// there is none.
    pub(super) latest: watch::Sender<Option<(ClusterId, Arc<Manifest>)>>,
    started_ms: AtomicU64,
    /// The moment that somebody waits for.
    wanted_ms: AtomicU64,
    /// The start of this node's last published round that had all groups.
    served_ms: AtomicU64,
    pub(super) wanted: Notify,
    /// The store lacks the last manifest.
    is_lost: AtomicBool,
    pub(super) notes: Mutex<Notes>,
}

/// What the other jobs want the next manifest of a folder to say.
#[derive(Default, Clone)]
pub(super) struct Notes {
    pub folder: Option<ClusterId>,
    /// The manifest to name as the oldest, and the window's start with it.
    pub oldest: (u64, u64),
    pub scrubbed: Option<Arc<Verified>>,
}

/// The result of a round.
#[derive(Default)]
struct Outcome {
    /// Failures of nodes and of the store.
    failures: Vec<String>,
    /// Names the groups that the round has not uploaded.
    behind: Option<String>,
    /// The backup has all groups.
    is_complete: bool,
}

/// Runs the rounds while this node leads the metadata.
pub(super) struct RoundJob {
    backups: Arc<Backups>,
    /// The newest manifest that this node has known, and its folder.
    last: Option<(ClusterId, Arc<Manifest>)>,
    /// The end of the last round without a failure, or of the last time that none was due.
    succeeded: Instant,
    /// The pause after an incomplete round, which doubles up to the interval.
    backoff: Duration,
    /// `None` while this node runs no rounds.
    next: Option<NextRound>,
}

/// When the next round begins, and the settings by which that was decided.
#[derive(Clone, Copy)]
struct NextRound {
    at: Instant,
    interval: Duration,
    folder: ClusterId,
}

impl RoundJob {
    pub(super) fn new(backups: &Arc<Backups>) -> Self {
        let backoff = limits::BACKUP_PAUSE_MIN;
        Self {
            backups: backups.clone(),
            last: None,
            succeeded: Instant::now(),
            backoff,
            next: None,
        }
    }

    /// Tells all nodes how far the backup is.
    async fn announce(&mut self, folder: ClusterId, problems: Vec<String>) {
        let backups = &self.backups;
        let latest = backups.rounds.latest.borrow().clone();
        self.last = latest.or(self.last.take()).filter(|(own, _)| *own == folder);
        // A new leader's callers must not take this round for the one that they asked for.
        if backups.host.leads_metadata() && backups.host.archive.folder() == folder {
            let progress = backups.status().progress_of(Report {
                latest: self.last.as_ref().map(|(_, latest)| &**latest),
                problems,
                is_lost: backups.rounds.is_lost.load(Ordering::Relaxed),
            });
            backups.ask_all(Step::Progress(progress), limits::CALL_WITHIN).await;
        }
    }
}

impl node_runtime::jobs::Job for RoundJob {
    fn name(&self) -> &'static str {
        "backup_round"
    }

    async fn tick(&mut self) -> Tick {
        let backups = self.backups.clone();
        if self.next.take().is_none() {
            self.succeeded = Instant::now();
        }
        // A recovery hides its topics for a moment, and a round must not take them for deleted.
        if !backups.host.leads_metadata()
            || !backups.host.archive.is_on()
            || backups.is_recovering()
        {
            backups.rounds.latest.send_replace(None);
            return Ok(());
        }
        let began = Instant::now();
        let folder = backups.host.archive.folder();
        let mut outcome = Outcome::default();
        if let Err(error) = Box::pin(backups.round(folder, &mut outcome)).await {
            outcome.failures.push(error.to_string());
        }
        let Outcome { failures, behind, is_complete } = outcome;
        // A restart of a node, or a change of a leader, fails a round or two.
        let has_lasted = self.succeeded.elapsed() >= limits::BACKUP_FAILING_AFTER;
        let failure = (has_lasted && !failures.is_empty()).then(|| failures.join("; "));
        if failures.is_empty() {
            self.succeeded = Instant::now();
            backups.record_job(folder, Job::Round, Ok(0)).await;
        } else if let Some(failure) = &failure {
            backups.record_job(folder, Job::Round, Err(failure.clone())).await;
        }
        self.announce(folder, failures.into_iter().chain(behind).collect()).await;
        let interval = interval_of(&backups.host.metadata());
        self.backoff =
            if is_complete { limits::BACKUP_PAUSE_MIN } else { interval.min(self.backoff * 2) };
        let at = if is_complete { began + interval } else { Instant::now() + self.backoff };
        self.next = Some(NextRound { at, interval, folder });
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }

    fn pause(&self) -> Pause {
        match self.next {
            Some(next) => Pause {
                min: limits::BACKUP_PAUSE_MIN,
                max: next.at.saturating_duration_since(Instant::now()),
            },
            None => Pause::up_to(limits::CLEANER_INTERVAL),
        }
    }

    async fn wakeup(&mut self) {
        let Some(next) = self.next else { return std::future::pending().await };
        let mut metadata = self.backups.host.watch_metadata();
        let is_changed = |metadata: &Arc<MetadataState>| {
            interval_of(metadata) != next.interval || metadata.backup_folder() != next.folder
        };
        tokio::select! {
            biased;
            () = self.backups.rounds.wanted.notified() => {}
            _ = metadata.wait_for(is_changed) => {}
        }
    }
}

fn interval_of(metadata: &MetadataState) -> Duration {
    Duration::from_millis(metadata.settings().backup_interval_ms())
}

impl Backups {
    /// Returns a moment after all that is committed, which the next round will reach.
    pub(super) fn want_round(&self) -> StepResult<u64> {
        let rounds = &self.rounds;
        if !self.host.leads_metadata() {
            return Err(failed("it no longer leads"));
        }
        let known_ms = self.status().known_through_ms().unwrap_or(0);
        let last_ms = rounds.started_ms.load(Ordering::Relaxed).max(known_ms);
        let moment_ms = self.trusted_now_ms().max(last_ms + 1);
        rounds.wanted_ms.fetch_max(moment_ms, Ordering::Relaxed);
        rounds.wanted.notify_one();
        Ok(moment_ms)
    }

    async fn round(self: &Arc<Self>, folder: ClusterId, outcome: &mut Outcome) -> StepResult<()> {
        let rounds = &self.rounds;
        // BEFORE the store is asked: it must have the last round of any earlier leader.
        self.linearizable_metadata().await?;
        let backup = Backup::new(self.host.archive.store_of(folder).await?, folder);
        self.check_fence(&backup).await?;
        let (latest, sequence) = self.latest_in(&backup).await?;
        let wanted_ms = rounds.wanted_ms.load(Ordering::Relaxed);
        let started_ms = self.trusted_now_ms().max(latest.finished_ms + 1).max(wanted_ms);
        rounds.started_ms.store(started_ms, Ordering::Relaxed);
        let metadata = self.linearizable_metadata().await?;
        let mut next = begin_round(&latest, &metadata, started_ms);
        next.sequence = sequence + 1;
        next.is_restoring |= self.restores.is_busy();
        let notes = Some(rounds.notes.lock().clone()).filter(|notes| notes.folder == Some(folder));
        let Notes { oldest, scrubbed, .. } = notes.unwrap_or_default();
        scrubbed.iter().for_each(|scrubbed| scrubbed.note_in(&mut next));
        let suspects = scrubbed.as_ref().map_or(Vec::new(), |scrubbed| scrubbed.suspects.clone());
        self.upload_all(&mut next, (folder, sequence), suspects, &mut outcome.failures).await;
        let deletions = self.deletions(&latest, &next).await;
        let metadata = self.linearizable_metadata().await?;
        if metadata.backup_folder() != folder {
            return Err(failed("a new backup has begun"));
        }
        let ended =
            Ended { metadata: &metadata, oldest, deletions, finished_ms: self.trusted_now_ms() };
        end_round(&mut next, &latest, ended);
        let is_complete = through_ms(&next) == Some(started_ms);
        let is_behind = through_ms(&latest) < Some(latest.started_ms)
            || rounds.served_ms.load(Ordering::Relaxed) < wanted_ms;
        let is_recorded = metadata.backup().sequence_index >= metadata_end(&latest).max(1);
        if has_news(&next, &latest, is_recorded.into())
            || (is_behind && through_ms(&next) > through_ms(&latest))
            || started_ms >= latest.started_ms + limits::BACKUP_IDLE_MS
        {
            self.publish(&backup, &next, &latest).await?;
            if is_complete {
                rounds.served_ms.store(started_ms, Ordering::Relaxed);
            }
        }
        let is_noted = |noted: &mut Arc<Verified>| {
            scrubbed.as_ref().is_some_and(|own| Arc::ptr_eq(own, noted))
        };
        rounds.notes.lock().scrubbed.take_if(is_noted);
        outcome.failures.extend(self.status().describe_failures(&next));
        outcome.behind = self
            .status()
            .describe_behind(next.groups.iter().filter(|group| group.through_ms < started_ms));
        outcome.is_complete = is_complete && !node_backup::is_in_gap(&next);
        Ok(())
    }

    /// The newest manifest that can be read, and the greatest sequence that is taken. Fails unless
    /// the store has the last round that was published.
    async fn latest_in(&self, backup: &Backup) -> StepResult<(Arc<Manifest>, u64)> {
        let rounds = &self.rounds;
        let believes = zoo::is(Bug::StoreBelieved);
        let known = rounds.latest.borrow().clone().filter(|(folder, _)| *folder == backup.folder);
        let known = known.map(|(_, latest)| latest);
        let published =
            self.host.archive.sequence().max(known.as_ref().map_or(0, |latest| latest.sequence));
        if let Some(latest) = known.filter(|latest| latest.sequence == published && published > 0)
            && (believes || backup.has_manifest(published).await?)
        {
            rounds.is_lost.store(false, Ordering::Relaxed);
            return Ok((latest, published));
        }
        let mut newest = match backup.newest().await {
            Err(error) if error.is_loss() => None,
            newest => Some(newest?).filter(|newest| newest.sequence >= published || believes),
        };
        // A later manifest proves nothing: its upload may have gone into an empty mount point.
        let is_later =
            |manifest: &Manifest| (manifest.oldest.max(1)..manifest.sequence).contains(&published);
        if newest.as_ref().is_some_and(|newest| newest.manifest.as_ref().is_some_and(is_later))
            && !(believes || backup.has_manifest(published).await?)
        {
            newest = None;
        }
        rounds.is_lost.store(newest.is_none(), Ordering::Relaxed);
        let newest = newest.ok_or_else(|| self.host.archive.lacks(published.max(1)))?;
        if published == 0 {
            self.host.archive.proven().await?;
        }
        let latest = Arc::new(newest.manifest.unwrap_or_default());
        rounds.latest.send_replace(Some((backup.folder, latest.clone())));
        Ok((latest, newest.sequence))
    }

    async fn publish(&self, backup: &Backup, next: &Manifest, latest: &Manifest) -> StepResult<()> {
        let rounds = &self.rounds;
        // After a failure, the store may have this manifest, another leader's, or neither.
        rounds.latest.send_replace(None);
        self.host.archive.proven_by(next.sequence - 1).await?;
        backup.publish(next).await?;
        // In this order, both fail if another store has taken the manifest meanwhile.
        self.host.archive.proven_by(next.sequence - 1).await?;
        self.host.archive.proven_by(next.sequence).await?;
        // The erased keys stay for one more round, in case this manifest gets damaged.
        let sequence = next.sequence;
        let erasure_id_last = latest.erasure_id_last;
        let round =
            BackupChange::Round { sequence, erasure_id_last, status: recorded_status(next) };
        // BEFORE anybody relies on it: a later leader must miss it if the store loses it.
        let recorded = self.record(backup.folder, round).await;
        rounds.latest.send_replace(Some((backup.folder, Arc::new(next.clone()))));
        recorded
    }

    /// A group that no node can upload keeps what it has. `before` is the folder's last manifest.
    async fn upload_all(
        self: &Arc<Self>,
        next: &mut Manifest,
        before: (ClusterId, u64),
        mut suspects: Vec<Suspect>,
        failures: &mut Vec<String>,
    ) {
        let mut leaders = BTreeMap::new();
        let marks = self.ask_all(Step::Mark(pb::MarkGroups::default()), MARK_TIMEOUT).await;
        for (node, answer) in marks {
            let answer =
                answer.map_err(|error| failures.push(error.to_string())).unwrap_or_default();
            leaders.extend(answer.marks.iter().map(|mark| (mark.group, (node, mark.end))));
            suspects.extend(answer.suspects);
        }
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for group in &next.groups {
            if let Some((node, marked_end)) = leaders.get(&group.group).copied() {
                by_node.entry(node).or_default().push(GroupBackup { marked_end, ..group.clone() });
            }
        }
        let upload = pb::UploadGroups {
            sequence: next.sequence,
            started_ms: next.started_ms,
            groups: Vec::new(),
            folder: before.0.into(),
            suspects,
            sequence_before: before.1,
        };
        let uploads = by_node.into_iter().map(|(node, groups)| {
            self.ask(
                node,
                Step::Upload(pb::UploadGroups { groups, ..upload.clone() }),
                UPLOAD_TIMEOUT,
            )
        });
        for answer in futures::future::join_all(uploads).await {
            let answer =
                answer.map_err(|error| failures.push(error.to_string())).unwrap_or_default();
            for group in answer.groups {
                if let Ok(index) =
                    next.groups.binary_search_by_key(&group.group, |known| known.group)
                {
                    next.groups[index] = group;
                }
            }
        }
    }

    /// The deletions of topics among the metadata's entries of a round.
    async fn deletions(&self, latest: &Manifest, next: &Manifest) -> Vec<Deletion> {
        let mut indexes = metadata_end(latest)..metadata_end(next);
        let mut deletions = Vec::new();
        while let Some(replica) = self.host.registry().replica(GroupId::METADATA)
            && needs_deletions(latest)
            && !indexes.is_empty()
            && let Ok(entries) = self.read_entries(&replica, indexes.clone()).await
        {
            for entry in entries {
                indexes.start = entry.position.index + 1;
                if let Ok(MetadataCommand::DeleteTopic { name, .. }) =
                    MetadataCommand::decode(entry.command)
                {
                    deletions.push(Deletion { topic: name.to_string(), time_ms: entry.time_ms });
                }
            }
        }
        deletions
    }

    /// This node's time, or 0 if most nodes disagree with its clock. The backup's time then hardly
    /// advances, and never jumps.
    fn trusted_now_ms(&self) -> u64 {
        if self.host.liveness().clock_is_trusted() { self.host.clock().now_ms() } else { 0 }
    }
}

fn metadata_end(manifest: &Manifest) -> u64 {
    let chain = group_in(manifest, GroupId::METADATA.0).and_then(|group| group.chain.as_ref());
    chain.map_or(0, |chain| chain.end)
}
