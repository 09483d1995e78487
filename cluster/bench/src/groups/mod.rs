//! `bench groups`: measures consumer delays during rebalances, offset commit throughput, and the
//! cost of idle groups.
//!
//! - `members`: changes the group's membership round by round;
//! - `tracker`: records how long each partition's records were delayed meanwhile;
//! - `commits`, `idle`: the other two measurements.

mod commits;
mod idle;
mod members;
mod tracker;

use quipu_command::args::GlobalArgs;
use serde_json::json;

use super::report::{Report, Run};
use super::target::Target;
use super::topic::BenchTopic;
use crate::args::GroupsBenchArgs;

/// Runs the three parts one after the other on one cluster.
pub(super) async fn run(global: &GlobalArgs, args: &GroupsBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let target = Target::open(global, &args.target).await?;
        let client = target.client().await?;
        let topic = BenchTopic::create(&client, args.partitions, 3).await?;
        topic.wait_for_leaders(&client).await?;
        let mut run = Run::default();
        members::measure(&target, args, &topic, &mut run).await?;
        commits::measure(&target, args, &topic, &mut run).await?;
        topic.end(&client, &target).await?;
        idle::measure(&target, args, &mut run).await?;
        runs.push(run);
    }
    let settings = json!({
        "partitions": args.partitions,
        "replicas": 3,
        "members": args.members,
        "rate": args.rate,
        "rounds": args.rounds,
        "session_timeout_ms": args.session_timeout_ms,
        "committers": args.committers,
        "seconds": args.seconds,
        "idle_groups": args.idle_groups,
    });
    Report { bench: "groups", settings, runs }.finish(global, args.target.svg.as_deref())
}
