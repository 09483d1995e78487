//! The continuous backup, and restores from it (docs/adr/0020-object-store.md).
//!
//! The metadata's leader runs the rounds and the restores; every node does its part on request.
//!
//! - here: the requests between nodes; `store`: binds the cluster to a store.
//! - `rounds`, and `jobs` beside them: on the metadata's leader; `status`: what they report.
//! - `uploads`: a node's entries in a round; `bases`: its snapshots, in the background.
//! - `restore`: makes topics of a backup; `fence`: stops the cluster that had them.

mod bases;
mod fence;
mod jobs;
mod restore;
mod rounds;
mod status;
mod store;
mod uploads;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use node_core::ids::{ClusterId, GroupId, NodeUuid, TopicName};
use node_core::metadata::{Job as StoreJob, MetadataCommand, MetadataOutcome, MetadataState};
use node_objects::StoreError;
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::peer::v1::{self as pb, BackupResponse};
use quipu_proto::v1::{BackupStatus, RestoreWithRequest};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use self::restore::Restorer;
pub use self::status::Status;
use node_cluster::{LocalReplica, ReplicaHost, Seeder};
use node_coordinator::Coordinators;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

/// A node's part in the backup and in restores.
pub struct Backups {
    host: Arc<ReplicaHost>,
    coordinators: Arc<Coordinators>,
    rounds: rounds::Rounds,
    jobs: jobs::Jobs,
    bases: bases::Bases,
    fence: fence::Fence,
    restores: restore::Restores,
    seeds: restore::Seeds,
}

/// Why a step of a backup or a restore has failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StepError {
    /// A repeat would fail too.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
}

type StepResult<T> = Result<T, StepError>;

/// Asks the metadata's leader for a round when a pass of this node waits for one, and keeps the
/// backup's metrics current.
struct RoundRequests {
    backups: Arc<Backups>,
    is_wanted: bool,
    /// The backup's folder, and since when this node has known it to be in use.
    folder: ClusterId,
    on_since_ms: u64,
}

async fn start_jobs(backups: Arc<Backups>) {
    backups.host.jobs().spawn(backups.clone().check_fence_at_start());
    backups.host.jobs().start(restore::Resumer::new(&backups));
    let has_store = |metadata: &Arc<MetadataState>| metadata.settings().object_store().is_some();
    drop(backups.host.watch_metadata().wait_for(has_store).await);
    backups.host.jobs().start(rounds::RoundJob::new(&backups));
    for job in [StoreJob::Collection, StoreJob::Check, StoreJob::Scrub] {
        backups.host.jobs().start(jobs::StoreMaintenance::new(&backups, job));
    }
    backups.host.jobs().start(RoundRequests {
        backups: backups.clone(),
        // This node purges nothing before it has heard of a round.
        is_wanted: true,
        folder: backups.host.archive.folder(),
        on_since_ms: backups.host.clock().now_ms(),
    });
}

impl Job for RoundRequests {
    fn name(&self) -> &'static str {
        "backup_requests"
    }

    async fn tick(&mut self) -> Tick {
        let backups = &self.backups;
        if std::mem::take(&mut self.is_wanted) {
            // A pass that gets no round asks again.
            drop(backups.ask_leader(Step::Now(true)).await);
            sleep(limits::BACKUP_PAUSE_MIN).await;
        }
        if !backups.host.archive.is_on() || backups.host.archive.folder() != self.folder {
            self.folder = backups.host.archive.folder();
            self.on_since_ms = backups.host.clock().now_ms();
        }
        backups.status().set_backup_metrics(self.on_since_ms);
        Ok(())
    }

    fn pause(&self) -> Pause {
        Pause::up_to(limits::CLEANER_INTERVAL)
    }

    async fn wakeup(&mut self) {
        self.backups.host.archive.round_wanted.notified().await;
        self.is_wanted = true;
    }
}

impl Seeder for Backups {
    fn seed(self: Arc<Self>, replica: &mut LocalReplica) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(
            async move { self.restorer().seed(replica).await.map_err(|error| error.to_string()) },
        )
    }

    fn is_seeding(&self) -> bool {
        self.seeds.is_seeding()
    }
}

impl Backups {
    pub fn new(host: Arc<ReplicaHost>, coordinators: Arc<Coordinators>) -> Arc<Self> {
        Arc::new(Self {
            host,
            coordinators,
            rounds: rounds::Rounds::default(),
            jobs: jobs::Jobs::default(),
            bases: bases::Bases::default(),
            fence: fence::Fence::default(),
            restores: restore::Restores::default(),
            seeds: restore::Seeds::default(),
        })
    }

    /// Most jobs begin once the cluster has an object store.
    pub fn start_jobs(self: &Arc<Self>) {
        self.host.jobs().spawn(start_jobs(self.clone()));
    }

    pub fn restorer(self: &Arc<Self>) -> Restorer<'_> {
        Restorer { backups: self, host: &self.host }
    }

    pub fn status(&self) -> Status<'_> {
        Status { backups: self, host: &self.host }
    }

    /// Asks for a round, and waits until the backup has all that is committed now, or until the
    /// deadline. Returns the moment that a round without problems must reach for that: a group that
    /// has missed a moment's round is cut by its leader's clock, which may be ahead.
    pub async fn back_up(self: &Arc<Self>, deadline: Instant) -> StepResult<u64> {
        self.back_up_until(deadline, has_reached).await
    }

    /// Gives the backup a short time to catch up, if there is one.
    async fn try_to_back_up(self: &Arc<Self>) {
        self.try_to_back_up_until(Instant::now() + limits::BACKUP_AWAITED).await;
    }

    /// Lets the backup catch up until the deadline, if there is one.
    pub async fn try_to_back_up_until(self: &Arc<Self>, deadline: Instant) {
        if self.host.archive.is_on() && self.host.archive.check_up().is_ok() {
            drop(self.back_up(deadline).await);
        }
    }

    /// Lets the backup take a topic's records until the deadline. Says so if it may lack some.
    pub async fn back_up_topic(
        self: &Arc<Self>,
        topic: &TopicName,
        deadline: Instant,
    ) -> Option<String> {
        if !self.host.archive.is_on() {
            return None;
        }
        let through_ms = |status: &BackupStatus| {
            let own = status.topics.iter().find(|storage| storage.topic == topic.as_str());
            own.map(|own| own.through_ms).filter(|_| status.through_ms.is_some())
        };
        let is_damaged =
            |status: &BackupStatus| status.damaged.iter().any(|name| name == topic.as_str());
        let has_topic = |status: &BackupStatus, ms| {
            has_reached(status, ms) || (through_ms(status) >= Some(ms) && !is_damaged(status))
        };
        // No round completes a damaged topic, and its owner must be able to delete it.
        let ends_wait = |status: &BackupStatus, ms| is_damaged(status) || has_topic(status, ms);
        if self.host.archive.check_up().is_ok() {
            let moment_ms = self.back_up_until(deadline, ends_wait).await;
            if moment_ms.is_ok_and(|ms| has_topic(&self.status().backup_status(), ms)) {
                return None;
            }
        }
        let status = self.status().backup_status();
        let lacked = match through_ms(&status).or(status.through_ms) {
            _ if is_damaged(&status) => format!("records of {topic}, whose objects are damaged"),
            Some(ms) => format!("the records of {topic} after {}", node_backup::Moment(ms)),
            None => format!("all records of {topic}"),
        };
        Some(format!("the backup may lack {lacked}; see `quipu backup status`"))
    }

    /// Does one step for another node, or for this one.
    pub fn serve_backup(self: &Arc<Self>, step: Step) -> BoxFuture<'_, BackupResponse> {
        Box::pin(async move {
            let mut response = BackupResponse::default();
            let result = match step {
                Step::Mark(mark) => {
                    (response.marks, response.suspects) = self.mark(&mark.groups).await;
                    Ok(())
                }
                Step::Upload(upload) => {
                    self.upload(upload).await.map(|groups| response.groups = groups)
                }
                Step::Progress(progress) => {
                    let successor = progress.status.as_ref().map_or("", |status| &status.successor);
                    self.note_successor(
                        self.host.archive.folder_named(&progress.folder),
                        successor,
                    );
                    self.host.archive.note_progress(progress);
                    Ok(())
                }
                Step::Drain(_) => self.drain().await,
                Step::Now(_) => self.want_round().map(|ms| response.moment_ms = ms),
                Step::Probe(probe) => self.probe_rights(probe).await,
                Step::Commit(command) => self.restorer().commit_restored(command).await,
                Step::Forget(forget) => self.restorer().forget_offsets(forget).await,
                Step::Plan(name) => {
                    response.plan = self.seeds.encoded(&name);
                    Ok(())
                }
                Step::Restore(request) => {
                    let call = RestoreWithRequest { request: Some(request), options: None };
                    self.restorer()
                        .follow_restore(call)
                        .await
                        .map(|restore| response.restore = Some(restore))
                }
                Step::RestoreWith(call) => self
                    .restorer()
                    .follow_restore(call)
                    .await
                    .map(|restore| response.restore = Some(restore)),
            };
            response.is_refused = matches!(result, Err(StepError::Refused(_)));
            response.failure = result.err().map(|error| error.to_string());
            response
        })
    }

    async fn back_up_until(
        self: &Arc<Self>,
        deadline: Instant,
        is_reached: impl Fn(&BackupStatus, u64) -> bool,
    ) -> StepResult<u64> {
        // The leader may be new, and not know of a round whose clock was ahead of its own.
        let known_ms = self.status().known_through_ms().unwrap_or(0);
        let asked = timeout_at(deadline, self.ask_leader(Step::Now(true))).await;
        let answer = asked.map_err(|_| failed("the metadata's leader does not answer"))??;
        let moment_ms = answer.moment_ms.max(known_ms + 1);
        let mut progress = self.host.archive.progress.subscribe();
        while !self
            .host
            .archive
            .progress()
            .status
            .as_ref()
            .is_some_and(|status| is_reached(status, moment_ms))
            && timeout_at(deadline, progress.changed()).await.is_ok()
        {}
        Ok(moment_ms)
    }

    async fn propose_expecting(&self, command: MetadataCommand) -> StepResult<()> {
        use MetadataOutcome::{
            AccessChanged, Configured, ErasureBegun, SettingsStale, TopicCreated, TopicExists,
            TopicNotGone,
        };
        match self.host.propose(command, Instant::now() + limits::CALL_WITHIN).await? {
            AccessChanged | Configured | TopicCreated | ErasureBegun { .. } => Ok(()),
            SettingsStale => Err(failed("the metadata is changing")),
            TopicNotGone => Err(failed("a deleted topic of the same name still has replicas")),
            TopicExists { .. } => Err(refused("a topic of the same name was created meanwhile")),
            outcome => Err(refused(format!("the cluster has refused a step: {outcome:?}"))),
        }
    }

    fn is_recovering(&self) -> bool {
        let metadata = self.host.metadata();
        metadata.cluster_id() != Some(self.host.cluster_id())
            || metadata.restores().running.as_ref().is_some_and(|restore| restore.plan.is_empty())
    }

    async fn linearizable_metadata(&self) -> StepResult<Arc<MetadataState>> {
        Ok(self.host.fresh_metadata(Instant::now() + limits::CALL_WITHIN).await?)
    }

    /// Asks a node to do a step. Ends early if the node is found dead. A failure names the node.
    async fn ask(
        self: &Arc<Self>,
        node: NodeUuid,
        step: Step,
        within: Duration,
    ) -> StepResult<BackupResponse> {
        let name =
            self.host.label_of(node).map_or_else(|| node.to_string(), |label| label.to_string());
        let silent = || failed(format!("node {name} does not answer"));
        let response = if node == self.host.me() {
            timeout(within, self.serve_backup(step)).await.map_err(|_| silent())?
        } else {
            let request =
                pb::BackupRequest { cluster_id: self.host.cluster_id().into(), step: Some(step) };
            let link = self.host.peer(node).ok_or_else(silent)?;
            let dead = async {
                while !self.host.liveness().was_found_dead(node) {
                    sleep(limits::CLEANER_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                response = link.backup(request, within) => response.map_err(|_| silent())?,
                () = dead => return Err(silent()),
            }
        };
        match response.failure {
            Some(why) if response.is_refused => Err(StepError::Refused(why)),
            Some(why) => Err(failed(format!("node {name}: {why}"))),
            None => Ok(response),
        }
    }

    async fn ask_all(
        self: &Arc<Self>,
        step: Step,
        within: Duration,
    ) -> Vec<(NodeUuid, StepResult<BackupResponse>)> {
        let nodes = Vec::from_iter(self.host.metadata().members().map(|(node, _)| node));
        let live = nodes
            .into_iter()
            .filter(|node| *node == self.host.me() || self.host.liveness().is_alive(*node));
        let ask = |node| (node, self.ask(node, step.clone(), within));
        join_all(live.map(ask).map(|(node, answer)| async move { (node, answer.await) })).await
    }

    async fn ask_leader(self: &Arc<Self>, step: Step) -> StepResult<BackupResponse> {
        self.ask_leader_of(GroupId::METADATA, step).await
    }

    async fn ask_leader_of(
        self: &Arc<Self>,
        group: GroupId,
        step: Step,
    ) -> StepResult<BackupResponse> {
        let leader =
            self.host.live_leader_of(group).ok_or_else(|| failed("a leader is being elected"))?;
        self.ask(leader.0.node, step, limits::CALL_WITHIN).await
    }
}

fn has_reached(status: &BackupStatus, moment_ms: u64) -> bool {
    status.through_ms >= Some(moment_ms) && status.problems.is_empty()
}

fn refused(why: impl ToString) -> StepError {
    StepError::Refused(why.to_string())
}

fn failed(why: impl ToString) -> StepError {
    StepError::Failed(why.to_string())
}

macro_rules! fails_a_step {
    ($($error:ty),+) => {$(
        impl From<$error> for StepError {
            fn from(error: $error) -> Self {
                failed(error)
            }
        }
    )+};
}
fails_a_step!(StoreError, std::io::Error, node_raft::RaftGroupError, node_storage::StorageError);
fails_a_step!(node_core::codec::DecodeError);

impl From<node_backup::BackupError> for StepError {
    fn from(error: node_backup::BackupError) -> Self {
        match error {
            node_backup::BackupError::Store(StoreError::Failed(_)) => failed(error),
            _ => Self::Refused(error.to_string()),
        }
    }
}
