//! Finds the cluster that a runner's cluster was restored or recovered as.
//!
//! A client stays with the cluster that it first met, and a successor has another id. Only one with
//! a descendant of the runners' own topic counts, so a runner never starts in an unrelated cluster,
//! or in one whose restore is not finished.

use std::time::Duration;

use quipu_client::{Client, Lineage};
use tokio::time::{sleep, timeout};

use crate::rule::Rules;

/// The pause between two checks, and how long each call may take.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const CALL_WITHIN: Duration = Duration::from_secs(3);
/// The pause until the runner has created its topic, without which no successor is recognized.
const FIRST_CHECK_EVERY: Duration = Duration::from_millis(50);

/// Returns a client of the successor, once there is one. Drop [`run`](crate::run) then, and call it
/// again. `connect` makes a new client; it is called only while `client` gets no answer.
pub async fn successor<F>(client: &Client, rules: &Rules, connect: impl Fn() -> F) -> Client
where
    F: Future<Output = Option<Client>>,
{
    let mut known = Lineage::default();
    loop {
        if let Some(lineage) = lineage(client, rules).await {
            // An old connection may reach the successor for a while, so the first id is kept.
            if !descends(&lineage, &known) {
                known = lineage;
            }
        } else if !known.topic_id.is_empty()
            && let Ok(Some(new)) = timeout(CALL_WITHIN, connect()).await
            && lineage(&new, rules).await.is_some_and(|found| descends(&found, &known))
        {
            return new;
        }
        sleep(if known.topic_id.is_empty() { FIRST_CHECK_EVERY } else { CHECK_EVERY }).await;
    }
}

fn descends(lineage: &Lineage, from: &Lineage) -> bool {
    lineage.ancestors.iter().any(|ancestor| ancestor.topic_id == from.topic_id)
}

async fn lineage(client: &Client, rules: &Rules) -> Option<Lineage> {
    let admin = client.admin();
    let topic = rules.tasks_topic();
    let described = timeout(CALL_WITHIN, Box::pin(admin.describe_with_lineage(&topic))).await;
    Some(described.ok()?.ok()?.1)
}
