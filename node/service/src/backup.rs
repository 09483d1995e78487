//! The calls of backups and restores, and what the health check says of the object store.

use futures::FutureExt as _;
use node_core::settings::{Edit, Scope, Settings};
use quipu_proto::peer::v1 as pb;
use quipu_proto::v1::{BackupStatus, ErrorCode, RestoreProgress, RestoreRequest};
use tokio::time::Instant;

use crate::access::{Operation, Resource};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext, names, route};
use node_replica::cluster_node::{ClusterNode, StepError};
use node_runtime::limits;

pub fn describe(ctx: &RequestContext) -> ApiResult<BackupStatus> {
    ctx.allow(Operation::Describe, Resource::CLUSTER)?;
    visible(ctx, ctx.cluster_node()?.backup_status())
}

/// The answer's `now_ms` is the moment that the backup must reach. The caller has checked the
/// permission.
pub async fn back_up(ctx: &RequestContext) -> ApiResult<BackupStatus> {
    let (node, deadline) = (ctx.cluster_node()?, Instant::now() + limits::BACKUP_AWAITED);
    if route::fresh_metadata(&node, deadline).await?.settings().object_store().is_none() {
        return Err(ApiError::invalid("this cluster has no backup; run `quipu backup enable`"));
    }
    let now_ms = node.back_up(deadline).await.map_err(of_step)?;
    visible(ctx, BackupStatus { now_ms, ..node.backup_status() })
}

/// It can bring back users and any topic, so it needs the permission to change users too.
pub async fn restore(ctx: &RequestContext, request: RestoreRequest) -> ApiResult<RestoreProgress> {
    let node = ctx.cluster_node()?;
    ctx.allow(Operation::ClusterAction, Resource::CLUSTER)?;
    let RestoreRequest { store, at_ms, topic, new_name, .. } = &request;
    let what = format!("restore topic={topic:?} as={new_name:?} at_ms={at_ms:?}");
    let checked = || {
        let edit = Edit::parse("object.store.url", store);
        let edited = Settings::default().edited(&Scope::Cluster, &[edit]);
        edited.map_err(|error| ApiError::invalid(error.to_string()))?;
        if topic.is_empty() && !new_name.is_empty() {
            return Err(ApiError::invalid("a new name needs the topic that gets it"));
        }
        [topic, new_name]
            .into_iter()
            .filter(|it| !it.is_empty())
            .try_for_each(|it| names::topic(it).map(drop))
    };
    let checked = checked();
    let restored = async {
        checked?;
        node.restore(request.clone()).await.map_err(of_step)
    };
    ctx.run_audited(Operation::Alter, Resource::CLUSTER, what, ctx.unless_stopped(restored).boxed())
        .await
}

pub(crate) fn concerns(node: &ClusterNode) -> Vec<pb::Concern> {
    let concern = |trouble: &str, is_warning, what, advice: &str| pb::Concern {
        trouble: trouble.to_owned(),
        is_warning,
        what,
        advice: advice.to_owned(),
    };
    let failing = node.store_failure().map(|error| {
        let advice = "check the store and the node's credentials; the disks keep all new records \
                      meanwhile, and will fill";
        concern("store_failing", true, error, advice)
    });
    let damaged = node.store_damage().map(|error| {
        concern("store_damaged", true, error, "put the object back, or trim its records")
    });
    let behind = node.backup_overdue().map(|(age, mut problems)| {
        problems.insert(0, format!("the backup is {} s old", age.as_secs()));
        concern("backup_behind", true, problems.join("; "), "see `quipu backup status`")
    });
    let first = node.awaits_first_backup().then(|| {
        let what = "the first backup is not complete".to_owned();
        concern("backup_incomplete", false, what, "see `quipu backup status`")
    });
    [failing, damaged, behind, first].into_iter().flatten().collect()
}

/// Leaves out the topics that the caller may not know of.
fn visible(ctx: &RequestContext, mut status: BackupStatus) -> ApiResult<BackupStatus> {
    let is_visible = ctx.visibility_filter()?;
    let knows =
        |topic: &str| names::topic(topic).is_ok_and(|it| is_visible(crate::access::topic(&it)));
    status.topics.retain(|it| knows(&it.topic));
    status.deleted.retain(|it| knows(&it.topic));
    Ok(status)
}

fn of_step(error: StepError) -> ApiError {
    match error {
        StepError::Refused(why) => ApiError::invalid(why),
        StepError::Failed(why) => ApiError::new(ErrorCode::TimedOut, format!("{why}; ask again")),
    }
}
