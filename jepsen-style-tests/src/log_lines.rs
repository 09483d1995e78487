//! Captures the log lines of simulated nodes and clients in the trace, tagged with their host.
//!
//! Only our own crates' text is traced, because others log values that differ between runs, such as
//! real instants and memory addresses. `ERROR` lines become violations: they call for an operator,
//! and the cluster must recover from every simulated fault by itself.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::sync::Arc;

use node_core::features::FeatureLevel;
use parking_lot::{Mutex, MutexGuard};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

use crate::checkers::levels_are_kept::{is_about_finalized_level, is_too_old_error};
use crate::effects::LOGGED;
use crate::trace::Trace;

/// Prefixes of the crates that are traced at `DEBUG` and above.
const OURS: [&str; 2] = ["node", "quipu_client"];

thread_local! {
    /// The current host, taken from turmoil's span.
    static HOST: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Information extracted from log lines. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct LogObserver(Arc<Mutex<Notes>>);

#[derive(Debug, Default)]
struct Notes {
    errors: Vec<String>,
    /// Occurrences of each message in `LOGGED`.
    counts: BTreeMap<&'static str, u64>,
    /// The nodes that opened a replica since the last `take_opened`.
    opened: Vec<u64>,
    /// Hosts whose errors are expected, because their disks are failing.
    excused: BTreeSet<String>,
    finalized: Option<FeatureLevel>,
}

/// The message that a node logs when it opens a replica.
const OPENED: &str = "a replica is open";

impl LogObserver {
    /// The most `ERROR` lines that are kept.
    const COUNT_MAX: usize = 10;

    /// Takes the `ERROR` lines that were kept.
    pub fn take_errors(&self) -> Vec<String> {
        std::mem::take(&mut self.notes().errors)
    }

    /// How often a counted message was logged.
    pub fn count(&self, message: &str) -> u64 {
        self.notes().counts.get(message).copied().unwrap_or(0)
    }

    /// Sets whether a host's errors are expected.
    pub fn excuse(&self, host: &str, excused: bool) {
        let mut notes = self.notes();
        if excused {
            notes.excused.insert(host.to_owned())
        } else {
            notes.excused.remove(host)
        };
    }

    /// Sets the finalized level. Replicas on older nodes may stop at commands up to that level.
    pub fn set_finalized(&self, level: Option<FeatureLevel>) {
        self.notes().finalized = level;
    }

    /// Takes the ids of the nodes that opened a replica since the last call.
    pub fn take_opened(&self) -> Vec<u64> {
        std::mem::take(&mut self.notes().opened)
    }

    fn take(&self, host: &str, level: Level, message: &str, line: impl FnOnce() -> String) {
        let mut notes = self.notes();
        if message.trim_start() == OPENED {
            notes.opened.extend(label_of(host));
        }
        let counts = level == Level::ERROR && !notes.excused.contains(host);
        if counts && notes.errors.len() < Self::COUNT_MAX {
            // A node that is too old exits, and `World` checks whether that was justified.
            let line = line();
            if !is_too_old_error(&line) && !is_about_finalized_level(&line, notes.finalized) {
                notes.errors.push(line);
            }
        }
        let message = message.trim_start();
        if let Some((counted, _)) = LOGGED.iter().find(|(counted, _)| message == *counted) {
            *notes.counts.entry(counted).or_default() += 1;
        }
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.0.lock()
    }
}

/// Parses the node id from a host name.
fn label_of(host: &str) -> Option<u64> {
    host.strip_prefix("node-")?.parse().ok()
}

/// A `tracing` subscriber that writes to a trace.
pub struct LogSubscriber {
    trace: Trace,
    notes: LogObserver,
}

impl LogSubscriber {
    /// Writes lines to `trace`, and extracted information to `notes`.
    pub fn new(trace: Trace, notes: LogObserver) -> Self {
        Self { trace, notes }
    }
}

/// turmoil runs each host inside a span that names it.
fn is_host_span(metadata: &Metadata<'_>) -> bool {
    metadata.is_span() && metadata.name() == "node" && metadata.target().starts_with("turmoil")
}

fn wanted(metadata: &Metadata<'_>) -> bool {
    if metadata.is_span() {
        return is_host_span(metadata);
    }
    let least = if is_ours(metadata) { Level::DEBUG } else { Level::WARN };
    *metadata.level() <= least
}

fn is_ours(metadata: &Metadata<'_>) -> bool {
    let krate = metadata.target().split("::").next().unwrap_or_default();
    OURS.iter().any(|prefix| krate.starts_with(prefix))
}

/// Whether this is an error that openraft logs but also returns to the node, which handles it.
/// There are two cases. A message was for a replica that was closed on purpose, as when its topic
/// is deleted (other causes name the real error). Or a membership change failed because the leader
/// lost contact with its members or lost its leadership.
fn is_answered_to_the_node(message: &str) -> bool {
    let is_lost = message.contains("failed to send") || message.contains("failed to receive");
    is_lost && message.contains("RaftCore")
        || message.contains("error: raft stopped")
        || message.contains("RaftCore stopped: raft stopped")
        || message.contains("step error:") && message.contains("has to forward request")
}

/// Whether openraft stopped a replica because no peer could supply a corrupt entry, as when a
/// leader is cut off from the only intact copy. The replica is reopened. If the damage persists,
/// the node logs its own error and the final checks fail.
fn is_about_damage_that_may_pass(message: &str) -> bool {
    message.contains("is damaged and no replica could give it")
}

impl Subscriber for LogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        wanted(metadata)
    }

    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if wanted(metadata) { Interest::always() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        // Hosts run one at a time, so the newest span is the one that is entered next.
        HOST.with_borrow_mut(|host| {
            host.clear();
            span.record(&mut HostName(host));
        });
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = metadata.level();
        let target = metadata.target();
        let Fields { message, others } = &fields;
        let ours = is_ours(metadata);
        HOST.with_borrow(|host| {
            if ours {
                let what = format_args!("{host} {level} {target}:{message}{others}");
                self.trace.record("log", what);
            } else {
                self.trace.record("log", format_args!("{host} {level} {target}"));
                if is_answered_to_the_node(message) || is_about_damage_that_may_pass(message) {
                    return;
                }
            }
            let line = || format!("{host} {target}:{message}{others}");
            self.notes.take(host, *level, message, line);
        });
    }

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {
        HOST.with_borrow_mut(String::clear);
    }
}

struct HostName<'a>(&'a mut String);

impl Visit for HostName<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "name" {
            self.0.push_str(value);
        }
    }

    fn record_debug(&mut self, _field: &Field, _value: &dyn fmt::Debug) {}
}

#[derive(Default)]
struct Fields {
    message: String,
    others: String,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => write!(self.message, " {value:?}"),
            name => write!(self.others, " {name}={value:?}"),
        }
        .expect("a string takes all");
    }
}
