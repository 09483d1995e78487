//! The calls of backups and restores, and what the health check says of the object store.

use std::time::Duration;

use futures::FutureExt as _;
use node_core::access::SYSTEM_TOPIC_IDS;
use node_core::ids::TopicName;
use node_core::metadata::BackupRecord;
use node_core::settings::{Edit, Scope, Settings};
use quipu_proto::peer::v1 as pb;
use quipu_proto::v1::{
    BackupStatus, ErrorCode, RestoreOptions, RestoreProgress, RestoreRequest, RestoreWithRequest,
};
use tokio::time::Instant;

use crate::access::{Operation, Resource};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext, names, route};
use node_replica::cluster_node::{ClusterNode, StepError};
use node_runtime::limits;

const UNFENCE: &str =
    "use that cluster, or run `quipu backup enable --anew` here if this one should go on";
const HANDED_OVER: &str = "this cluster is being handed over, so appends are refused";
const FINISH_HAND_OVER: &str =
    "run `quipu restore` on the next cluster, or `quipu backup enable --anew` here to go on";

/// The end of a wait for the backup that begins now. It leaves a third of the caller's timeout for
/// the rest of the call, which the caller would otherwise cancel in every attempt.
pub(crate) fn wait_deadline(arrived: Instant, timeout: Option<Duration>) -> Instant {
    let share = timeout.map_or(Duration::MAX, |timeout| timeout / 3 * 2);
    Instant::now() + share.saturating_sub(arrived.elapsed()).min(limits::BACKUP_AWAITED)
}

pub fn describe(ctx: &RequestContext) -> ApiResult<BackupStatus> {
    ctx.allow(Operation::Describe, Resource::CLUSTER)?;
    visible(ctx, ctx.cluster_node()?.backups().status().backup_status())
}

/// The answer's `now_ms` is the moment that the backup must reach. The caller has checked the
/// permission.
pub async fn back_up(ctx: &RequestContext, timeout: Option<Duration>) -> ApiResult<BackupStatus> {
    let node = ctx.cluster_node()?;
    let deadline = wait_deadline(Instant::now(), timeout);
    if route::fresh_metadata(&node, deadline).await?.settings().object_store().is_none() {
        return Err(no_backup());
    }
    let successor = node.backups().fenced_by().await;
    if let Some(successor) = successor.filter(|it| *it != BackupRecord::AWAITED_SUCCESSOR) {
        return Err(ApiError::invalid(format!("cluster {successor} has taken over; {UNFENCE}")));
    }
    let now_ms = node.backups().back_up(deadline).await.map_err(of_step)?;
    visible(ctx, BackupStatus { now_ms, ..node.backups().status().backup_status() })
}

/// It needs the same permissions as any other change of the store.
pub async fn begin(ctx: &RequestContext, store: &str) -> ApiResult<BackupStatus> {
    let node = ctx.cluster_node()?;
    ctx.allow(Operation::ClusterAction, Resource::CLUSTER)?;
    // A URL that is refused may have a login.
    let checked = check_url(store);
    let what =
        format!("begin a backup in {}", checked.as_ref().map_or("an invalid URL", |()| store));
    let begun = async {
        checked?;
        if store.is_empty() {
            return Err(ApiError::invalid("store: name the object store"));
        }
        node.backups().begin_backup(store).await.map_err(of_step)?;
        visible(ctx, node.backups().status().backup_status())
    };
    ctx.run_audited(Operation::Alter, Resource::CLUSTER, what, ctx.unless_stopped(begun).boxed())
        .await
}

/// It needs the same permissions as a new backup, which ends it.
pub async fn hand_over(ctx: &RequestContext) -> ApiResult<BackupStatus> {
    let node = ctx.cluster_node()?;
    ctx.allow(Operation::ClusterAction, Resource::CLUSTER)?;
    let handed_over = async {
        let metadata = route::fresh_metadata(&node, Instant::now() + limits::CALL_WITHIN).await?;
        metadata.settings().object_store().ok_or_else(no_backup)?;
        node.backups().hand_over().await.map_err(of_step)?;
        visible(ctx, node.backups().status().backup_status())
    };
    let (what, handed_over) = ("hand over".to_owned(), ctx.unless_stopped(handed_over).boxed());
    ctx.run_audited(Operation::Alter, Resource::CLUSTER, what, handed_over).await
}

/// It can bring back users and any topic, so it needs the permission to change users too.
pub async fn restore(ctx: &RequestContext, call: RestoreWithRequest) -> ApiResult<RestoreProgress> {
    let node = ctx.cluster_node()?;
    ctx.allow(Operation::ClusterAction, Resource::CLUSTER)?;
    let RestoreRequest { store, at_ms, topic, new_name, .. } =
        call.request.clone().unwrap_or_default();
    let options = call.options.clone().unwrap_or_default();
    let RestoreOptions { rehearse, take_over, dry_run, cancel, .. } = options;
    let flags = [(dry_run, " dry_run"), (take_over, " take_over"), (cancel, " cancel")];
    let flags = String::from_iter(flags.iter().filter(|it| it.0).map(|it| it.1));
    let what = format!("restore topic={topic:?} as={new_name:?} at_ms={at_ms:?}{flags}");
    let restored = async {
        check_url(&store)?;
        let conflict = match topic.is_empty() {
            true if !new_name.is_empty() => Some("a new name needs the topic that gets it"),
            false if take_over || !options.without.is_empty() => {
                Some("only the restore of a cluster takes over, or leaves topics out")
            }
            _ => (rehearse && take_over).then_some("a rehearsal does not take over"),
        };
        if let Some(conflict) = conflict {
            return Err(ApiError::invalid(conflict));
        }
        let named = [&topic, &new_name].into_iter().filter(|it| !it.is_empty());
        named.chain(&options.without).try_for_each(|it| names::topic(it).map(drop))?;
        node.backups().restorer().restore(call).await.map_err(of_step)
    };
    ctx.run_audited(Operation::Alter, Resource::CLUSTER, what, ctx.unless_stopped(restored).boxed())
        .await
}

pub(crate) fn concerns(node: &ClusterNode) -> Vec<pb::Concern> {
    let mut concerns = Vec::new();
    let mut add = |trouble: &str, is_warning, what: Option<String>, advice: &str| {
        let (trouble, advice) = (trouble.to_owned(), advice.to_owned());
        concerns.extend(what.map(|what| pb::Concern { trouble, is_warning, what, advice }));
    };
    let advice = "check the store and the node's credentials; the disks keep all new records \
                  meanwhile, and will fill";
    add("store_failing", true, node.backups().status().store_failure(), advice);
    if !node.backups().status().speaks_for_backup() {
        return concerns;
    }
    let (status, see) = (node.backups().status().backup_status(), "see `quipu backup status`");
    let joined = |texts: Vec<String>| (!texts.is_empty()).then(|| texts.join("; "));
    let failures = status.failures.iter().map(|it| format!("its {} fails: {}", it.job, it.error));
    add("backup_failing", true, joined(failures.collect()), see);
    let damaged = joined(status.damaged).map(|it| format!("the store has lost objects of {it}"));
    let advice = "the nodes upload again what they have; put other objects back, or trim their \
                  records; `quipu backup verify` names them";
    add("store_damaged", true, damaged, advice);
    let behind = node.backups().status().backup_overdue().map(|(age, mut problems)| {
        problems.insert(0, format!("the backup is {} s old", age.as_secs()));
        problems.join("; ")
    });
    add("backup_behind", true, behind, see);
    let first = node
        .backups()
        .status()
        .awaits_first_backup()
        .then(|| "the first backup is not complete".to_owned());
    add("backup_incomplete", false, first, see);
    add("store_keeps_erased", false, joined(status.warnings), see);
    let is_awaited = status.successor == BackupRecord::AWAITED_SUCCESSOR.to_string();
    add("taken_over", true, is_awaited.then(|| HANDED_OVER.to_owned()), FINISH_HAND_OVER);
    let fenced = Some(status.successor).filter(|it| !it.is_empty() && !is_awaited);
    let fenced = fenced.map(|it| format!("cluster {it} has taken over, so appends are refused"));
    add("taken_over", true, fenced, UNFENCE);
    concerns
}

/// Refuses an append once another cluster has taken over. The cluster's own topics go on.
pub(crate) async fn check_fence(node: &ClusterNode, topic: &TopicName) -> ApiResult<()> {
    let Some(successor) = node.backups().fenced_by().await else { return Ok(()) };
    if node.metadata().topics().get(topic).is_some_and(|it| SYSTEM_TOPIC_IDS.contains(&it.id)) {
        return Ok(());
    }
    if successor == BackupRecord::AWAITED_SUCCESSOR {
        return Err(ApiError::overloaded(format!("{HANDED_OVER}; {FINISH_HAND_OVER}")));
    }
    let why =
        format!("cluster {successor} was restored from this one's backup, and has taken over");
    Err(ApiError::new(ErrorCode::PermissionDenied, format!("{why}; {UNFENCE}")))
}

fn no_backup() -> ApiError {
    ApiError::invalid("this cluster has no backup; run `quipu backup enable`")
}

fn check_url(store: &str) -> ApiResult<()> {
    let edited =
        Settings::default().edited(&Scope::Cluster, &[Edit::parse("object.store.url", store)]);
    edited.map(drop).map_err(|error| ApiError::invalid(error.to_string()))
}

/// Leaves out the topics that the caller may not know of.
fn visible(ctx: &RequestContext, mut status: BackupStatus) -> ApiResult<BackupStatus> {
    let is_visible = ctx.visibility_filter()?;
    let knows =
        |topic: &str| names::topic(topic).is_ok_and(|it| is_visible(crate::access::topic(&it)));
    status.topics.retain(|it| knows(&it.topic));
    status.deleted.retain(|it| knows(&it.topic));
    status.gaps.retain(|it| it.topic.is_empty() || knows(&it.topic));
    status.restoring.retain(|it| knows(it));
    Ok(status)
}

fn of_step(error: StepError) -> ApiError {
    match error {
        StepError::Refused(why) => ApiError::invalid(why),
        StepError::Failed(why) => ApiError::new(ErrorCode::TimedOut, format!("{why}; ask again")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_third_of_the_callers_timeout_is_left_after_the_wait() {
        let arrived = Instant::now();
        let wait_ms = |timeout_ms: Option<u64>| {
            let deadline = wait_deadline(arrived, timeout_ms.map(Duration::from_millis));
            (deadline - Instant::now()).as_millis()
        };
        let timeouts_ms = [Some(0), Some(1_800), Some(4_500), Some(u64::MAX), None];
        assert_eq!(timeouts_ms.map(wait_ms), [0, 1_200, 3_000, 3_000, 3_000]);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(timeouts_ms.map(wait_ms), [0, 0, 1_000, 3_000, 3_000]);
    }
}
