//! The continuous backup, and restores from it (docs/adr/0020-object-store.md).
//!
//! The metadata's leader runs the rounds and the restores; every node does its part on request.
//!
//! - here: the requests between nodes, and the check of a new store.
//! - `rounds`: on the metadata's leader; `status`: what a round reports.
//! - `uploads`: a node's entries in a round; `bases`: its snapshots, in the background.
//! - `restore`: creates the topics and offsets of a plan; `seed`: fills their first replicas.

mod bases;
mod restore;
mod rounds;
mod seed;
mod status;
mod uploads;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use node_backup::Backup;
use node_core::ids::{GroupId, NodeUuid};
use node_objects::{PutMode, StoreError};
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::peer::v1::{self as pb, BackupResponse};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::ClusterNode;
use crate::archive::MARKER;
use node_runtime::env::random_u64;
use node_runtime::limits;

#[derive(Default)]
pub(super) struct BackupState {
    rounds: rounds::Rounds,
    bases: bases::Bases,
    restores: restore::Restores,
    seeds: seed::Seeds,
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

impl ClusterNode {
    pub(super) async fn run_backup(self: Arc<Self>) {
        drop(self.watch_metadata().wait_for(|it| it.settings().object_store().is_some()).await);
        self.spawn(self.clone().run_rounds());
        self.spawn(self.clone().run_collections());
        // This node purges nothing before it has heard of a round.
        self.archive.round_wanted.notify_one();
        loop {
            let wanted = timeout(limits::CLEANER_INTERVAL, self.archive.round_wanted.notified());
            if wanted.await.is_ok() {
                drop(self.ask_leader(Step::Now(true)).await);
                sleep(limits::BACKUP_PAUSE_MIN).await;
            }
            self.set_backup_age();
        }
    }

    /// Asks for a round, and waits until the backup has all that is committed now, or until the
    /// deadline. Returns the moment that a round without problems must reach for that: a group that
    /// has missed a moment's round is cut by its leader's clock, which may be ahead.
    pub async fn back_up(self: &Arc<Self>, deadline: Instant) -> StepResult<u64> {
        // The leader may be new, and not know of a round whose clock was ahead of its own.
        let known_ms = self.backup_status().through_ms.unwrap_or(0);
        let asked = timeout_at(deadline, self.ask_leader(Step::Now(true))).await;
        let answer = asked.map_err(|_| failed("the metadata's leader does not answer"))??;
        let moment_ms = answer.moment_ms.max(known_ms + 1);
        let mut progress = self.archive.progress.subscribe();
        let reached = progress.wait_for(|progress| {
            let status = progress.status.as_ref();
            status.is_some_and(|it| it.through_ms >= Some(moment_ms) && it.problems.is_empty())
        });
        drop(timeout_at(deadline, reached).await);
        Ok(moment_ms)
    }

    /// Gives the backup a short time to catch up, if there is one.
    pub async fn try_to_back_up(self: &Arc<Self>) {
        if self.archive.is_on() && self.archive.check_up().is_ok() {
            drop(self.back_up(Instant::now() + limits::BACKUP_AWAITED).await);
        }
    }

    /// Checks that `url` can be the cluster's store: it creates objects only once, all live nodes
    /// see the same objects, and it has those of the store before it.
    pub async fn accept_store(self: &Arc<Self>, url: &str) -> Result<(), String> {
        let checked = timeout(limits::STORE_PROBE_WITHIN, self.probe_store(url)).await;
        let late = |_| Err(failed("it does not answer; check its address and the credentials"));
        checked.unwrap_or_else(late).map_err(|error| format!("{url} can't be used: {error}"))
    }

    /// Does one step for another node, or for this one.
    pub fn serve_backup(self: &Arc<Self>, step: Step) -> BoxFuture<'_, BackupResponse> {
        Box::pin(async move {
            let mut response = BackupResponse::default();
            let result = match step {
                Step::Mark(mark) => {
                    response.marks = self.mark(&mark.groups).await;
                    Ok(())
                }
                Step::Upload(upload) => self.upload(upload).await.map(|it| response.groups = it),
                Step::Progress(progress) => {
                    self.archive.note_progress(progress);
                    Ok(())
                }
                Step::Now(_) => self.want_round().map(|ms| response.moment_ms = ms),
                Step::Probe(pb::ProbeStore { url, object }) => {
                    let read = async { self.archive.connect(&url).await?.get(&object).await };
                    read.await.map(drop).map_err(StepError::from)
                }
                Step::Commit(command) => self.commit_restored(command).await,
                Step::Restore(request) => {
                    self.follow_restore(request).await.map(|it| response.restore = Some(it))
                }
            };
            response.is_refused = matches!(result, Err(StepError::Refused(_)));
            response.failure = result.err().map(|error| error.to_string());
            response
        })
    }

    async fn probe_store(self: &Arc<Self>, url: &str) -> StepResult<()> {
        let store = self.archive.connect(url).await?;
        let backup = Backup { store: store.clone(), cluster: self.cluster_id };
        if self.archive.is_on() && backup.latest().await?.is_none() {
            return Err(failed("it lacks this cluster's backup; copy all objects there first"));
        }
        let object = format!("probes/{:016x}", random_u64());
        let put = |name, mode| store.put(name, vec![Bytes::from_static(b"Quipu\n")], mode);
        put(&object, PutMode::Overwrite).await?;
        let again = put(&object, PutMode::Create).await;
        let probe = pb::ProbeStore { url: url.to_owned(), object: object.clone() };
        let reads = self.ask_all(Step::Probe(probe), limits::STORE_PROBE_WITHIN).await;
        store.delete(std::slice::from_ref(&object)).await?;
        match again {
            Err(StoreError::Exists(_)) => {}
            Err(error) => return Err(error.into()),
            Ok(()) => return Err(failed("it ignores conditional writes (If-None-Match)")),
        }
        if let Some(error) = reads.into_iter().find_map(|(_, read)| read.err()) {
            return Err(failed(format!("all nodes must see the same objects, but {error}")));
        }
        Ok(put(MARKER, PutMode::Overwrite).await?)
    }

    /// Ends early if the node is found dead. A failure names the node.
    async fn ask(
        self: &Arc<Self>,
        node: NodeUuid,
        step: Step,
        within: Duration,
    ) -> StepResult<BackupResponse> {
        let name = self.label_of(node).map_or_else(|| node.to_string(), |label| label.to_string());
        let silent = || failed(format!("node {name} does not answer"));
        let response = if node == self.me() {
            timeout(within, self.serve_backup(step)).await.map_err(|_| silent())?
        } else {
            let request =
                pb::BackupRequest { cluster_id: self.cluster_id.into(), step: Some(step) };
            let link = self.peer(node).ok_or_else(silent)?;
            let dead = async {
                while !self.liveness.was_found_dead(node) {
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
        let nodes = Vec::from_iter(self.metadata().members().map(|(node, _)| node));
        let live = nodes.into_iter().filter(|it| *it == self.me() || self.liveness.is_alive(*it));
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
            self.live_leader_of(group).ok_or_else(|| failed("a leader is being elected"))?;
        self.ask(leader.0.node, step, limits::CALL_WITHIN).await
    }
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
