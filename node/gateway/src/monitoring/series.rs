//! Measures the metrics of the whole cluster. Partitions are summed up, because a series for each
//! would make pages of many megabytes. Reads of end offsets wake no idle partition.

#![allow(clippy::cast_precision_loss, reason = "Prometheus has only floating-point values")]

use std::collections::BTreeMap;

use futures::FutureExt as _;
use node_core::cluster_report::ClusterReport;
use node_core::metadata::MetadataState;
use quipu_client::{Client, Code, ErrorCode, GroupDescription, Health, PartitionLag};
use tokio::time::{Instant, timeout_at};

use super::applications::Applications;
use super::measure_each;
use super::page::Page;
use crate::session::Session;
use node_runtime::limits;
use node_service::ApiResult;

pub(super) async fn measure(Session { ctx, gateway, .. }: &Session) -> ApiResult<String> {
    let (node, client) = (ctx.local_node()?, gateway.client(ctx).await?);
    let (metadata, deadline) = (node.metadata(), Instant::now() + limits::CLUSTER_METRICS_WITHIN);
    let admin = client.admin().at_node(node.label().0);
    let (health, cluster_report, (groups, groups_missing), applications) = futures::join!(
        admin.cluster_health().boxed(),
        node.cluster_report(),
        describe_groups(client, deadline).boxed(),
        gateway.applications(ctx, &metadata, deadline).boxed(),
    );
    let mut page = Page::default();
    health.iter().for_each(|health| add_health(&mut page, health));
    add_topics(&mut page, &metadata, &cluster_report);
    add_groups(&mut page, &groups);
    add_applications(&mut page, &applications);
    let lags_missing = groups.iter().filter(|group| lag_of(&group.lags).is_none()).count();
    let missing = groups_missing + lags_missing + applications.unmeasured.len();
    let missing = missing + usize::from(health.is_err());
    page.value("cluster_metrics_unmeasured", "Things that did not answer.", missing as f64);
    page.value("cluster_metrics_dropped", "Series beyond the limit.", page.dropped as f64);
    Ok(page.text())
}

/// The groups that have answered, and how many have not. A failed listing counts as one.
async fn describe_groups(client: &Client, deadline: Instant) -> (Vec<GroupDescription>, usize) {
    let groups = &client.groups();
    let Ok(Ok(names)) = timeout_at(deadline, groups.list()).await else { return (Vec::new(), 1) };
    let count = names.len();
    let described = measure_each(names, deadline, |name| {
        async move {
            match groups.describe(&name).await {
                Err(error) if error.code() == Code::Server(ErrorCode::UnknownGroup) => Some(None),
                described => described.ok().map(Some),
            }
        }
        .boxed()
    });
    let described = described.await;
    let missing = count - described.len();
    (described.into_iter().flatten().collect(), missing)
}

fn add_health(page: &mut Page, health: &Health) {
    page.value("healthy", "1 if health says so, else 0.", u8::from(health.healthy).into());
    let mut counts = BTreeMap::new();
    for finding in &health.findings {
        *counts.entry([&*finding.trouble, finding.severity.name()]).or_default() += 1.0;
    }
    page.gauge("health_findings", "Findings of health.", ["kind", "severity"], counts);
}

fn add_topics(page: &mut Page, metadata: &MetadataState, cluster_report: &ClusterReport) {
    let sizes = metadata.topics().iter().filter_map(|(name, topic)| {
        let bytes = topic.partitions.iter().map(|group| {
            cluster_report.lead(*group).map(|_| cluster_report.bytes_of(*group) as f64)
        });
        Some(([name.as_str()], bytes.sum::<Option<f64>>()?))
    });
    page.gauge("topic_bytes", "Size of one replica of all partitions.", ["topic"], sizes);
}

fn add_groups(page: &mut Page, groups: &[GroupDescription]) {
    let members = groups.iter().map(|it| ([&*it.group], it.members.len() as f64));
    page.gauge("group_members", "Members of a consumer group.", ["group"], members);
    let lags = Vec::from_iter(groups.iter().flat_map(|group| {
        let topics = group.lags.chunk_by(|one, next| one.topic == next.topic);
        topics.filter_map(|lags| Some(([&*group.group, &*lags[0].topic], lag_of(lags)?)))
    }));
    let labels = ["group", "topic"];
    let records = lags.iter().map(|(names, (records, _))| (*names, *records));
    page.gauge("group_lag_records", "Records that a group has not consumed.", labels, records);
    let seconds = lags.iter().map(|(names, (_, seconds))| (*names, *seconds));
    page.gauge("group_lag_seconds", "Age of the oldest of those records.", labels, seconds);
}

/// The records and the seconds; `None` unless every partition has answered.
fn lag_of(partitions: &[PartitionLag]) -> Option<(f64, f64)> {
    partitions.iter().try_fold((0.0, 0.0_f64), |(records, seconds), partition| {
        Some((records + partition.lag? as f64, seconds.max(partition.lag_time?.as_secs_f64())))
    })
}

fn add_applications(page: &mut Page, Applications { letters, rules, .. }: &Applications) {
    let letters = letters.iter().flat_map(|(group, (failed, waiting))| {
        [([group, "failed"], *failed as f64), ([group, "waiting"], *waiting as f64)]
    });
    page.gauge("group_dead_letters", "Dead letters of a group.", ["group", "status"], letters);
    let runners = rules.iter().map(|(file, runners)| ([file.as_str()], runners.count as f64));
    page.gauge("rules_runners", "Runners of a file of rules.", ["rules"], runners);
    let rules = rules.iter().flat_map(|(file, runners)| {
        runners.rules.iter().map(move |rule| ([file.as_str(), rule.name.as_str()], rule))
    });
    let labels = ["rules", "rule"];
    let overdue = rules.clone().map(|(names, rule)| (names, rule.overdue.as_secs_f64()));
    page.gauge("rule_overdue_seconds", "How late the earliest deadline is.", labels, overdue);
    let open = rules.filter_map(|(names, it)| Some((names, u8::from(it.is_circuit_open?).into())));
    page.gauge("rule_circuit_open", "1 while a webhook's service fails, else 0.", labels, open);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_topics_lag_is_unknown_if_that_of_one_partition_is() {
        let lag = |lag: Option<u64>| PartitionLag {
            topic: "t".to_owned(),
            partition: 0,
            group_offset: None,
            log_start_offset: None,
            high_watermark: None,
            lag,
            lag_time: lag.map(Duration::from_secs),
            member_id: None,
        };
        assert_eq!(lag_of(&[lag(Some(3)), lag(Some(4))]), Some((7.0, 4.0)));
        assert_eq!(lag_of(&[lag(Some(3)), lag(None)]), None);
    }
}
