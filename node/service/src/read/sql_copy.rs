//! Tells `quipu-sql` which files of its columnar copy a caller's query may read.

use futures::FutureExt as _;
use quipu_proto::v1;
use tokio::time::Instant;

use super::{Source, counted};
use crate::names::TopicPartition;
use crate::{ApiResult, RequestContext};
use node_runtime::limits;

pub async fn describe(
    ctx: &RequestContext,
    partition: ApiResult<TopicPartition>,
) -> ApiResult<v1::DescribeSqlCopyResponse> {
    let described = async {
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open(ctx, partition?, deadline).await?;
        let view = source.partition.linearizable_view(deadline).boxed().await;
        let view = view.map_err(|failure| source.map_error(&failure))?;
        let (topic, partition) =
            (&source.name.topic, (source.name.number, source.partition.group()));
        Ok(source.cluster_node.lifecycle().describe_sql_copy(topic.as_str(), partition, &view))
    };
    counted(ctx, ctx.unless_stopped(described).await)
}
