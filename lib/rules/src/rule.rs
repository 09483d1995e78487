//! Rules as they run, and the names of their topics and groups. `file` makes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_cel::{Expression, Filter, Fold};
use quipu_client::HandlerConfig;

use crate::error::FileError;
use crate::windows::Windows;

/// The rules of one file.
pub struct Rules {
    pub(crate) name: String,
    pub(crate) rules: Vec<Arc<Rule>>,
}

pub(crate) struct Rule {
    pub(crate) name: String,
    /// The group that has its offsets.
    pub(crate) group: String,
    /// The attribute `source` of its outputs.
    pub(crate) source: String,
    pub(crate) line: usize,
    /// Its table in the file, with a webhook's origin in place of its URL.
    pub(crate) definition: serde_json::Value,
    pub(crate) from: Vec<String>,
    /// The rule skips the events from before its first start.
    pub(crate) starts_at_latest: bool,
    pub(crate) filter: Option<Filter>,
    pub(crate) by: By,
    pub(crate) lateness_ms: i64,
    pub(crate) kind: Kind,
    pub(crate) output: Output,
    pub(crate) late_topic: String,
    pub(crate) error_topic: String,
    /// `late_topic` or `error_topic` is `NAME.rejected`, because the file names none.
    pub(crate) rejects_to_default: bool,
    /// Its outputs reach a rule with a state, which needs them in the order of their times.
    pub(crate) feeds_state: bool,
}

/// What a rule keeps its state by.
#[allow(clippy::large_enum_variant, reason = "each rule has one")]
pub(crate) enum By {
    Key,
    Correlation,
    Value { text: String, expression: Expression },
}

#[allow(clippy::large_enum_variant, reason = "each rule has one")]
pub(crate) enum Kind {
    Route,
    Webhook(Webhook),
    OncePer { window_ms: i64 },
    Window { windows: Windows, fold: Fold },
    Threshold { fold: Fold, when: Expression },
    Match { parts: Vec<(String, Filter)>, within_ms: i64 },
    Expect { after: Filter, expect: Filter, deadline: Deadline },
    States(Machine),
}

/// By when the expected event must come.
#[allow(clippy::large_enum_variant, reason = "each rule has one")]
pub(crate) enum Deadline {
    /// This many milliseconds after the opening event.
    Within(i64),
    /// A time that the opening event names.
    Until(Expression),
}

pub(crate) struct Machine {
    pub(crate) state_of: Expression,
    pub(crate) first: BTreeSet<String>,
    /// Has every state; a final one has no successors.
    pub(crate) next: BTreeMap<String, BTreeSet<String>>,
}

pub(crate) struct Output {
    /// A topic; for a webhook, its host.
    pub(crate) to: String,
    pub(crate) event_type: Option<String>,
    pub(crate) key: Option<Expression>,
    pub(crate) data: Option<Expression>,
}

pub(crate) struct Webhook {
    pub(crate) url: reqwest::Url,
    /// The environment variable with the key that signs.
    pub(crate) secret_variable: String,
    /// The environment variable with the value of the header `Authorization`.
    pub(crate) authorization_variable: Option<String>,
    pub(crate) calls_per_second: Option<u32>,
    pub(crate) timeout: Duration,
    pub(crate) handler: HandlerConfig,
}

impl Rules {
    pub(crate) fn new(name: &str, mut rules: Vec<Rule>) -> Rules {
        let of_states = rules.iter().filter(|rule| rule.has_state());
        let feeding = of_states.flat_map(|rule| {
            reaching(&rules, rule).into_iter().filter(|other| other.name != rule.name)
        });
        let feeding = BTreeSet::from_iter(feeding.map(|rule| rule.name.clone()));
        rules.iter_mut().for_each(|rule| rule.feeds_state = feeding.contains(&rule.name));
        Rules { name: name.to_owned(), rules: rules.into_iter().map(Arc::new).collect() }
    }

    /// The file's `name`, which is also the runners' consumer group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the topics that the rules read, sorted.
    #[must_use]
    pub fn inputs(&self) -> BTreeSet<&str> {
        self.rules.iter().flat_map(|rule| &rule.from).map(String::as_str).collect()
    }

    /// Whether a rule writes to this topic.
    #[must_use]
    pub fn writes(&self, topic: &str) -> bool {
        self.rules.iter().any(|rule| rule.outputs().contains(&topic))
    }

    pub(crate) fn tasks_topic(&self) -> String {
        tasks_topic(&self.name)
    }

    pub(crate) fn state_topic(&self) -> String {
        format!("{}.state", self.name)
    }

    pub(crate) fn rejected_topic(&self) -> String {
        rejected_topic(&self.name)
    }

    /// Returns the rules whose outputs reach `rule`, each after those that reach it. Rules that it
    /// reaches in turn are left out, since they would wait for each other.
    pub(crate) fn upstream<'a>(&'a self, rule: &'a Rule) -> Vec<&'a Rule> {
        let reaching = |rule| reaching(self.rules.iter().map(|shared| &**shared), rule);
        let mut upstream = reaching(rule);
        upstream.retain(|other| reaching(other).iter().all(|source| source.name != rule.name));
        upstream.sort_by_cached_key(|other| reaching(other).len());
        upstream
    }
}

impl Rule {
    pub(crate) fn has_state(&self) -> bool {
        !matches!(self.kind, Kind::Route | Kind::Webhook(_))
    }

    /// Whether it takes its events in the order of their times.
    pub(crate) fn is_merged(&self) -> bool {
        self.has_state() || self.feeds_state
    }

    /// Whether each partition has a task of its own. One task reads them all if the events of one
    /// state may be in any of them, or if the outputs of several tasks would be out of order.
    pub(crate) fn is_partitioned(&self) -> bool {
        let is_local = !self.has_state() || (matches!(self.by, By::Key) && self.from.len() == 1);
        is_local && !self.feeds_state
    }

    /// The topics that it may write to.
    pub(crate) fn outputs(&self) -> Vec<&str> {
        match self.kind {
            Kind::Webhook(_) => Vec::new(),
            _ => vec![&self.output.to, &self.late_topic, &self.error_topic],
        }
    }

    /// Describes what gives the stored state its meaning, and so can't change.
    pub(crate) fn shape(&self) -> String {
        let by = match &self.by {
            _ if !self.has_state() => return self.kind.name().to_owned(),
            By::Key if self.is_partitioned() => {
                format!("key, in each partition of {}", self.from[0])
            }
            By::Key => "key, in one task".to_owned(),
            By::Correlation => "correlation".to_owned(),
            By::Value { text, .. } => text.split_whitespace().collect(),
        };
        match &self.kind {
            Kind::Window { windows, .. } => format!("{windows} by {by}"),
            _ => format!("{} by {by}", self.kind.name()),
        }
    }

    pub(crate) fn error(&self, cause: impl std::fmt::Display) -> FileError {
        FileError { line: self.line, cause: format!("rule {}: {cause}", self.name) }
    }
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Kind::Route => "route",
            Kind::Webhook(_) => "webhook",
            Kind::OncePer { .. } => "once_per",
            Kind::Window { .. } => "window",
            Kind::Threshold { .. } => "when",
            Kind::Match { .. } => "match",
            Kind::Expect { .. } => "expect",
            Kind::States(_) => "states",
        }
    }
}

/// Returns the rules whose outputs reach `rule`, directly or through others.
fn reaching<'a>(all: impl IntoIterator<Item = &'a Rule>, rule: &'a Rule) -> Vec<&'a Rule> {
    let mut topics = BTreeSet::from_iter(&rule.from);
    let mut rest = Vec::from_iter(all);
    let mut found = Vec::new();
    while let Some(at) = rest.iter().position(|other| topics.contains(&other.output.to)) {
        let other = rest.remove(at);
        topics.extend(&other.from);
        found.push(other);
    }
    found
}

pub(crate) fn rejected_topic(name: &str) -> String {
    format!("{name}.rejected")
}

pub(crate) fn tasks_topic(name: &str) -> String {
    format!("{name}.tasks")
}
