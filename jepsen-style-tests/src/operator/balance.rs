//! Sets the balancer up, and requires that it comes to rest with every group spread over the racks.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::{AdminError, Client};
use tokio::time::sleep;

use super::demands::require;
use super::{FORMED_WITHIN, Operator};
use crate::plan::{BalancerPlan, Plan};
use crate::violation::Violation;

/// After the last fault, the balancer's moves must end within this time.
const RESTS_WITHIN: Duration = Duration::from_secs(90);
/// Two of the balancer's rounds.
const ROUNDS: Duration = Duration::from_secs(2);

impl Operator {
    /// Without a balancer in the plan, the checks expect replicas to move only on command.
    pub(super) async fn set_balancer(&self, client: &Client, plan: &Plan) -> Result<(), Violation> {
        let settings = match plan.balancer {
            Some(BalancerPlan { delay_ms, dead_after_ms }) => vec![
                ("balance.delay.ms".to_owned(), delay_ms.to_string()),
                ("balance.dead.after.ms".to_owned(), dead_after_ms.to_string()),
            ],
            None => vec![("balance".to_owned(), "leaders".to_owned())],
        };
        require("the balancer is set", FORMED_WITHIN, async || {
            let own = client.admin().cluster_settings().await?;
            if own.get("balance").is_some_and(|balance| balance == "all") {
                client.admin().alter_cluster_settings(settings.clone()).await?;
            }
            Ok::<_, AdminError>(())
        })
        .await
    }

    pub(super) async fn require_balanced(
        &self,
        client: &Client,
        plan: &Plan,
    ) -> Result<(), Violation> {
        let Some(balancer) = plan.balancer else { return Ok(()) };
        // Mixed versions and drained nodes stop the balancer, and a removal can empty a rack.
        let may_wait = plan.versions.is_some() || plan.has_membership_faults();
        let quiet = ROUNDS + 2 * Duration::from_millis(balancer.delay_ms);
        require("the end of the balancer's moves", RESTS_WITHIN, async || {
            let before = placement(client).await.map_err(|error| error.to_string())?;
            sleep(quiet).await;
            let health = client.admin().cluster_health().await.map_err(|it| it.to_string())?;
            let open = health.findings.into_iter().find(|finding| match &*finding.trouble {
                "balancing" => true,
                "balancer_waits" | "rack_risk" | "leaders_uneven" => !may_wait,
                _ => false,
            });
            open.map_or(Ok(()), |finding| Err(finding.what))?;
            let after = placement(client).await.map_err(|error| error.to_string())?;
            let moved = after.into_iter().find(|(group, nodes)| before.get(group) != Some(nodes));
            moved.map_or(Ok(()), |(group, nodes)| Err(format!("group {group} went to {nodes:?}")))
        })
        .await
    }
}

/// The nodes of every partition's group.
async fn placement(client: &Client) -> Result<BTreeMap<u32, Vec<u64>>, AdminError> {
    let mut all = BTreeMap::new();
    for topic in client.admin().list_topics().await? {
        let partitions = client.admin().describe_topic(&topic.name).await?.partitions;
        all.extend(partitions.into_iter().map(|partition| (partition.group, partition.replicas)));
    }
    Ok(all)
}
