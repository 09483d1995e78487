//! The jobs that the metadata's leader runs beside the rounds: it deletes what has left the window,
//! and scrubs the store. The metadata has each job's last success and failure, so no restart puts
//! one off or hides its failure.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_backup::{Collector, through_ms};
use node_core::features::FeatureLevel;
use node_core::ids::ClusterId;
use node_core::metadata::{BackupChange, BackupCommand, Job, JobState, MetadataCommand};
use parking_lot::Mutex;
use quipu_proto::peer::v1::Manifest;
use tokio::time::{Instant, sleep, timeout};

use super::rounds::{MARK_TIMEOUT, Notes};
use super::{StepResult, failed};
use crate::Backups;
use node_runtime::jobs::{Pause, Tick};
use node_runtime::limits;

/// The maximum length of a failure's text, in characters.
const FAILURE_MAX: usize = 2_000;

/// The job states that this node has recorded as leader. They are used below feature level 10.
#[derive(Default)]
pub(super) struct Jobs(Mutex<BTreeMap<Job, JobState>>);

/// Runs one of the jobs when it is due. Each has its own task: a check only lists the objects, and
/// must not wait for a scrub, which may take days.
pub(super) struct StoreMaintenance {
    backups: Arc<Backups>,
    job: Job,
    collector: Collector,
    /// The last attempt.
    tried: Option<Instant>,
}

impl StoreMaintenance {
    pub(super) fn new(backups: &Arc<Backups>, job: Job) -> Self {
        Self { backups: backups.clone(), job, collector: Collector::default(), tried: None }
    }

    /// `None` if this node has lost the leadership or the folder meanwhile.
    async fn scrub(&self, folder: ClusterId) -> Option<StepResult<()>> {
        let backups = &self.backups;
        let is_quick = self.job == Job::Check;
        let deposed = async {
            while backups.host.leads_metadata() && backups.host.archive.folder() == folder {
                sleep(limits::CLEANER_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = deposed => None,
            scrubbed = Box::pin(backups.scrub_store(folder, is_quick)) => Some(scrubbed),
        }
    }
}

impl node_runtime::jobs::Job for StoreMaintenance {
    fn name(&self) -> &'static str {
        match self.job {
            Job::Round => "backup_round",
            Job::Collection => "backup_collection",
            Job::Check => "backup_check",
            Job::Scrub => "backup_scrub",
        }
    }

    async fn tick(&mut self) -> Tick {
        let backups = &self.backups;
        let Some((folder, latest)) = backups.due(self.job, &mut self.tried) else { return Ok(()) };
        let result = match self.job {
            // A clock that is far ahead would delete the whole window.
            Job::Collection if !backups.host.liveness().clock_is_trusted() => None,
            Job::Collection => {
                Some(Box::pin(backups.collect(&mut self.collector, folder, &latest)).await)
            }
            _ => self.scrub(folder).await.map(|scrubbed| scrubbed.map(|()| 0)),
        };
        let Some(result) = result else { return Ok(()) };
        backups
            .record_job(folder, self.job, result.clone().map_err(|error| error.to_string()))
            .await;
        Ok(result.map(drop)?)
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::CLEANER_INTERVAL)
    }
}

impl Backups {
    pub(super) fn job_state(&self, job: Job) -> JobState {
        let metadata = self.host.metadata();
        match metadata.level() >= FeatureLevel::BACKUP_RECORD {
            true => metadata.backup().jobs.get(&job).cloned().unwrap_or_default(),
            false => self.jobs.0.lock().get(&job).cloned().unwrap_or_default(),
        }
    }

    /// Records a job's failure, or its success with the erasures that have left the store.
    pub(super) async fn record_job(
        &self,
        folder: ClusterId,
        job: Job,
        result: Result<u64, String>,
    ) {
        let before = self.job_state(job);
        // The texts of a failure differ each time, and rounds are many.
        if result.is_ok() == before.failure.is_none() && (job == Job::Round || result.is_err()) {
            return;
        }
        let state = match &result {
            Ok(_) => JobState { done_ms: self.host.clock().now_ms(), failure: None },
            Err(error) => {
                JobState { failure: Some(error.chars().take(FAILURE_MAX).collect()), ..before }
            }
        };
        self.jobs.0.lock().insert(job, state.clone());
        let change = BackupChange::Job { job, state, erased_id_last: result.unwrap_or(0) };
        // If this fails, the job runs again.
        drop(self.record(folder, change).await);
    }

    /// Commits a change of the backup to the metadata. Does nothing below feature level 10.
    pub(super) async fn record(&self, folder: ClusterId, change: BackupChange) -> StepResult<()> {
        if self.host.metadata().level() < FeatureLevel::BACKUP_RECORD {
            return Ok(());
        }
        self.propose_expecting(MetadataCommand::Backup(BackupCommand { folder, change })).await
    }

    /// The time from one run of a job to the next.
    pub(super) fn job_interval_ms(&self, job: Job) -> u64 {
        let metadata = self.host.metadata();
        let window_ms = metadata.settings().backup_window_ms();
        let scrub_ms = metadata.settings().scrub_interval_ms();
        let collect_ms =
            limits::BACKUP_COLLECT_MS_MAX.min(window_ms / limits::BACKUP_COLLECT_DIVISOR);
        match job {
            Job::Round => metadata.settings().backup_interval_ms(),
            Job::Collection => collect_ms,
            Job::Check => collect_ms.min(scrub_ms),
            Job::Scrub => scrub_ms,
        }
    }

    /// The latest manifest, if this node should run the job now. `tried` is its last attempt.
    fn due(&self, job: Job, tried: &mut Option<Instant>) -> Option<(ClusterId, Arc<Manifest>)> {
        let (folder, latest) = self.rounds.latest.borrow().clone()?;
        let state = self.job_state(job);
        let interval_ms = self.job_interval_ms(job);
        let last_ms = if state.done_ms > 0 { state.done_ms } else { latest.since_ms };
        let pause_ms = interval_ms.min(limits::BACKUP_JOB_RETRY_MS);
        let is_due = (state.failure.is_some()
            || self.host.clock().now_ms().abs_diff(last_ms) >= interval_ms)
            && tried.is_none_or(|at| at.elapsed().as_millis() >= pause_ms.into())
            && latest.since_ms > 0
            && self.host.leads_metadata()
            && self.host.archive.folder() == folder
            && self.successor().is_none();
        is_due.then(|| *tried = Some(Instant::now())).map(|()| (folder, latest))
    }

    /// Returns the last erasure whose records have left the store.
    async fn collect(
        &self,
        collector: &mut Collector,
        folder: ClusterId,
        latest: &Manifest,
    ) -> StepResult<u64> {
        let rounds = &self.rounds;
        let backup = self.host.archive.proven().await?;
        // The newest moment that has all groups stays, however old it is.
        let old_ms = self
            .host
            .clock()
            .now_ms()
            .saturating_sub(self.host.metadata().settings().backup_window_ms());
        let old_ms = through_ms(latest).unwrap_or(0).min(old_ms);
        let first = backup.finished_by(latest.oldest..=latest.sequence, old_ms).await?;
        let Some(first) = first.filter(|_| backup.folder == folder) else { return Ok(0) };
        let oldest = backup.settled(&first, first.groups.iter(), latest.oldest).await?;
        self.note_for_round(folder, |notes| notes.oldest = (oldest.sequence, first.finished_ms));
        let mut published = rounds.latest.subscribe();
        let published = published.wait_for(|current| {
            current
                .as_ref()
                .is_some_and(|(own, manifest)| *own == folder && manifest.oldest >= oldest.sequence)
        });
        let published =
            timeout(MARK_TIMEOUT * 8, published).await.ok().and_then(|waited| waited.ok()?.clone());
        let (_, latest) = published.ok_or_else(|| failed("no round has ended"))?;
        let collected = collector.collect(&backup, &oldest, &latest).await?;
        // An empty listing of another store proves nothing.
        self.host.archive.proven().await?;
        tracing::debug!(
            ?collected,
            oldest = oldest.sequence,
            "old objects of the backup are deleted"
        );
        Ok(if self.has_predecessor().await { 0 } else { collected.erased_id_last })
    }

    async fn scrub_store(&self, folder: ClusterId, is_quick: bool) -> StepResult<()> {
        let mut backup = self.with_sources(self.host.archive.proven().await?).await;
        let rate = self.host.metadata().settings().scrub_bytes_per_second();
        for store in backup.others.values_mut().chain([&mut backup.store]) {
            *store = store.clone().paced(rate, limits::STORE_SCRUB_REQUEST);
        }
        let verified = backup.verify(is_quick, |_| {}).await?;
        self.host.archive.proven().await?;
        if let Some(first) = verified.faults.first() {
            tracing::warn!(count = verified.faults.len(), first, "the store has lost objects");
        }
        let verified = Arc::new(verified);
        // The job is done only when a manifest has what it has found.
        let mut is_noted = false;
        while !is_noted {
            // The check and the scrub share this slot, so the other job may hold it.
            self.note_for_round(folder, |notes| {
                is_noted = Arc::ptr_eq(notes.scrubbed.get_or_insert(verified.clone()), &verified);
            });
            sleep(limits::BACKUP_PAUSE_MIN).await;
        }
        while Arc::strong_count(&verified) > 1 {
            sleep(limits::BACKUP_PAUSE_MIN).await;
        }
        Ok(())
    }

    fn note_for_round(&self, folder: ClusterId, change: impl FnOnce(&mut Notes)) {
        let notes = &mut *self.rounds.notes.lock();
        if notes.folder != Some(folder) {
            *notes = Notes { folder: Some(folder), ..Notes::default() };
        }
        let before = (notes.oldest, notes.scrubbed.is_some());
        change(notes);
        if (notes.oldest, notes.scrubbed.is_some()) != before {
            self.rounds.wanted.notify_one();
        }
    }
}
