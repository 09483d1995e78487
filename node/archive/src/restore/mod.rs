//! Runs a restore on the metadata's leader, and answers those who ask for it.
//!
//! - `source`: chooses the backup, and makes the plan; `begin`: creates its topics, hidden.
//! - `seed`: fills their first replicas; `finish`: commits the offsets, and lets the topics serve.
//! - `recovery`: does that for the topics of a survivor; `level_9`: for a cluster that can't hide.
//!
//! Nothing changes before all objects are checked. From then on the metadata has the restore, and
//! each step can be repeated, so any leader goes on with it.

mod begin;
mod finish;
mod level_9;
mod recovery;
mod seed;
mod source;

use std::sync::Arc;

use bytes::Bytes;
use node_core::features::FeatureLevel;
use node_core::metadata::{MetadataCommand, MetadataState, RestoreCommand};
use parking_lot::Mutex;
use prost::Message as _;
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::v1::{RestoreOptions, RestoreProgress, RestoreRequest, RestoreWithRequest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::seed::Seeds;
use super::{StepResult, failed, refused};
use crate::Backups;
use node_cluster::ReplicaHost;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

type Progress = watch::Sender<StepResult<RestoreProgress>>;

/// The restore that runs on this node, or whose result nobody has fetched.
#[derive(Default)]
pub(super) struct Restores(Mutex<Option<Running>>);

struct Running {
    asked: Asked,
    progress: Progress,
    asked_at: Instant,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Asked {
    request: RestoreRequest,
    options: RestoreOptions,
}

/// Goes on with the restore of an earlier leader, and with a recovery.
pub(super) struct Resumer {
    backups: Arc<Backups>,
    started: Instant,
}

impl Resumer {
    pub(super) fn new(backups: &Arc<Backups>) -> Self {
        Self { backups: backups.clone(), started: Instant::now() }
    }
}

impl Job for Resumer {
    fn name(&self) -> &'static str {
        "restore"
    }

    async fn tick(&mut self) -> Tick {
        let backups = &self.backups;
        let running = backups
            .host
            .metadata()
            .restores()
            .running
            .clone()
            .filter(|_| backups.host.leads_metadata());
        let Some(restore) = running else { return Ok(()) };
        if restore.plan.is_empty() {
            let finished = Box::pin(backups.restorer().finish_recovery()).await;
            // A recovered node waits for its partitions' elections at first.
            if self.started.elapsed() >= limits::OPEN_AT_START_MAX {
                finished?;
            }
        } else if let Ok(call) = RestoreWithRequest::decode(restore.request)
            && !backups.restores.is_busy()
        {
            let running = &mut *backups.restores.0.lock();
            running.take_if(|running| running.asked_at.elapsed() > limits::RESTORE_POLL * 2);
            running.get_or_insert_with(|| backups.restorer().spawn_restore_if(&call.into(), true));
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause { min: limits::BACKUP_PAUSE_MIN, max: Pause::UNTIL_WOKEN.max }
    }

    async fn wakeup(&mut self) {
        let mut changes = self.backups.host.watch_metadata();
        drop(changes.wait_for(|metadata| metadata.restores().running.is_some()).await);
    }
}

/// Runs restores, and fills the replicas of their topics.
#[derive(Clone, Copy)]
pub struct Restorer<'a> {
    pub(crate) backups: &'a Arc<Backups>,
    pub(crate) host: &'a ReplicaHost,
}

impl Restorer<'_> {
    /// Begins a restore unless it runs or has finished, and returns how far it is.
    pub async fn restore(self, call: RestoreWithRequest) -> StepResult<RestoreProgress> {
        let step = match Asked::from(call.clone()) {
            Asked { request, options } if options == RestoreOptions::default() => {
                Step::Restore(request)
            }
            _ if self.backups.linearizable_metadata().await?.level()
                < FeatureLevel::BACKUP_RECORD =>
            {
                return Err(refused(
                    "this option needs feature level 10; run `quipu upgrade finalize`",
                ));
            }
            _ => Step::RestoreWith(call),
        };
        Ok(self.backups.ask_leader(step).await?.restore.unwrap_or_default())
    }

    pub(super) async fn follow_restore(
        self,
        call: RestoreWithRequest,
    ) -> StepResult<RestoreProgress> {
        let asked = Asked::from(call);
        if asked.options.cancel {
            return self.cancel_restore().await;
        }
        let mut progress = {
            let running = &mut *self.backups.restores.0.lock();
            running.take_if(|earlier| {
                has_ended(&earlier.progress.borrow())
                    && (earlier.asked != asked || earlier.asked_at.elapsed() > limits::CALL_WITHIN)
            });
            let running = running.get_or_insert_with(|| self.spawn_restore(&asked));
            if running.asked.identity() != asked.identity()
                || running.asked.options.dry_run != asked.options.dry_run
            {
                return Err(another_runs());
            }
            running.asked_at = Instant::now();
            running.progress.subscribe()
        };
        drop(timeout(limits::RESTORE_POLL, progress.wait_for(has_ended)).await);
        let progress = progress.borrow().clone();
        if has_ended(&progress) {
            self.backups.restores.0.lock().take_if(|running| has_ended(&running.progress.borrow()));
        }
        progress
    }

    async fn cancel_restore(self) -> StepResult<RestoreProgress> {
        let running = self.backups.linearizable_metadata().await?.restores().running.clone();
        let running = running.filter(|restore| !restore.plan.is_empty());
        let running = running.ok_or_else(|| refused("no restore is running"))?;
        let cancel = RestoreCommand::Cancel { plan: running.plan };
        self.backups.propose_expecting(MetadataCommand::Restore(cancel.into())).await?;
        Ok(RestoreProgress {
            done: true,
            ..RestoreProgress::decode(running.summary).map_err(failed)?
        })
    }

    fn spawn_restore(self, asked: &Asked) -> Running {
        self.spawn_restore_if(asked, false)
    }

    /// With `only_resumes`, it begins no restore.
    fn spawn_restore_if(self, asked: &Asked, only_resumes: bool) -> Running {
        let progress = Progress::new(Ok(RestoreProgress::default()));
        let running =
            Running { asked: asked.clone(), progress: progress.clone(), asked_at: Instant::now() };
        let backups = self.backups.clone();
        let asked = asked.clone();
        self.host.jobs().spawn(async move {
            let is_followed = |running: &Running| {
                running.asked_at.elapsed() <= limits::RESTORE_ABANDONED_AFTER
                    || backups.host.metadata().restores().running.is_some()
            };
            let abandoned = async {
                while backups.host.leads_metadata()
                    && backups.restores.0.lock().as_ref().is_some_and(is_followed)
                {
                    sleep(limits::RESTORE_POLL).await;
                }
            };
            let restoring =
                Box::pin(backups.restorer().run_restore(&asked, only_resumes, &progress));
            let result = tokio::select! {
                biased;
                () = abandoned => Err(failed("it no longer leads the restore")),
                result = restoring => result,
            };
            drop(progress.send_replace(result));
        });
        running
    }

    async fn run_restore(
        self,
        asked: &Asked,
        only_resumes: bool,
        shown: &Progress,
    ) -> StepResult<RestoreProgress> {
        let metadata = self.backups.linearizable_metadata().await?;
        if metadata.level() < FeatureLevel::OBJECT_STORE {
            return Err(refused("a restore needs feature level 9; run `quipu upgrade finalize`"));
        }
        if metadata.level() < FeatureLevel::BACKUP_RECORD {
            return self.restore_at_level_9(asked, shown).await;
        }
        if let Some(finished) = finished(&metadata, &asked.identity()) {
            return Ok(RestoreProgress { is_repeat: true, ..finished? });
        }
        let plan = match &metadata.restores().running {
            Some(running) if running.request == asked.identity() && !asked.options.dry_run => {
                running.plan.clone()
            }
            Some(_) => return Err(another_runs()),
            None if only_resumes => return Err(failed("the restore has ended")),
            None => {
                let checked = self.check_restore(asked, shown).await?;
                if asked.options.dry_run {
                    return Ok(RestoreProgress { done: true, ..checked.summary });
                }
                self.begin_restore(asked, checked).await?
            }
        };
        self.finish_restore(&plan, shown).await?;
        // The new topics' moments can be restored only after their first bases.
        self.backups.try_to_back_up().await;
        let metadata = self.backups.linearizable_metadata().await?;
        finished(&metadata, &asked.identity())
            .unwrap_or_else(|| Err(refused("the restore was cancelled")))
    }
}

impl Restores {
    /// Whether a restore runs on this node.
    pub(super) fn is_busy(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|running| !has_ended(&running.progress.borrow()))
    }
}

impl Asked {
    /// The same for two calls that make the same topics.
    fn identity(&self) -> Bytes {
        let options = RestoreOptions { dry_run: false, quick: false, ..self.options.clone() };
        let call =
            RestoreWithRequest { request: Some(self.request.clone()), options: Some(options) };
        call.encode_to_vec().into()
    }
}

impl From<RestoreWithRequest> for Asked {
    fn from(call: RestoreWithRequest) -> Self {
        Self {
            request: call.request.unwrap_or_default(),
            options: call.options.unwrap_or_default(),
        }
    }
}

fn finished(metadata: &MetadataState, request: &Bytes) -> Option<StepResult<RestoreProgress>> {
    let restore = metadata.restores().finished.iter().find(|restore| restore.request == request)?;
    Some(RestoreProgress::decode(restore.summary.clone()).map_err(failed))
}

fn has_ended(progress: &StepResult<RestoreProgress>) -> bool {
    progress.as_ref().map_or(true, |progress| progress.done)
}

fn another_runs() -> super::StepError {
    refused("another restore is running; wait for it, or run `quipu restore --cancel`")
}

fn count(count: usize) -> u32 {
    count.try_into().unwrap_or(u32::MAX)
}
