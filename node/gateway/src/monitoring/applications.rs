//! Measures dead letters and rules, and reports their problems to health. Both are found by the
//! names of their topics, so a cluster without them does no work here.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use node_core::metadata::{MetadataState, TopicRecord};
use quipu_client::{Client, Code, DeadLetters, ErrorCode};
use quipu_proto::v1;
use quipu_rules::{Flow, RuleStatus, RunError};
use tokio::time::{Instant, timeout_at};

use super::measure_each;
use crate::session::Gateway;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::admin::cluster::ApplicationMonitor;

/// The most names in one finding.
const NAMES_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Applications {
    /// By group: the failed letters, and those that wait behind them or for a retry.
    pub(super) letters: BTreeMap<String, (usize, usize)>,
    /// By the name of their file.
    pub(super) rules: BTreeMap<String, Runners>,
    /// The topics of those that did not answer.
    pub(super) unmeasured: Vec<String>,
}

pub(super) struct Runners {
    pub(super) count: usize,
    pub(super) rules: Vec<RuleStatus>,
}

impl ApplicationMonitor for Gateway {
    fn findings<'a>(&'a self, ctx: &'a RequestContext) -> BoxFuture<'a, Vec<v1::Finding>> {
        async move {
            let Ok(node) = ctx.local_node() else { return Vec::new() };
            let deadline = Instant::now() + limits::APPLICATIONS_MEASURED_WITHIN;
            let metadata = node.metadata();
            let (applications, of_sql) = futures::join!(
                self.applications(ctx, &metadata, deadline),
                self.sql_finding(&metadata, deadline)
            );
            applications.findings().into_iter().chain(of_sql).collect()
        }
        .boxed()
    }
}

impl Gateway {
    pub(super) async fn applications(
        &self,
        ctx: &RequestContext,
        metadata: &MetadataState,
        deadline: Instant,
    ) -> Applications {
        let topics = |suffix: &str, fits: fn(&TopicRecord) -> bool| {
            let fitting = metadata.topics().iter().filter(|(_, topic)| fits(topic));
            Vec::from_iter(fitting.filter_map(|(name, topic)| {
                Some((name.as_str().strip_suffix(suffix)?.to_owned(), topic.id))
            }))
        };
        let groups = topics(DeadLetters::TOPIC_SUFFIX, |topic| topic.partitions.len() == 1);
        let files = topics(".tasks", |topic| topic.config.keys_indexed);
        let client = async || timeout_at(deadline, self.client(ctx)).await.ok()?.ok();
        let letters = measure_each(groups.clone(), deadline, |(group, id)| {
            async move {
                let client = client().await?;
                let index = self.letters.refreshed(id, client.dead_letters(&group), client);
                Some((group, index.await.ok()?.counts()))
            }
            .boxed()
        });
        let now_ms = i64::try_from(ctx.clock().now_ms()).unwrap_or(i64::MAX);
        let rules = measure_each(files.clone(), deadline, |(name, _)| {
            async move { Some((runners(client().await?, &name, now_ms).await.ok()?, name)) }.boxed()
        });
        let (letters, rules) = futures::join!(letters, rules);
        let letters = BTreeMap::from_iter(letters);
        let rules = BTreeMap::from_iter(rules.into_iter().map(|(runners, name)| (name, runners)));
        let groups = groups.iter().filter(|(group, _)| !letters.contains_key(group));
        let files = files.iter().filter(|(name, _)| !rules.contains_key(name));
        let unmeasured = groups
            .map(|(group, _)| format!("{group}{}", DeadLetters::TOPIC_SUFFIX))
            .chain(files.map(|(name, _)| format!("{name}.tasks")))
            .collect();
        let rules = rules.into_iter().filter_map(|(name, runners)| Some((name, runners?)));
        Applications { letters, rules: rules.collect(), unmeasured }
    }
}

/// `None` if the topic is no runner's.
async fn runners(client: &Client, name: &str, now_ms: i64) -> Result<Option<Runners>, RunError> {
    let flow = match Flow::stored(client, name).boxed().await {
        Err(RunError::Taken { .. } | RunError::Foreign { .. }) => return Ok(None),
        flow => flow?,
    };
    let count = match client.groups().describe_members(name).boxed().await {
        Err(error) if error.code() == Code::Server(ErrorCode::UnknownGroup) => 0,
        described => described?.members.iter().filter(|member| !member.away).count(),
    };
    Ok(Some(Runners { count, rules: flow.status(client, name, now_ms).boxed().await? }))
}

impl Applications {
    fn findings(&self) -> Vec<v1::Finding> {
        let letters = self.letters.iter().filter(|(_, (failed, _))| *failed > 0);
        let letters = letters.map(|(group, (failed, waiting))| {
            format!("{group} ({failed} failed, {waiting} waiting)")
        });
        let stopped = self.rules.iter().filter(|(_, runners)| runners.count == 0);
        let rules = |has_problem: fn(&RuleStatus) -> bool| {
            Vec::from_iter(self.rules.iter().flat_map(|(file, runners)| {
                let rules = runners.rules.iter().filter(|rule| has_problem(rule));
                rules.map(move |rule| format!("{file}.{}", rule.name))
            }))
        };
        let found = [
            (
                "dead_letters",
                "groups have dead letters",
                letters.collect(),
                "`quipu dead-letters ls GROUP` says why; then retry or drop them",
            ),
            (
                "no_runner",
                "rules have no runner",
                stopped.map(|(name, _)| name.clone()).collect(),
                "start `quipu run`; delete the topic NAME.tasks of rules that you have retired",
            ),
            (
                "deadline_overdue",
                "deadlines or windows of rules are overdue",
                rules(|rule| rule.overdue >= limits::RULE_OVERDUE_AFTER),
                "start a runner, or read its log",
            ),
            (
                "circuit_open",
                "the services of webhooks fail",
                rules(|rule| rule.is_circuit_open == Some(true)),
                "their events wait; the runner's log has the error",
            ),
            (
                "not_measured",
                "dead letters or rules could not be read in time",
                self.unmeasured.clone(),
                "ask again; if it lasts, see whether these topics have leaders",
            ),
        ];
        let found = found.into_iter().filter(|(_, _, names, _)| !names.is_empty());
        let found = found.map(|(kind, what, mut names, advice): (_, _, Vec<String>, _)| {
            let more = names.split_off(names.len().min(NAMES_MAX)).len();
            names.extend((more > 0).then(|| format!("and {more} more")));
            let is_known = kind != "not_measured";
            v1::Finding {
                trouble: kind.to_owned(),
                severity: if is_known { v1::Severity::Warning } else { v1::Severity::Advice }
                    .into(),
                node_id: 0,
                what: format!("{what}: {}", names.join(", ")),
                advice: advice.to_owned(),
            }
        });
        found.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_names_five_and_counts_the_rest() {
        let letters = (0..8).map(|failed| (format!("g{failed}"), (failed, 1))).collect();
        let stopped = ("shop".to_owned(), Runners { count: 0, rules: Vec::new() });
        let applications = Applications { letters, rules: [stopped].into(), unmeasured: vec![] };
        let found = Vec::from_iter(applications.findings().into_iter().map(|it| it.what));
        assert!(found[0].starts_with("groups have dead letters: g1 (1 failed, 1 waiting), g2"));
        assert!(found[0].ends_with("g5 (5 failed, 1 waiting), and 2 more"), "{found:?}");
        assert_eq!(found[1..], ["rules have no runner: shop"]);
        assert_eq!(Applications::default().findings(), []);
    }
}
