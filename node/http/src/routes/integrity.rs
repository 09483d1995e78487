//! Erasure, scrubs and proofs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::FutureExt as _;
use quipu_proto::v1;
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{Json, NoParameters, Path, Query, TopicPath};
use crate::problem::{Problem, Reply};
use node_service::access::Operation;
use node_service::error::ApiError;

/// The key is in the body, because proxies log paths.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewErasure {
    key: Option<String>,
    /// Instead of `key`.
    key_base64: Option<String>,
    /// Instead of a key: erases the events that have this tag.
    tag: Option<String>,
    /// Rewrite the files at once.
    #[serde(default)]
    now: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ProofQuery {
    /// 0 by default.
    partition: Option<u32>,
    /// Also prove that this event is in the log.
    offset: Option<u64>,
    /// Also prove that the head extends an earlier one of this size.
    since_size: Option<u64>,
}

/// Erase all events of a key or tag. They are hidden when the call returns. The answer has the
/// fields of gRPC's `Erasure`.
#[utoipa::path(post, path = "/v1/topics/{topic}/erasures", tag = "keys", params(TopicPath),
    request_body = NewErasure, responses((status = 200, body = Object)))]
pub(super) async fn erase(
    session: Caller,
    Path(path): Path<TopicPath>,
    Json(body): Json<NewErasure>,
) -> Reply<Json<v1::Erasure>> {
    let key = match (body.key, body.key_base64.map(|text| BASE64.decode(text)), body.tag) {
        (None, None, Some(tag)) => {
            let admin = session.client.admin();
            return Ok(Json(admin.erase_tag(&path.topic, &tag, body.now).boxed().await?));
        }
        (Some(key), None, None) => key.into_bytes(),
        (None, Some(key), None) => {
            key.map_err(|error| Problem::invalid(format!("key_base64: {error}")))?
        }
        _ => return Err(Problem::invalid("give one of key, key_base64 and tag")),
    };
    Ok(Json(session.client.admin().erase(&path.topic, key, body.now).boxed().await?))
}

/// Make all nodes scrub a topic now. `GET /v1/integrity` has their progress.
#[utoipa::path(post, path = "/v1/topics/{topic}/verification", tag = "topics", params(TopicPath),
    responses((status = 200, body = Object)))]
pub(super) async fn verify(
    session: Caller,
    Path(path): Path<TopicPath>,
    _: NoParameters,
) -> Reply<Json<v1::DescribeIntegrityResponse>> {
    Ok(Json(session.client.admin().verify(&path.topic).boxed().await?))
}

/// Read the state of scrubs and erasures. The answer has the fields of gRPC's
/// `DescribeIntegrityResponse`.
#[utoipa::path(get, path = "/v1/integrity", tag = "cluster",
    responses((status = 200, body = Object)))]
pub(super) async fn integrity(session: Caller) -> Reply<Json<v1::DescribeIntegrityResponse>> {
    Ok(Json(session.client.admin().integrity().boxed().await?))
}

/// Get a signed head of a partition's Merkle tree, with proofs. `quipu proof check` reads it.
#[utoipa::path(get, path = "/v1/topics/{topic}/proof", tag = "topics",
    params(TopicPath, ProofQuery), responses((status = 200, body = Object)))]
pub(super) async fn prove(
    session: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(ProofQuery { partition, offset, since_size }): Query<ProofQuery>,
) -> Reply<Json<Box<RawValue>>> {
    session.topic(Operation::Read, &topic).await?;
    let request = v1::ProveRequest { topic, partition: partition.unwrap_or(0), offset, since_size };
    let json = session.client.admin().prove(&request).boxed().await?;
    Ok(Json(RawValue::from_string(json).map_err(|_| ApiError::internal("a proof is not JSON"))?))
}
