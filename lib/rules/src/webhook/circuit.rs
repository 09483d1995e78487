//! Stores whether a webhook's circuit is open, for the cluster's health and metrics.

use std::time::Duration;

use quipu_client::AtomicAppend;
use tokio::time::timeout;

use crate::checkpoint::{Circuit, Versioned, circuit_key};
use crate::error::RunError;
use crate::rule::Rule;
use crate::runner::Context;

/// A delivery waits at most this long for the report.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// `open_for` is zero for a closed circuit. A failure is left to the next test of the circuit.
pub(super) async fn report(context: &Context, rule: &Rule, open_for: Duration) {
    let open_ms = i64::try_from(open_for.as_millis()).unwrap_or(i64::MAX);
    let open_until_ms = if open_ms == 0 { 0 } else { context.now_ms().saturating_add(open_ms) };
    let written = async {
        let (topic, key) = (context.rules.tasks_topic(), circuit_key(&rule.name));
        let (mut key, _) = Versioned::read::<Circuit>(&context.client, topic, key).await?;
        key.write(&context.client, &Circuit { open_until_ms }, AtomicAppend::new()).await?;
        Ok::<_, RunError>(())
    };
    drop(timeout(REPORTED_WITHIN, written).await);
}
