//! The flow between topics and rules, with rates and lag. Runners store its shape, so that
//! the nodes can measure it without the file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use futures::future::try_join_all;
use quipu_client::{AdminError, Client, Code, ErrorCode};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::checkpoint::{Checkpoint, Circuit, Versioned, circuit_key};
use crate::engine::Counts;
use crate::error::RunError;
use crate::file::RULES_MAX;
use crate::rule::{Rule, Rules, tasks_topic};
use crate::topics::SLOTS;

/// Its key in `NAME.tasks`, which no rule can have as its name.
pub(crate) const KEY: &str = ".flow";

/// The time between the two samples of a rate.
const SAMPLE_PAUSE: Duration = Duration::from_secs(1);
/// Limits the listing of a topic that may be no runner's.
const KEY_PAGES_MAX: usize = 20;

/// The rules of a file as a graph.
#[derive(Debug, Serialize, Deserialize)]
pub struct Flow {
    rules: Vec<Step>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Step {
    name: String,
    kind: String,
    group: String,
    from: Vec<String>,
    /// A topic; for a webhook, its origin, since a whole URL may have a secret.
    to: String,
    /// The rule's table in its file. Runners up to 0.4 don't store it.
    #[serde(default)]
    definition: serde_json::Value,
    #[serde(flatten, skip_deserializing)]
    figures: Option<Figures>,
}

#[derive(Debug, Default, Serialize)]
struct Figures {
    /// Offsets a second.
    read_rate: f64,
    /// Events a second. A webhook has no counts.
    emit_rate: Option<f64>,
    /// `None` if a partition has not answered.
    lag: Option<u64>,
    keys: usize,
    counts: Option<Counts>,
    #[serde(skip)]
    offset_sum: u64,
    /// When the earliest deadline or window ends.
    next_due_ms: Option<i64>,
    /// Until when a webhook's circuit is open. `None` for other rules.
    open_until_ms: Option<i64>,
}

/// Whether a rule does its work.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuleStatus {
    /// The rule's name in its file.
    pub name: String,
    /// How long ago its earliest deadline or window should have ended; zero if none is late.
    pub overdue: Duration,
    /// `None` unless the rule is a webhook.
    pub is_circuit_open: Option<bool>,
}

impl Flow {
    /// The graph without figures.
    #[must_use]
    pub fn of(rules: &Rules) -> Flow {
        let step = |rule: &Rule| Step {
            name: rule.name.clone(),
            kind: rule.kind.name().to_owned(),
            group: rule.group.clone(),
            from: rule.from.clone(),
            to: rule.output.to.clone(),
            definition: rule.definition.clone(),
            figures: None,
        };
        Flow { rules: rules.rules.iter().map(|rule| step(rule)).collect() }
    }

    /// The graph that the runners of these rules have stored last, without figures.
    ///
    /// # Errors
    /// UNKNOWN_TOPIC if they have never run, or if the cluster does not answer.
    pub async fn stored(client: &Client, name: &str) -> Result<Flow, RunError> {
        let (_, stored) = Versioned::read::<Flow>(client, tasks_topic(name), KEY.into()).await?;
        stored.filter(|flow| flow.rules.len() <= RULES_MAX).ok_or_else(|| RunError::Taken {
            topic: tasks_topic(name),
            cause: "it has no flow of rules".to_owned(),
        })
    }

    /// Adds what the rules of this name do now, which takes a second, unless they have never run.
    ///
    /// # Errors
    /// If the cluster does not answer.
    pub async fn measure(&mut self, client: &Client, name: &str) -> Result<(), RunError> {
        let topic = tasks_topic(name);
        match Box::pin(client.admin().describe_topic(&topic)).await {
            Err(AdminError::UnknownTopic { .. }) => return Ok(()),
            described => described?,
        };
        let began = Instant::now();
        let first = self.sample(client, &topic).await?;
        sleep(SAMPLE_PAUSE).await;
        let seconds = began.elapsed().as_secs_f64();
        let last = self.sample(client, &topic).await?;
        let rate = |first: u64, last: u64| last.saturating_sub(first) as f64 / seconds;
        for (step, (first, last)) in self.rules.iter_mut().zip(first.into_iter().zip(last)) {
            step.figures = Some(Figures {
                read_rate: rate(first.offset_sum, last.offset_sum),
                emit_rate: first.counts.zip(last.counts).map(|(a, b)| rate(a.emitted, b.emitted)),
                ..last
            });
        }
        Ok(())
    }

    /// The status of each of the rules of this name, at the time `now_ms` since 1970.
    ///
    /// # Errors
    /// If the cluster does not answer.
    pub async fn status(
        &self,
        client: &Client,
        name: &str,
        now_ms: i64,
    ) -> Result<Vec<RuleStatus>, RunError> {
        let figures = self.sample(client, &tasks_topic(name)).await?;
        let status = self.rules.iter().zip(figures).map(|(step, figures)| {
            let late_ms = figures.next_due_ms.map_or(0, |due_ms| now_ms.saturating_sub(due_ms));
            RuleStatus {
                name: step.name.clone(),
                overdue: Duration::from_millis(late_ms.try_into().unwrap_or(0)),
                is_circuit_open: figures.open_until_ms.map(|until_ms| now_ms < until_ms),
            }
        });
        Ok(status.collect())
    }

    /// The figures of each rule, without rates.
    async fn sample(&self, client: &Client, topic: &str) -> Result<Vec<Figures>, RunError> {
        let lists = (0..SLOTS).map(|partition| Box::pin(task_keys(client, topic, partition)));
        let keys = try_join_all(lists).await?;
        let mut tasks = BTreeMap::<_, Vec<_>>::new();
        for key in keys.iter().flatten() {
            if let Some((rule, _)) = key.split_once('/') {
                tasks.entry(rule).or_default().push(key.clone());
            }
        }
        let samples = self.rules.iter().map(|step| {
            let keys = tasks.remove(step.name.as_str()).unwrap_or_default();
            Box::pin(step.sample(client, topic, keys))
        });
        try_join_all(Vec::from_iter(samples)).await
    }

    /// Draws the graph in Mermaid's language.
    #[must_use]
    pub fn mermaid(&self) -> String {
        let ends = self.rules.iter().flat_map(|step| step.from.iter().chain([&step.to]));
        let ends = Vec::from_iter(BTreeSet::from_iter(ends));
        let number = |end: &String| ends.binary_search(&end).unwrap_or_default();
        let mut lines = vec!["flowchart LR".to_owned()];
        lines.extend(ends.iter().map(|end| format!("t{}[(\"{}\")]", number(end), escaped(end))));
        for (at, Step { name, kind, from, to, figures, .. }) in self.rules.iter().enumerate() {
            let label = figures.as_ref().map_or_else(String::new, Figures::label);
            lines.push(format!("r{at}[\"{name}: {kind}{label}\"]"));
            let rate =
                |rate: Option<f64>| rate.map_or_else(String::new, |rate| format!("|{rate:.0}/s|"));
            lines.extend(from.iter().map(|topic| format!("t{} --> r{at}", number(topic))));
            let emit_rate = rate(figures.as_ref().and_then(|figures| figures.emit_rate));
            lines.push(format!("r{at} -->{emit_rate} t{}", number(to)));
        }
        lines.join("\n  ") + "\n"
    }
}

impl Figures {
    fn label(&self) -> String {
        let lag = self.lag.map_or_else(|| "unknown".to_owned(), |lag| lag.to_string());
        let mut label = format!("<br>reads {:.0}/s, lag {lag}", self.read_rate);
        let Counts { late, errors, missed, .. } = self.counts.unwrap_or_default();
        for (name, count) in [("late", late), ("errors", errors), ("missed", missed)] {
            if count > 0 {
                write!(label, "<br>{name} {count}").expect("a string takes all");
            }
        }
        label
    }
}

impl Step {
    async fn sample(
        &self,
        client: &Client,
        topic: &str,
        keys: Vec<String>,
    ) -> Result<Figures, RunError> {
        let mut lags = match client.groups().lag(&self.group).await {
            Err(error) if error.code() == Code::Server(ErrorCode::UnknownGroup) => Vec::new(),
            lags => lags?,
        };
        lags.retain(|lag| self.from.contains(&lag.topic));
        let lag = lags.iter().try_fold(0, |sum, next| Some(next.lag?.saturating_add(sum)));
        let mut figures = Figures {
            lag: lag.filter(|_| !lags.is_empty()),
            offset_sum: lags
                .iter()
                .filter_map(|partition| partition.group_offset)
                .fold(0, u64::wrapping_add),
            counts: (self.kind != "webhook").then(Counts::default),
            ..Figures::default()
        };
        if self.kind == "webhook" {
            let (_, stored) =
                Versioned::read(client, topic.to_owned(), circuit_key(&self.name)).await?;
            figures.open_until_ms = Some(stored.map_or(0, |it: Circuit| it.open_until_ms));
        }
        for key in keys {
            let (_, stored) = Versioned::read(client, topic.to_owned(), key).await?;
            let Checkpoint { progress, keys, next_due_ms, .. } = stored.unwrap_or_default();
            figures.next_due_ms = figures.next_due_ms.into_iter().chain(next_due_ms).min();
            figures.keys = figures.keys.saturating_add(keys);
            figures.counts.get_or_insert_default().add(&progress.counts);
        }
        Ok(figures)
    }
}

/// The keys in one partition.
async fn task_keys(client: &Client, topic: &str, partition: u32) -> Result<Vec<String>, RunError> {
    let (mut keys, mut cursor) = (Vec::new(), None);
    for _ in 0..KEY_PAGES_MAX {
        let page = client.list_keys(topic, partition, cursor, 0).await?;
        keys.extend(page.keys.iter().map(|listed| String::from_utf8_lossy(&listed.key).into()));
        cursor = page.next;
        if cursor.is_none() {
            return Ok(keys);
        }
    }
    Err(RunError::Taken { topic: topic.to_owned(), cause: "it has too many keys".to_owned() })
}

/// Writes all that could end a label as Mermaid's entities.
fn escaped(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_.:/".contains(char);
    let escaped =
        |char| if is_plain(char) { char.to_string() } else { format!("#{};", u32::from(char)) };
    text.chars().map(escaped).collect()
}
