//! Describes the cluster's feature level, and finalizes a higher one.

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use quipu_proto::v1;
use tokio::time::Instant;

use crate::RequestContext;
use crate::error::ApiError;
use crate::route;
use node_replica::levels;
use node_runtime::limits;

pub async fn describe(ctx: &RequestContext) -> Result<v1::DescribeFeaturesResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let metadata =
        route::fresh_metadata(&cluster_node, Instant::now() + limits::CALL_WITHIN).await?;
    let nodes = metadata.members().map(|(_, record)| {
        let supported = record.version.levels();
        v1::NodeLevels {
            node_id: record.label.0,
            version: record.version.build().to_owned(),
            level_min: supported.min.0.into(),
            level_max: supported.max.0.into(),
        }
    });
    Ok(v1::DescribeFeaturesResponse {
        level: metadata.level().0.into(),
        level_common: levels::highest(&metadata).map_or(0, |level| level.0.into()),
        nodes: nodes.collect(),
    })
}

pub async fn finalize(
    ctx: &RequestContext,
    request: &v1::FinalizeLevelRequest,
) -> Result<v1::FinalizeLevelResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let level = match u16::try_from(request.level) {
        Ok(0) => None,
        Ok(level) => Some(FeatureLevel(level)),
        Err(_) => return Err(ApiError::invalid("level: there is no such feature level")),
    };
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let finalized = ctx.unless_stopped(async {
        let finalized = levels::finalize(&cluster_node, level, deadline).boxed().await;
        finalized.map_err(|failure| ApiError::of_level(failure, Instant::now() < deadline))
    });
    Ok(v1::FinalizeLevelResponse { level: finalized.await?.0.into() })
}
