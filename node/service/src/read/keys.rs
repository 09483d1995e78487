//! Reads the records of one key, and lists keys, in topics with `keys=indexed`.

use bytes::Bytes;
use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use tokio::time::Instant;

use super::{Level, Reservation, Source, counted};
use crate::access::Meter;
use crate::error::ApiError;
use crate::names::TopicPartition;
use crate::{ApiResult, RequestContext, route};
pub use node_partition::{Backward, KeyList, KeyListCursor, KeyRead, RecordRef};
use node_partition::{ErasedVersion, KeyListQuery, KeyQuery, LoadToken};
use node_runtime::limits;

/// A request for the records of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadKey {
    pub partition: TopicPartition,
    pub key: Bytes,
    /// Only records with a later version are returned.
    pub after_version: u64,
    /// Returns the newest of those records instead of the oldest.
    pub backward: Option<Backward>,
    /// Capped at [`limits::FETCH_BYTES_MAX`]. The first record is returned whatever its size.
    pub bytes_max: usize,
    pub level: Level,
}

/// A request for one page of a partition's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListKeys {
    pub partition: TopicPartition,
    pub cursor: Option<KeyListCursor>,
    /// Capped at [`limits::KEYS_LISTED_MAX`].
    pub keys_max: usize,
    pub level: Level,
}

/// Reads the records of one key.
pub async fn read_key(
    ctx: &RequestContext,
    request: ApiResult<ReadKey>,
    memory: &mut Reservation,
) -> Result<KeyRead, ApiError> {
    let found = async {
        let (source, query) = Source::of_key(ctx, request).await?;
        let level = query.level;
        let found = source.partition.keys().read_key(query, memory).boxed().await;
        let found = found.map_err(|failure| source.map_error(&failure))?;
        source.authorize_and_count(ctx, level, found.record_set.len())?;
        Ok(found)
    };
    counted(ctx, ctx.unless_stopped(found).await)
}

/// Reads the records of one key for a command. See [`LoadToken`].
pub async fn load_key(
    ctx: &RequestContext,
    request: ApiResult<ReadKey>,
    memory: &mut Reservation,
) -> ApiResult<(KeyRead, Option<LoadToken>)> {
    let found = async {
        let (source, query) = Source::of_key(ctx, request).await?;
        let found = source.partition.keys().load_key(query, memory).boxed().await;
        let (found, token) = found.map_err(|failure| source.map_error(&failure))?;
        source.authorize_and_count(ctx, Level::Linearizable, found.record_set.len())?;
        Ok((found, token))
    };
    counted(ctx, ctx.unless_stopped(found).await)
}

/// Returns a key's last erased version if that is above `after_version`, and else 0.
pub async fn erased_version(ctx: &RequestContext, request: ApiResult<ReadKey>) -> ApiResult<u64> {
    let found = async {
        let (source, query) = Source::of_key(ctx, request).await?;
        let KeyQuery { level, deadline, .. } = query;
        let found = source.partition.keys().erased_version(&query).boxed().await;
        let found = found.map_err(|failure| source.map_error(&failure))?;
        source.authorize_and_count(ctx, level, 0)?;
        Ok(match found {
            ErasedVersion::None => 0,
            ErasedVersion::Hidden(version) => version,
            ErasedVersion::Removed(version) => {
                // The first compaction may be under way, or may have been stopped.
                let metadata =
                    route::fresh_metadata(&source.cluster_node, deadline).boxed().await?;
                let topic = metadata.topics().get(&source.name.topic);
                if topic.is_some_and(|it| !it.config.may_remove_others()) { version } else { 0 }
            }
        })
    };
    counted(ctx, ctx.unless_stopped(found).await)
}

/// Lists keys with their versions.
pub async fn list_keys(
    ctx: &RequestContext,
    request: ApiResult<ListKeys>,
    memory: &mut Reservation,
) -> Result<KeyList, ApiError> {
    let listed = async {
        ctx.cluster_node()?;
        let ListKeys { partition, cursor, keys_max, level } = request?;
        let (source, deadline) = Source::with_key_index(ctx, partition).await?;
        let keys_max = keys_max.clamp(1, limits::KEYS_LISTED_MAX);
        let may_be_building = source.may_be_building();
        let query = KeyListQuery { cursor, keys_max, level, deadline, may_be_building };
        let listed = source.partition.keys().list_keys(query, memory).boxed().await;
        let listed = listed.map_err(|failure| source.map_error(&failure))?;
        source.authorize_and_count(
            ctx,
            level,
            listed.keys.iter().map(|(key, _)| key.len()).sum(),
        )?;
        Ok(listed)
    };
    counted(ctx, ctx.unless_stopped(listed).await)
}

impl Source {
    async fn of_key(
        ctx: &RequestContext,
        request: ApiResult<ReadKey>,
    ) -> ApiResult<(Self, KeyQuery)> {
        ctx.cluster_node()?;
        let ReadKey { partition, key, after_version, backward, bytes_max, level } = request?;
        let (source, deadline) = Source::with_key_index(ctx, partition).await?;
        let bytes_max = ctx.cap_response_bytes(bytes_max).min(limits::FETCH_BYTES_MAX);
        let may_be_building = source.may_be_building();
        let query =
            KeyQuery { key, after_version, backward, bytes_max, level, deadline, may_be_building };
        Ok((source, query))
    }

    /// Opens a partition of a topic with `keys=indexed`, and returns the read's deadline too. The
    /// replica's settings may be stale, so a rejection is confirmed by up-to-date metadata.
    async fn with_key_index(
        ctx: &RequestContext,
        partition: TopicPartition,
    ) -> Result<(Self, Instant), ApiError> {
        ctx.throttle(Meter::BytesOut, 0).await?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open(ctx, partition, deadline).await?;
        if !source.partition.config().keys_indexed {
            let topic = &source.name.topic;
            let metadata = route::fresh_metadata(&source.cluster_node, deadline).boxed().await?;
            if !metadata.topics().get(topic).is_some_and(|record| record.config.keys_indexed) {
                return Err(ApiError::keys_not_indexed(topic.as_str()));
            }
        }
        Ok((source, deadline))
    }

    fn may_be_building(&self) -> bool {
        self.cluster_node.metadata().level() >= FeatureLevel::KEYS_ON_DISK
    }
}
