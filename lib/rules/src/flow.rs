//! The flow between topics and rules, with rates and lag. Runners store its shape for the console.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use quipu_client::{AdminError, Client, Code, ErrorCode};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::checkpoint::{Checkpoint, Versioned, task_key};
use crate::engine::Counts;
use crate::error::RunError;
use crate::rule::{Kind, Rule, Rules};
use crate::topics::Topics;

/// Its key in `NAME.tasks`, which no rule can have as its name.
pub(crate) const KEY: &str = ".flow";

/// The time between the two samples of a rate.
const SAMPLE_PAUSE: Duration = Duration::from_secs(1);

/// The rules of a file as a graph.
#[derive(Debug, Serialize)]
pub struct Flow {
    rules: Vec<Step>,
}

#[derive(Debug, Serialize)]
struct Step {
    name: String,
    kind: &'static str,
    group: String,
    from: Vec<String>,
    /// A topic; for a webhook, its origin, since a whole URL may have a secret.
    to: String,
    #[serde(flatten)]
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
}

impl Flow {
    /// The graph without figures.
    #[must_use]
    pub fn of(rules: &Rules) -> Flow {
        let step = |rule: &Rule| Step {
            name: rule.name.clone(),
            kind: rule.kind.name(),
            group: rule.group.clone(),
            from: rule.from.clone(),
            to: rule.output.to.clone(),
            figures: None,
        };
        Flow { rules: rules.rules.iter().map(|rule| step(rule)).collect() }
    }

    /// The graph with what the rules do now, which takes a second. `None` if they have never run.
    ///
    /// # Errors
    /// If a rule's topic is missing, or the cluster does not answer.
    pub async fn measure(client: &Client, rules: &Rules) -> Result<Option<Flow>, RunError> {
        match client.admin().describe_topic(&rules.tasks_topic()).await {
            Err(AdminError::UnknownTopic { .. }) => return Ok(None),
            described => described?,
        };
        let topics = Topics::describe(client, rules).await?;
        let measured = rules.rules.iter().map(async |rule| {
            let began = Instant::now();
            let first = sample(client, rules, &topics, rule).await?;
            sleep(SAMPLE_PAUSE).await;
            let seconds = began.elapsed().as_secs_f64();
            let last = sample(client, rules, &topics, rule).await?;
            let rate = |first: u64, last: u64| last.saturating_sub(first) as f64 / seconds;
            Ok::<_, RunError>(Figures {
                read_rate: rate(first.offset_sum, last.offset_sum),
                emit_rate: first.counts.zip(last.counts).map(|(a, b)| rate(a.emitted, b.emitted)),
                ..last
            })
        });
        let mut flow = Flow::of(rules);
        let measured = futures::future::try_join_all(measured).await?;
        flow.rules
            .iter_mut()
            .zip(measured)
            .for_each(|(step, figures)| step.figures = Some(figures));
        Ok(Some(flow))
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

async fn sample(
    client: &Client,
    rules: &Rules,
    topics: &Topics,
    rule: &Rule,
) -> Result<Figures, RunError> {
    let mut lags = match client.groups().lag(&rule.group).await {
        Err(error) if error.code() == Code::Server(ErrorCode::UnknownGroup) => Vec::new(),
        lags => lags?,
    };
    lags.retain(|lag| rule.from.contains(&lag.topic));
    let mut figures = Figures {
        lag: lags
            .iter()
            .map(|partition| partition.lag)
            .sum::<Option<u64>>()
            .filter(|_| !lags.is_empty()),
        offset_sum: lags.iter().filter_map(|partition| partition.group_offset).sum(),
        counts: (!matches!(rule.kind, Kind::Webhook(_))).then(Counts::default),
        ..Figures::default()
    };
    for number in 0..topics.task_count(rule) {
        let (_, stored) =
            Versioned::read(client, rules.tasks_topic(), task_key(rule, number)).await?;
        let Checkpoint { progress, keys, .. } = stored.unwrap_or_default();
        figures.keys += keys;
        figures.counts.get_or_insert_default().add(&progress.counts);
    }
    Ok(figures)
}

/// Writes all that could end a label as Mermaid's entities.
fn escaped(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_.:/".contains(char);
    let escaped =
        |char| if is_plain(char) { char.to_string() } else { format!("#{};", u32::from(char)) };
    text.chars().map(escaped).collect()
}
