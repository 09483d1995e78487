//! The `Admin` service: checks permissions, and dispatches to `node_service`. `topics` converts the
//! calls about topics and the cluster's settings.

mod topics;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quipu_proto::v1;
use quipu_proto::v1::admin_server::Admin;
use tonic::{Request, Response, Status};

use super::login::context_of;
use super::status::answer;
use crate::status::IntoGrpc as _;
use node_service::access::{Operation, Resource};
use node_service::admin::{cluster, features, inspect, nodes, rebalance, replica};
use node_service::error::ApiError;
use node_service::{RequestContext, backup, integrity};

/// quipu.v1.Admin.
pub(super) struct AdminService;

/// Returns the caller's context, if it may describe the cluster.
fn authorize_describe<T>(request: &Request<T>) -> Result<Arc<RequestContext>, Status> {
    let ctx = context_of(request);
    ctx.allow(Operation::Describe, Resource::CLUSTER).map_err(ApiError::into_status)?;
    Ok(ctx)
}

/// The caller's timeout, if it has sent one.
pub(super) fn timeout_of<T>(request: &Request<T>) -> Option<Duration> {
    let header = request.metadata().get(quipu_proto::TIMEOUT_MS)?;
    header.to_str().ok()?.parse().ok().map(Duration::from_millis)
}

/// Runs a cluster action if the caller is authorized, and records the request in the audit log.
async fn run_cluster_action<T>(
    request: &Request<impl std::fmt::Debug>,
    action: BoxFuture<'_, Result<T, ApiError>>,
) -> Result<Response<T>, Status> {
    let what = format!("{:?}", request.get_ref());
    answer(
        context_of(request)
            .run_audited(Operation::ClusterAction, Resource::CLUSTER, what, action)
            .await,
    )
}

#[deny(clippy::missing_trait_methods, reason = "the default methods answer UNIMPLEMENTED")]
#[tonic::async_trait]
impl Admin for AdminService {
    async fn init_cluster(
        &self,
        request: Request<v1::InitClusterRequest>,
    ) -> Result<Response<v1::InitClusterResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(&request, cluster::init(&ctx, request.get_ref().clone()).boxed()).await
    }

    async fn describe_cluster(
        &self,
        request: Request<v1::DescribeClusterRequest>,
    ) -> Result<Response<v1::DescribeClusterResponse>, Status> {
        answer(cluster::describe(&context_of(&request)))
    }

    async fn health(
        &self,
        request: Request<v1::HealthRequest>,
    ) -> Result<Response<v1::HealthResponse>, Status> {
        let ctx = authorize_describe(&request)?;
        answer(ctx.unless_stopped(cluster::health(&ctx, request.get_ref())).await)
    }

    async fn inspect_node(
        &self,
        request: Request<v1::InspectNodeRequest>,
    ) -> Result<Response<v1::InspectNodeResponse>, Status> {
        answer(inspect::inspect(&*authorize_describe(&request)?))
    }

    async fn describe_traffic(
        &self,
        request: Request<v1::DescribeTrafficRequest>,
    ) -> Result<Response<v1::DescribeTrafficResponse>, Status> {
        let metrics = authorize_describe(&request)?.node_ctx.metrics.clone();
        let (append_seconds, append_counts) = metrics.append.duration.buckets().unzip();
        Ok(Response::new(v1::DescribeTrafficResponse {
            appended_records: metrics.append.records.get(),
            appended_bytes: metrics.append.bytes.get(),
            read_bytes: metrics.fetch.bytes.total(),
            append_seconds,
            append_counts,
        }))
    }

    async fn describe_latency(
        &self,
        request: Request<v1::DescribeLatencyRequest>,
    ) -> Result<Response<v1::DescribeLatencyResponse>, Status> {
        let ctx = authorize_describe(&request)?;
        answer(ctx.unless_stopped(cluster::latency(&ctx)).await)
    }

    async fn erase(
        &self,
        request: Request<v1::EraseRequest>,
    ) -> Result<Response<v1::Erasure>, Status> {
        let ctx = context_of(&request);
        answer(integrity::erase(&ctx, request.get_ref(), timeout_of(&request)).await)
    }

    async fn declare_copies(
        &self,
        request: Request<v1::DeclareCopiesRequest>,
    ) -> Result<Response<v1::DeclareCopiesResponse>, Status> {
        let ctx = context_of(&request);
        answer(ctx.unless_stopped(integrity::declare_copies(&ctx, request.get_ref()).boxed()).await)
    }

    async fn list_erased_keys(
        &self,
        request: Request<v1::ListErasedKeysRequest>,
    ) -> Result<Response<v1::ListErasedKeysResponse>, Status> {
        let ctx = context_of(&request);
        let listed = integrity::list_erased_keys(&ctx, request.get_ref()).boxed();
        answer(ctx.unless_stopped(listed).await)
    }

    async fn describe_backup(
        &self,
        request: Request<v1::DescribeBackupRequest>,
    ) -> Result<Response<v1::BackupStatus>, Status> {
        answer(backup::describe(&context_of(&request)))
    }

    async fn back_up(
        &self,
        request: Request<v1::BackUpRequest>,
    ) -> Result<Response<v1::BackupStatus>, Status> {
        let ctx = context_of(&request);
        let backed_up = backup::back_up(&ctx, timeout_of(&request));
        run_cluster_action(&request, ctx.unless_stopped(backed_up).boxed()).await
    }

    async fn restore(
        &self,
        request: Request<v1::RestoreRequest>,
    ) -> Result<Response<v1::RestoreProgress>, Status> {
        let ctx = context_of(&request);
        let call = v1::RestoreWithRequest { request: Some(request.into_inner()), options: None };
        answer(backup::restore(&ctx, call).boxed().await)
    }

    async fn restore_with(
        &self,
        request: Request<v1::RestoreWithRequest>,
    ) -> Result<Response<v1::RestoreProgress>, Status> {
        answer(backup::restore(&context_of(&request), request.into_inner()).boxed().await)
    }

    async fn begin_backup(
        &self,
        request: Request<v1::BeginBackupRequest>,
    ) -> Result<Response<v1::BackupStatus>, Status> {
        answer(backup::begin(&context_of(&request), &request.get_ref().store).boxed().await)
    }

    async fn hand_over(
        &self,
        request: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::BackupStatus>, Status> {
        answer(backup::hand_over(&context_of(&request)).boxed().await)
    }

    async fn describe_integrity(
        &self,
        request: Request<v1::DescribeIntegrityRequest>,
    ) -> Result<Response<v1::DescribeIntegrityResponse>, Status> {
        let ctx = context_of(&request);
        answer(ctx.unless_stopped(integrity::describe(&ctx).boxed()).await)
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<Response<v1::DescribeIntegrityResponse>, Status> {
        let ctx = context_of(&request);
        let begun = ctx.unless_stopped(integrity::verify(&ctx, &request.get_ref().topic));
        run_cluster_action(&request, begun.boxed()).await
    }

    async fn prove(
        &self,
        request: Request<v1::ProveRequest>,
    ) -> Result<Response<v1::ProveResponse>, Status> {
        let ctx = context_of(&request);
        answer(ctx.unless_stopped(integrity::prove(&ctx, request.get_ref()).boxed()).await)
    }

    async fn describe_features(
        &self,
        request: Request<v1::DescribeFeaturesRequest>,
    ) -> Result<Response<v1::DescribeFeaturesResponse>, Status> {
        let ctx = authorize_describe(&request)?;
        answer(ctx.unless_stopped(features::describe(&ctx)).await)
    }

    async fn finalize_level(
        &self,
        request: Request<v1::FinalizeLevelRequest>,
    ) -> Result<Response<v1::FinalizeLevelResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(&request, features::finalize(&ctx, request.get_ref()).boxed()).await
    }

    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::CreateTopicResponse>, Status> {
        answer(topics::create(&context_of(&request), request.into_inner()).await)
    }

    async fn list_topics(
        &self,
        request: Request<v1::ListTopicsRequest>,
    ) -> Result<Response<v1::ListTopicsResponse>, Status> {
        answer(topics::list(&context_of(&request)).await)
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::DescribeTopicResponse>, Status> {
        let v1::TopicLineage { topic, ancestors } =
            self.describe_lineage(request).await?.into_inner();
        let mut response = Response::new(v1::DescribeTopicResponse { topic });
        if !ancestors.is_empty() {
            response.metadata_mut().insert(quipu_proto::HAS_ANCESTORS, 1.into());
        }
        Ok(response)
    }

    async fn describe_lineage(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::TopicLineage>, Status> {
        answer(topics::describe(&context_of(&request), request.get_ref()).await)
    }

    async fn alter_topic(
        &self,
        request: Request<v1::AlterTopicRequest>,
    ) -> Result<Response<v1::AlterTopicResponse>, Status> {
        answer(topics::alter(&context_of(&request), request.into_inner()).await)
    }

    async fn describe_cluster_settings(
        &self,
        request: Request<v1::DescribeClusterSettingsRequest>,
    ) -> Result<Response<v1::DescribeClusterSettingsResponse>, Status> {
        answer(topics::describe_settings(&context_of(&request)).await)
    }

    async fn alter_cluster_settings(
        &self,
        request: Request<v1::AlterClusterSettingsRequest>,
    ) -> Result<Response<v1::AlterClusterSettingsResponse>, Status> {
        answer(topics::alter_settings(&context_of(&request), request.get_ref()).await)
    }

    async fn delete_topic(
        &self,
        request: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        topics::delete(&context_of(&request), request.get_ref(), timeout_of(&request)).await
    }

    async fn add_partitions(
        &self,
        request: Request<v1::AddPartitionsRequest>,
    ) -> Result<Response<v1::AddPartitionsResponse>, Status> {
        answer(topics::add_partitions(&context_of(&request), request.get_ref()).await)
    }

    async fn trim_partition(
        &self,
        request: Request<v1::TrimPartitionRequest>,
    ) -> Result<Response<v1::TrimPartitionResponse>, Status> {
        answer(topics::trim(&context_of(&request), request.get_ref()).await)
    }

    async fn describe_nodes(
        &self,
        request: Request<v1::DescribeNodesRequest>,
    ) -> Result<Response<v1::DescribeNodesResponse>, Status> {
        let ctx = authorize_describe(&request)?;
        answer(ctx.unless_stopped(nodes::describe(&ctx, request.get_ref())).await)
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(
            &request,
            ctx.unless_stopped(nodes::drain(&ctx, request.get_ref())).boxed(),
        )
        .await
    }

    async fn resume_node(
        &self,
        request: Request<v1::ResumeNodeRequest>,
    ) -> Result<Response<v1::ResumeNodeResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(
            &request,
            ctx.unless_stopped(nodes::resume(&ctx, request.get_ref())).boxed(),
        )
        .await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(
            &request,
            ctx.unless_stopped(nodes::remove(&ctx, request.get_ref())).boxed(),
        )
        .await
    }

    async fn cancel_removal(
        &self,
        request: Request<v1::CancelRemovalRequest>,
    ) -> Result<Response<v1::CancelRemovalResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(
            &request,
            ctx.unless_stopped(nodes::cancel(&ctx, request.get_ref())).boxed(),
        )
        .await
    }

    async fn plan_rebalance(
        &self,
        request: Request<v1::PlanRebalanceRequest>,
    ) -> Result<Response<v1::PlanRebalanceResponse>, Status> {
        let ctx = authorize_describe(&request)?;
        answer(ctx.unless_stopped(rebalance::plan(&ctx, request.get_ref())).await)
    }

    async fn place_replicas(
        &self,
        request: Request<v1::PlaceReplicasRequest>,
    ) -> Result<Response<v1::PlaceReplicasResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(
            &request,
            ctx.unless_stopped(rebalance::place(&ctx, request.get_ref())).boxed(),
        )
        .await
    }

    async fn move_replicas(
        &self,
        request: Request<v1::MoveReplicasRequest>,
    ) -> Result<Response<v1::MoveReplicasResponse>, Status> {
        let ctx = context_of(&request);
        let moved = rebalance::move_replicas(&ctx, request.get_ref());
        run_cluster_action(&request, ctx.unless_stopped(moved).boxed()).await
    }

    async fn cancel_move(
        &self,
        request: Request<v1::CancelMoveRequest>,
    ) -> Result<Response<v1::CancelMoveResponse>, Status> {
        let ctx = context_of(&request);
        let cancelled = rebalance::cancel_move(&ctx, request.get_ref());
        run_cluster_action(&request, ctx.unless_stopped(cancelled).boxed()).await
    }

    async fn list_moves(
        &self,
        request: Request<v1::ListMovesRequest>,
    ) -> Result<Response<v1::ListMovesResponse>, Status> {
        let ctx = context_of(&request);
        answer(ctx.unless_stopped(rebalance::list_moves(&ctx)).await)
    }

    async fn describe_replica(
        &self,
        request: Request<v1::DescribeReplicaRequest>,
    ) -> Result<Response<v1::DescribeReplicaResponse>, Status> {
        let ctx = authorize_describe(&request)?;
        answer(ctx.unless_stopped(replica::describe(&ctx, request.get_ref())).await)
    }

    async fn move_leader(
        &self,
        request: Request<v1::MoveLeaderRequest>,
    ) -> Result<Response<v1::MoveLeaderResponse>, Status> {
        let ctx = context_of(&request);
        run_cluster_action(&request, replica::move_leader(&ctx, request.get_ref()).boxed()).await
    }
}
