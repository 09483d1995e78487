//! The supported APIs and versions, and the parsing, dispatch and encoding of requests and
//! responses.

use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

use super::connection::Peer;
use super::lengths::{self, CLIENT_START, MalformedError};
use super::{fetch, metadata, offsets, partitions, produce, producers, topics, transactions};
use node_core::cause::Cause;
use node_core::features::FeatureLevel;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::error::ApiError;
use node_service::large::off_runtime;

/// Resolves to a whole response frame, or to `None` if the client expects no response.
pub(super) type PendingResponse = BoxFuture<'static, Option<BytesMut>>;

/// A supported API and its versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Api {
    pub(super) key: ApiKey,
    /// The oldest supported version.
    pub(super) min: i16,
    /// The newest supported version.
    pub(super) max: i16,
}

const fn api(key: ApiKey, min: i16, max: i16) -> Api {
    Api { key, min, max }
}

/// All supported APIs.
pub(super) const APIS: &[Api] = &[
    api(ApiKey::Produce, 3, 12),
    api(ApiKey::Fetch, 4, 13),
    api(ApiKey::ListOffsets, 1, 10),
    api(ApiKey::Metadata, 0, 12),
    api(ApiKey::ApiVersions, 0, 3),
    api(ApiKey::CreateTopics, 2, 7),
    api(ApiKey::DeleteTopics, 1, 6),
    api(ApiKey::InitProducerId, 0, 5),
    api(ApiKey::AddPartitionsToTxn, 0, 3),
    api(ApiKey::AddOffsetsToTxn, 0, 4),
    api(ApiKey::TxnOffsetCommit, 0, 5),
    api(ApiKey::EndTxn, 0, 5),
    api(ApiKey::WriteTxnMarkers, 1, 1),
    api(ApiKey::DescribeTransactions, 0, 0),
    api(ApiKey::OffsetForLeaderEpoch, 2, 4),
    api(ApiKey::FindCoordinator, 0, 4),
    api(ApiKey::JoinGroup, 0, 9),
    api(ApiKey::SyncGroup, 0, 5),
    api(ApiKey::Heartbeat, 0, 4),
    api(ApiKey::LeaveGroup, 0, 5),
    api(ApiKey::OffsetCommit, 2, 9),
    api(ApiKey::OffsetFetch, 1, 9),
    api(ApiKey::DescribeGroups, 0, 5),
    api(ApiKey::ListGroups, 0, 5),
    api(ApiKey::DeleteGroups, 0, 2),
    api(ApiKey::CreatePartitions, 0, 3),
    api(ApiKey::DeleteRecords, 0, 2),
    api(ApiKey::OffsetDelete, 0, 0),
    api(ApiKey::DescribeConfigs, 1, 4),
    api(ApiKey::IncrementalAlterConfigs, 0, 1),
    api(ApiKey::AlterConfigs, 0, 2),
    api(ApiKey::ListConfigResources, 0, 1),
    api(ApiKey::DescribeLogDirs, 1, 4),
    api(ApiKey::DescribeCluster, 0, 1),
    api(ApiKey::ConsumerGroupHeartbeat, 0, 1),
    api(ApiKey::ConsumerGroupDescribe, 0, 1),
    api(ApiKey::ShareGroupHeartbeat, 1, 1),
    api(ApiKey::DescribeClientQuotas, 0, 1),
    api(ApiKey::AlterClientQuotas, 0, 1),
    api(ApiKey::ElectLeaders, 0, 2),
    api(ApiKey::AlterPartitionReassignments, 0, 1),
    api(ApiKey::ListPartitionReassignments, 0, 0),
    api(ApiKey::DescribeQuorum, 0, 2),
    api(ApiKey::DescribeProducers, 0, 0),
    api(ApiKey::ListTransactions, 0, 2),
    api(ApiKey::DescribeTopicPartitions, 0, 0),
    api(ApiKey::SaslHandshake, 0, 1),
    api(ApiKey::SaslAuthenticate, 0, 2),
    api(ApiKey::DescribeAcls, 1, 3),
    api(ApiKey::CreateAcls, 1, 3),
    api(ApiKey::DeleteAcls, 1, 3),
    api(ApiKey::DescribeUserScramCredentials, 0, 0),
    api(ApiKey::AlterUserScramCredentials, 0, 0),
];

impl Api {
    /// The oldest version that ApiVersions advertises. librdkafka before 2.8.1 does not compress
    /// unless Produce starts at version 0, although it then sends the newest version.
    fn min_advertised(self) -> i16 {
        if self.key == ApiKey::Produce { 0 } else { self.min }
    }
}

/// An error for which the protocol has no response, so it closes the connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("a request that is none: {0}")]
    Malformed(#[from] MalformedError),
    #[error("a request that can't be read: {what}: {reason}")]
    Undecodable {
        what: String,
        #[source]
        reason: Cause,
    },
    #[error("records with acks=0 were refused: {error:?}")]
    FailedWithoutAcks { error: ResponseError },
    #[error("a request that is not supported: {} version {version}; see docs/kafka.md", name(*key))]
    Unsupported { key: i16, version: i16 },
    #[error("{0}")]
    Refused(String),
}

fn name(key: i16) -> String {
    ApiKey::try_from(key).map_or_else(|_| format!("key {key}"), |api| format!("{api:?}"))
}

impl From<ApiError> for RequestError {
    fn from(error: ApiError) -> Self {
        Self::Refused(error.message)
    }
}

/// The result of parsing a message.
pub(super) enum Read {
    /// The response to ApiVersions, which needs no login.
    Answered(Option<BytesMut>),
    Request(Request),
}

/// A request whose header is parsed and whose body is not decoded yet.
pub(super) struct Request {
    pub(super) version: i16,
    correlation_id: i32,
    pub(super) api: Api,
    /// The client id.
    pub(super) client: Bytes,
    /// The client's address, in Kafka's notation.
    pub(super) host: Arc<str>,
    body: Bytes,
    /// Whether the request is handled off the runtime's worker threads.
    is_large: bool,
}

/// Returns whether the response waits for other members of a group: JoinGroup and SyncGroup.
pub(super) fn waits_for_members(message: &[u8]) -> bool {
    let key = message.first_chunk().map(|key| i16::from_be_bytes(*key));
    [ApiKey::JoinGroup, ApiKey::SyncGroup].iter().any(|api| key == Some(*api as i16))
}

pub(super) fn is_produce(message: &[u8]) -> bool {
    message.starts_with(&(ApiKey::Produce as i16).to_be_bytes())
}

/// Parses the header of a message from `host`, and checks the lengths in its body.
pub(super) fn read(host: Arc<str>, message: Bytes) -> Result<Read, RequestError> {
    let header = lengths::header(&message)?;
    let key = header.key;
    let version = header.version;
    let found = APIS.iter().find(|api| api.key as i16 == key);
    let api = match found {
        Some(api) if (api.min..=api.max).contains(&version) => *api,
        // Clients send their newest version first, and retry with one from this response.
        Some(Api { key: ApiKey::ApiVersions, .. }) => {
            let response = api_versions(ResponseError::UnsupportedVersion.code());
            return Ok(Read::Answered(encode(header.correlation_id, 0, &response)));
        }
        _ => return Err(RequestError::Unsupported { key, version }),
    };
    let client = message.slice(CLIENT_START..CLIENT_START + header.client_bytes);
    let mut body = message;
    body.advance(header.bytes);
    let elements = lengths::check(api.key, version, &body)?;
    let is_large = elements > limits::LARGE_REQUEST_ELEMENTS
        || api.key != ApiKey::Produce && body.len() > limits::LARGE_REQUEST_BYTES;
    let correlation_id = header.correlation_id;
    let request = Request { version, correlation_id, api, client, host, body, is_large };
    Ok(Read::Request(request))
}

/// Answers ApiVersions. The finalized feature makes clients use the second part of KIP-890.
pub(super) fn versions(ctx: &RequestContext, request: &Request) -> Option<BytesMut> {
    let mut response = api_versions(0);
    let level = ctx.local_node().map_or(FeatureLevel::FIRST, |node| node.metadata().level());
    if request.version >= 3 && level >= FeatureLevel::TRANSACTIONS {
        let name = || "transaction.version".into();
        let supported = SupportedFeatureKey::default().with_min_version(1).with_max_version(2);
        let finalized =
            FinalizedFeatureKey::default().with_min_version_level(2).with_max_version_level(2);
        response.supported_features = vec![supported.with_name(name())];
        response.finalized_features = vec![finalized.with_name(name())];
        response.finalized_features_epoch = level.0.into();
    }
    request.respond(&response)
}

/// Dispatches a request and returns the future of its response. The batches of a Produce request
/// are already queued when this returns.
pub(super) async fn handle(
    ctx: Arc<RequestContext>,
    peer: &Arc<Peer>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    if !request.is_large {
        return dispatch(ctx, peer, request).await;
    }
    let pending = off_runtime(dispatch(ctx, peer, request).boxed(), || true).await?;
    Ok(off_runtime(pending, || true).boxed())
}

async fn dispatch(
    ctx: Arc<RequestContext>,
    peer: &Arc<Peer>,
    request: Request,
) -> Result<PendingResponse, RequestError> {
    Ok(match request.api.key {
        ApiKey::Produce => produce::handle(ctx, request).await?,
        ApiKey::Fetch => fetch::handle(ctx, peer.clone(), request)?,
        ApiKey::ListOffsets => {
            let list = request.decode()?;
            async move { request.respond(&offsets::list(&ctx, list, request.version).await) }
                .boxed()
        }
        ApiKey::OffsetForLeaderEpoch => {
            let ends = request.decode()?;
            async move { request.respond(&offsets::ends_of_epochs(&ctx, ends).await) }.boxed()
        }
        ApiKey::Metadata => {
            let body = request.decode()?;
            async move { request.respond(&metadata::answer(&ctx, body, request.version).await) }
                .boxed()
        }
        ApiKey::CreateTopics => {
            let create = request.decode()?;
            async move { request.respond(&topics::create(&ctx, create).await) }.boxed()
        }
        ApiKey::DeleteTopics => {
            let delete = request.decode()?;
            async move { request.respond(&topics::delete(&ctx, delete).await) }.boxed()
        }
        ApiKey::CreatePartitions => {
            let create = request.decode()?;
            async move { request.respond(&partitions::create(&ctx, create).await) }.boxed()
        }
        ApiKey::DeleteRecords => {
            let delete = request.decode()?;
            async move { request.respond(&partitions::delete_records(&ctx, delete).await) }.boxed()
        }
        ApiKey::InitProducerId => {
            let init = request.decode()?;
            async move { request.respond(&producers::init(&ctx, &init, request.version).await) }
                .boxed()
        }
        _ => return transactions::handle(ctx, request),
    })
}

impl Request {
    pub(super) fn decode<T: Decodable>(&self) -> Result<T, RequestError> {
        T::decode(&mut self.body.clone(), self.version).map_err(|error| RequestError::Undecodable {
            what: format!("{:?} version {}", self.api.key, self.version),
            reason: Cause::new(error),
        })
    }

    pub(super) fn respond<T: Encodable + HeaderVersion>(&self, response: &T) -> Option<BytesMut> {
        encode(self.correlation_id, self.version, response)
    }
}

pub(super) fn ready(response: Option<BytesMut>) -> PendingResponse {
    futures::future::ready(response).boxed()
}

/// The empty frame, which closes the connection when no response can be sent. Without it the client
/// would wait until its timeout.
pub(super) fn hang_up() -> BytesMut {
    BytesMut::new()
}

/// Encodes a response frame. Returns [`hang_up`] if that fails or the response is too large.
fn encode<T: Encodable + HeaderVersion>(
    correlation_id: i32,
    version: i16,
    answer: &T,
) -> Option<BytesMut> {
    let header = ResponseHeader::default().with_correlation_id(correlation_id);
    let header_version = T::header_version(version);
    let encoded = (|| {
        let bytes = header.compute_size(header_version)? + answer.compute_size(version)?;
        if bytes > limits::ANSWER_BYTES_MAX {
            let most = limits::ANSWER_BYTES_MAX;
            return Err(format!("it has {bytes} bytes, and the most is {most}").into());
        }
        let mut frame = BytesMut::with_capacity(4 + bytes);
        frame.extend_from_slice(&u32::try_from(bytes)?.to_be_bytes());
        header.encode(&mut frame, header_version)?;
        answer.encode(&mut frame, version)?;
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(frame)
    })();
    Some(encoded.unwrap_or_else(|error| {
        let answer = std::any::type_name::<T>().rsplit("::").next();
        tracing::error!(%error, answer, version, "an answer can't be sent; its connection ends");
        hang_up()
    }))
}

fn api_versions(error_code: i16) -> ApiVersionsResponse {
    let advertised = APIS.iter().map(|api| {
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(api.min_advertised())
            .with_max_version(api.max)
    });
    ApiVersionsResponse::default().with_error_code(error_code).with_api_keys(advertised.collect())
}

#[cfg(test)]
pub(super) mod tests;
