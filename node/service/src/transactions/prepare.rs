//! The first phase of an atomic append: a participant's leader checks, locks and logs its share.

use std::sync::Arc;

use futures::future::BoxFuture;
use node_core::groups::{GroupCommand, GroupOutcome};
use node_core::ids::GroupId;
use node_core::transactions::{Session, Transaction};
use quipu_proto::peer::v1::prepare_request::Share;
use quipu_proto::peer::v1::{PreparePart, PrepareRequest, PrepareResponse};
use quipu_proto::v1::{self, ErrorCode};
use tokio::time::Instant;

use super::{Scope, check_level};
use crate::append::{Append, AppendRequest, Appended, parse_load_token};
use crate::error::{ApiError, Detail};
use crate::groups::Positions;
use crate::groups::coordinator::{group_error, of_outcome};
use crate::{ApiResult, KeyVersion, names, route};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// Prepares a share on its participant's leader, on this node or another.
pub(super) async fn prepare(
    node: &Arc<ClusterNode>,
    request: PrepareRequest,
) -> ApiResult<PrepareResponse> {
    let no_leader = || ApiError::not_leader("a partition or group of the append", None);
    let (leader, _) = node.live_leader_of(GroupId(request.group)).ok_or_else(no_leader)?;
    if leader.node == node.me() {
        return prepare_here(node, request).await;
    }
    let request = PrepareRequest { cluster_id: node.cluster_id().into(), ..request };
    let link = node.peer(leader.node).ok_or_else(no_leader)?;
    let response =
        link.prepare(request).await.map_err(|_| ApiError::outcome_unknown("the append", true))?;
    let Some(error) = response.error else { return Ok(response) };
    let detail = |v1::KeyVersion { key, version }| Detail::KeyVersion { key, version };
    Err(ApiError::new(error.code(), error.message)
        .with(error.key_version.map_or(Detail::None, detail)))
}

/// Checks no permission.
pub fn prepare_here(
    node: &Arc<ClusterNode>,
    request: PrepareRequest,
) -> BoxFuture<'_, ApiResult<PrepareResponse>> {
    Box::pin(async move {
        check_level(node).await?;
        let command = match request.share.ok_or_else(malformed)? {
            Share::Part(part) => return prepare_part(node, GroupId(request.group), part).await,
            Share::Offsets(command) => GroupCommand::decode(command),
        };
        let Ok(GroupCommand::Stage(stage)) = command else { return Err(malformed()) };
        let groups = request.offset_groups.into_iter().map(GroupId).collect();
        let positions = Positions { commit: stage.commit.clone(), groups };
        let (group, deadline) =
            (&positions.commit.group, Instant::now() + limits::TRANSACTION_CALL_WITHIN);
        // The offsets are bound to the topics that this leader knows, so it must not lag.
        check_topics(node, &positions, deadline).await?;
        let outcome = node.coordinators().stage_offsets(stage, deadline).await;
        let outcome = outcome.map_err(|failure| group_error(node, group, failure, deadline))?;
        // AFTER staging: if this leader sees a deletion only later, it discards the offsets then.
        check_topics(node, &positions, deadline).await?;
        match outcome {
            GroupOutcome::Committed => Ok(PrepareResponse::default()),
            refused => Err(of_outcome(group, &refused)),
        }
    })
}

/// Rejects offsets of a topic that was deleted since the append arrived.
async fn check_topics(
    node: &ClusterNode,
    positions: &Positions,
    deadline: Instant,
) -> ApiResult<()> {
    if positions.check_topics(&node.metadata()).is_ok() {
        return Ok(());
    }
    let fresh = route::fresh_metadata(node, deadline).await;
    positions.check_topics(&*fresh.map_err(|_| ApiError::too_late("the append"))?)
}

async fn prepare_part(
    node: &Arc<ClusterNode>,
    participant: GroupId,
    request: PreparePart,
) -> ApiResult<PrepareResponse> {
    let PreparePart { producer_id, producer_epoch, attempt, part, waits, user } = request;
    let (session, part) =
        Session::new(producer_id, producer_epoch).zip(part).ok_or_else(malformed)?;
    let load_token = parse_load_token(&part.load_token, part.expect_versions.len())?;
    let expected = |v1::KeyVersion { key, version }| KeyVersion { key, version };
    let append = Append {
        partition: names::partition(&part.topic, part.partition)?,
        batch: part.batch,
        expect_end_offset: None,
        expect_versions: part.expect_versions.into_iter().map(expected).collect(),
        within: limits::TRANSACTION_CALL_WITHIN,
    };
    let transaction = Transaction { id: None, session, number: attempt };
    let scope = Scope::Atomic { transaction, participant, waits };
    let pending = AppendRequest::within(scope, load_token)
        .validate_and_enqueue(node.clone(), append, user.as_deref(), Instant::now(), None)
        .await?;
    let Appended { base_offset, repeats, .. } = pending.answer().await?;
    let duplicates = repeats.indexes.iter().map(|index| repeats.offsets[*index as usize]).collect();
    Ok(PrepareResponse { base_offset, duplicates, error: None })
}

fn malformed() -> ApiError {
    ApiError::new(ErrorCode::InvalidArgument, "a share of an atomic append is malformed")
}
