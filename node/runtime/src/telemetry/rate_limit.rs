//! Bounds the rate of the log. A failure that affects ten thousand groups would otherwise log a
//! line for each, again and again. Levels below info are for debugging, and have no limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use crate::limits;

/// Modules whose lines are never dropped.
const UNLIMITED: [&str; 2] = [module_path!(), "node_service::access::audit"];

/// The module and the line of a statement.
type Statement = (&'static str, Option<u32>);

/// Counts the lines of each statement in the current interval. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct RateLimit(Arc<Mutex<BTreeMap<Statement, u64>>>);

impl RateLimit {
    /// Starts a new interval, and logs how many lines the last one has dropped.
    pub(super) fn next_interval(&self) {
        let counts = std::mem::take(&mut *self.0.lock());
        for ((module, line), count) in counts {
            let dropped = count.saturating_sub(limits::LOG_LINES_PER_STATEMENT_MAX);
            if dropped > 0 {
                tracing::warn!(module, line, dropped, "similar lines were dropped from the log");
            }
        }
    }
}

impl<S: Subscriber> Layer<S> for RateLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let statement = event.metadata();
        if *statement.level() > Level::INFO || UNLIMITED.contains(&statement.target()) {
            return true;
        }
        let mut counts = self.0.lock();
        let count = counts.entry((statement.target(), statement.line())).or_default();
        *count += 1;
        *count <= limits::LOG_LINES_PER_STATEMENT_MAX
    }
}
