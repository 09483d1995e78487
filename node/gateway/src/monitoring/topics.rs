//! Measures each topic's size, records, rate and consumer groups, once for all callers.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use node_core::ids::{TopicId, TopicName};
use quipu_client::Position;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::measure_each;
use crate::session::Session;
use node_runtime::limits;
use node_service::{ApiResult, access, names};

/// A figure is `None` unless all partitions or coordinators have answered in time.
#[derive(Debug, Clone, Default)]
pub struct TopicUsage {
    /// Of one replica of each partition.
    pub bytes: Option<u64>,
    /// The offsets from the log starts to the ends, so also those of compacted records and markers.
    pub records: Option<u64>,
    /// Offsets a second since the measurement before, if that was recent.
    pub rate: Option<f64>,
    pub groups: Option<Vec<String>>,
    end_offset_sum: Option<u64>,
}

type Usages = BTreeMap<(TopicName, TopicId), TopicUsage>;

/// The last measurement, and when it began.
#[derive(Default)]
pub(crate) struct UsageCache(Mutex<Option<(Instant, Arc<Usages>)>>);

impl Session {
    /// The usage of the topics, with the groups, that the caller may describe.
    pub async fn topic_usage(&self) -> ApiResult<BTreeMap<String, TopicUsage>> {
        let mut last = self.gateway.usage.0.lock().await;
        let all = match &*last {
            Some((at, all)) if at.elapsed() < limits::CLUSTER_METRICS_FRESH_FOR => all.clone(),
            before => {
                let (at, mut all) = (Instant::now(), self.measure_topics().boxed().await?);
                before.iter().for_each(|(then, before)| add_rates(&mut all, before, at - *then));
                last.insert((at, Arc::new(all))).1.clone()
            }
        };
        drop(last);
        let is_visible = self.ctx.visibility_filter()?;
        let visible = all.iter().filter(|((name, _), _)| is_visible(access::topic(name)));
        let usages = visible.map(|((name, _), usage)| {
            let mut usage = usage.clone();
            if let Some(groups) = &mut usage.groups {
                groups.retain(|it| names::group(it).is_ok_and(|it| is_visible(access::group(&it))));
            }
            (name.to_string(), usage)
        });
        Ok(usages.collect())
    }

    async fn measure_topics(&self) -> ApiResult<Usages> {
        let (node, client) = (self.ctx.local_node()?, self.node_client());
        let metadata = node.metadata();
        let deadline = Instant::now() + limits::APPLICATIONS_MEASURED_WITHIN;
        let names = Vec::from_iter(metadata.topics().keys().cloned());
        let partitions = metadata.topics().iter().flat_map(|(name, topic)| {
            (0..).zip(&topic.partitions).map(|(number, group)| (name.clone(), number, *group))
        });
        let offsets = measure_each(partitions.collect(), deadline, |(name, number, group)| {
            async move {
                let found =
                    client.list_offsets(name.as_str(), number, Position::Latest).await.ok()?;
                Some((group, (found.log_start_offset, found.high_watermark)))
            }
            .boxed()
        });
        let groups = measure_each(names, deadline, |name| {
            async move {
                let groups = client.groups().list_readers(name.as_str()).await.ok()??;
                Some((name, groups))
            }
            .boxed()
        });
        let (report, offsets, groups) = futures::join!(node.cluster_report(), offsets, groups);
        let (offsets, mut groups) = (BTreeMap::from_iter(offsets), BTreeMap::from_iter(groups));
        let usages = metadata.topics().iter().map(|(name, topic)| {
            let partitions = || topic.partitions.iter();
            let usage = TopicUsage {
                bytes: partitions().map(|it| report.lead(*it).map(|_| report.bytes_of(*it))).sum(),
                records: partitions().map(|it| offsets.get(it).map(|it| it.1 - it.0)).sum(),
                rate: None,
                groups: groups.remove(name),
                end_offset_sum: partitions().map(|it| offsets.get(it).map(|it| it.1)).sum(),
            };
            ((name.clone(), topic.id), usage)
        });
        Ok(usages.collect())
    }
}

#[allow(clippy::cast_precision_loss, reason = "a rate need not be exact")]
fn add_rates(all: &mut Usages, before: &Usages, elapsed: std::time::Duration) {
    for (topic, usage) in all.iter_mut().filter(|_| elapsed < limits::CLUSTER_METRICS_AGE_MAX) {
        let ends = usage.end_offset_sum.zip(before.get(topic).and_then(|it| it.end_offset_sum));
        let added = ends.and_then(|(now, before)| now.checked_sub(before));
        usage.rate = added.map(|added| added as f64 / elapsed.as_secs_f64());
    }
}
