//! Lists, creates, describes, changes and deletes topics.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use futures::FutureExt as _;
use quipu_client::Position;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{self, Json, NoParameters, Path, Query, TopicPath};
use crate::problem::Reply;
use node_gateway::{Session, TopicUsage, concurrently};
use node_runtime::limits;
use node_service::access::{Operation, Resource};

#[derive(Serialize, ToSchema)]
pub(super) struct TopicList {
    topics: Vec<Topic>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Topic {
    name: String,
    partitions: usize,
    replicas: u32,
    /// Not in a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<BTreeMap<String, String>>,
    /// Not in a list. A topic that is created again, restored or recovered gets a new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// Only in a description. The topics that it was restored or recovered from, the nearest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    ancestors: Option<Vec<Ancestor>>,
    /// Only in a list with `usage=true`, unless the topic is new.
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<Usage>,
}

/// Up to 3 s old. A figure is null if a partition or coordinator has not answered in time.
#[derive(Serialize, ToSchema)]
struct Usage {
    /// Of one replica of each partition.
    bytes: Option<u64>,
    /// Offsets between the log starts and the ends, also those of compacted records and markers.
    records: Option<u64>,
    /// Offsets a second since the last such list. Null unless this node has made one recently.
    rate: Option<f64>,
    /// Those that read the topic, and that the caller may describe.
    groups: Option<Vec<String>>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// Also measure each topic's size, records, rate and groups.
    usage: Option<bool>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PartitionCount {
    /// How many the topic shall have in all.
    count: u32,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Trim {
    partition: u32,
    /// The first offset that stays. With the end offset, none does.
    before: u64,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Trimmed {
    start_offset: u64,
}

#[derive(Serialize, ToSchema)]
struct Ancestor {
    id: String,
    /// The moment as of which it was restored; null if it was recovered.
    as_of_ms: Option<u64>,
    /// For each partition, both topics have the same records below this offset; 0 if it is missing.
    end_offsets: Vec<u64>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTopic {
    #[schema(example = "orders")]
    name: String,
    /// Default: 1.
    partitions: Option<u32>,
    /// Default: 3, or 1 on fewer than three nodes.
    replicas: Option<u32>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TopicChange {
    /// An empty value restores the default.
    settings: BTreeMap<String, String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct PartitionsQuery {
    /// The first partition of the page.
    from: Option<u32>,
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct PartitionList {
    partitions: Vec<Partition>,
    more: bool,
}

/// The offsets and the size are null if the leader has not answered in time.
#[derive(Serialize, ToSchema)]
struct Partition {
    partition: u32,
    leader: Option<u64>,
    replicas: Vec<u64>,
    start_offset: Option<u64>,
    end_offset: Option<u64>,
    /// Of the leader's replica. It needs the permission to describe the cluster.
    bytes: Option<u64>,
}

/// List the topics that the caller may describe.
#[utoipa::path(get, path = "/v1/topics", tag = "topics",
    params(ListQuery), responses((status = 200, body = TopicList)))]
pub(super) async fn list_topics(
    session: Caller,
    Query(query): Query<ListQuery>,
) -> Reply<Json<TopicList>> {
    let topics = session.client.admin().list_topics().boxed().await?;
    let mut usages = match query.usage {
        Some(true) => session.topic_usage().boxed().await?,
        _ => BTreeMap::new(),
    };
    let usage =
        |TopicUsage { bytes, records, rate, groups, .. }| Usage { bytes, records, rate, groups };
    let topics = topics.into_iter().map(|topic| Topic {
        usage: usages.remove(&topic.name).map(usage),
        name: topic.name,
        partitions: topic.partitions as usize,
        replicas: topic.replication_factor,
        settings: None,
        id: None,
        ancestors: None,
    });
    Ok(Json(TopicList { topics: topics.collect() }))
}

/// Create a topic.
#[utoipa::path(post, path = "/v1/topics", tag = "topics",
    request_body = NewTopic, responses((status = 201, body = Topic)))]
pub(super) async fn create_topic(
    session: Caller,
    Json(topic): Json<NewTopic>,
) -> Reply<(StatusCode, Json<Topic>)> {
    let topic = quipu_client::NewTopic {
        name: topic.name,
        partitions: topic.partitions.unwrap_or(1),
        replication_factor: topic.replicas.unwrap_or(0),
        configs: topic.settings,
    };
    let created = session.client.admin().create_topic(topic).boxed().await?;
    Ok((StatusCode::CREATED, described(created, None)))
}

/// Describe a topic.
#[utoipa::path(get, path = "/v1/topics/{topic}", tag = "topics",
    params(TopicPath), responses((status = 200, body = Topic)))]
pub(super) async fn describe_topic(
    session: Caller,
    Path(path): Path<TopicPath>,
) -> Reply<Json<Topic>> {
    let (topic, lineage) =
        session.client.admin().describe_with_lineage(&path.topic).boxed().await?;
    Ok(described(topic, Some(lineage.ancestors)))
}

/// Change some of a topic's settings.
#[utoipa::path(patch, path = "/v1/topics/{topic}", tag = "topics",
    params(TopicPath), request_body = TopicChange, responses((status = 200, body = Topic)))]
pub(super) async fn alter_topic(
    session: Caller,
    Path(path): Path<TopicPath>,
    Json(change): Json<TopicChange>,
) -> Reply<Json<Topic>> {
    let altered = session.client.admin().alter_topic(&path.topic, change.settings).boxed().await?;
    Ok(described(altered, None))
}

/// Delete a topic and all its events. The header `Quipu-Warning` says if the cluster's backup may
/// lack the last of them.
#[utoipa::path(delete, path = "/v1/topics/{topic}", tag = "topics",
    params(TopicPath), responses((status = 204)))]
pub(super) async fn delete_topic(
    session: Caller,
    Path(path): Path<TopicPath>,
    _: NoParameters,
) -> Reply<(StatusCode, Option<[(&'static str, String); 1]>, ())> {
    let warning = session.client.admin().delete_topic_with_warning(&path.topic).boxed().await?;
    Ok((StatusCode::NO_CONTENT, warning.map(|warning| [("quipu-warning", warning)]), ()))
}

/// Add partitions to a topic. Later events of a key may then be in another partition.
#[utoipa::path(post, path = "/v1/topics/{topic}/partitions", tag = "topics",
    params(TopicPath), request_body = PartitionCount, responses((status = 200, body = Topic)))]
pub(super) async fn add_partitions(
    session: Caller,
    Path(path): Path<TopicPath>,
    Json(PartitionCount { count }): Json<PartitionCount>,
) -> Reply<Json<Topic>> {
    Ok(described(session.client.admin().add_partitions(&path.topic, count).boxed().await?, None))
}

/// Delete the first records of a partition, as Kafka's DeleteRecords does.
#[utoipa::path(post, path = "/v1/topics/{topic}/trim", tag = "topics",
    params(TopicPath), request_body = Trim, responses((status = 200, body = Trimmed)))]
pub(super) async fn trim(
    session: Caller,
    Path(path): Path<TopicPath>,
    Json(Trim { partition, before }): Json<Trim>,
) -> Reply<Json<Trimmed>> {
    let admin = session.client.admin();
    let start_offset = admin.trim_partition(&path.topic, partition, Some(before)).boxed().await?;
    Ok(Json(Trimmed { start_offset }))
}

/// List a topic's partitions, with their replicas, offsets and sizes.
#[utoipa::path(get, path = "/v1/topics/{topic}/partitions", tag = "topics",
    params(TopicPath, PartitionsQuery), responses((status = 200, body = PartitionList)))]
pub(super) async fn list_partitions(
    session: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(query): Query<PartitionsQuery>,
) -> Reply<Json<PartitionList>> {
    let (first, limit) = (query.from.unwrap_or(0) as usize, extract::limit(query.limit)? as usize);
    let all = session.client.admin().describe_topic(&topic).boxed().await?.partitions;
    let more = all.len() > first + limit;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let (session, topic) = (&session.0, topic.as_str());
    let partitions = concurrently(all.into_iter().skip(first).take(limit), |listed| async move {
        let quipu_client::Partition { partition, leader, replicas, .. } = listed;
        let (start_offset, end_offset, bytes) = Default::default();
        let mut partition =
            Partition { partition, leader, replicas, start_offset, end_offset, bytes };
        let _ = timeout_at(deadline, partition.measure(session, topic).boxed()).await;
        Ok(partition)
    });
    Ok(Json(PartitionList { partitions: partitions.await?, more }))
}

impl Partition {
    async fn measure(&mut self, Session { ctx, client, .. }: &Session, topic: &str) -> Option<()> {
        let leader = self.leader?;
        let (start, end) = if ctx.may(Operation::Describe, Resource::CLUSTER).ok()? {
            let admin = client.admin().at_node(leader);
            let replica = admin.describe_replica(leader, topic, self.partition, None).await.ok()?;
            self.bytes = Some(replica.bytes);
            (replica.log_start_offset, replica.high_watermark)
        } else {
            let found = client.list_offsets(topic, self.partition, Position::Latest).await.ok()?;
            (found.log_start_offset, found.high_watermark)
        };
        (self.start_offset, self.end_offset) = (Some(start), Some(end));
        Some(())
    }
}

fn described(
    topic: quipu_client::Topic,
    ancestors: Option<Vec<quipu_client::Ancestor>>,
) -> Json<Topic> {
    let ancestor = |it: quipu_client::Ancestor| Ancestor {
        id: it.topic_id,
        as_of_ms: it.as_of_ms,
        end_offsets: it.end_offsets,
    };
    Json(Topic {
        name: topic.name,
        partitions: topic.partitions.len(),
        replicas: topic.replication_factor,
        settings: Some(topic.configs),
        id: Some(topic.topic_id),
        ancestors: ancestors.map(|all| all.into_iter().map(ancestor).collect()),
        usage: None,
    })
}
