//! Measures the cost of consumer groups that have nothing to consume and only send heartbeats.

use std::time::Duration;

use anyhow::Context as _;
use quipu_client::{GroupConfig, GroupConsumer};
use quipu_command::output::live::progress;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::args::GroupsBenchArgs;
use crate::figure;
use crate::measure_cost;
use crate::meter::Window;
use crate::report::Run;
use crate::target::Target;
use crate::topic::BenchTopic;

/// Number of clients that the members share.
const CLIENTS: usize = 8;

/// The benchmark fails if a member has no assignment by then.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn measure(
    target: &Target,
    args: &GroupsBenchArgs,
    run: &mut Run,
) -> anyhow::Result<()> {
    if args.idle_groups == 0 {
        return Ok(());
    }
    let bar = progress(None);
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(target.client().await?);
    }
    let client = clients.first().context("there are some")?;
    let topic = BenchTopic::create(client, 1, 3).await?;
    topic.wait_for_leaders(client).await?;
    let settle = Duration::from_secs(args.settle);
    let window = || Window::after(Duration::ZERO, Duration::from_secs(args.seconds));
    bar.set_message("looking at the nodes without groups");
    sleep(settle).await;
    let before = measure_cost(target, window()).await?;
    bar.set_message("forming groups");
    let mut waiting = JoinSet::new();
    let mut members = Vec::new();
    for (number, client) in (0..args.idle_groups).zip(clients.iter().cycle()) {
        let name = format!("{}-idle-{number}", topic.name);
        members.push(client.group_consumer(GroupConfig::new(name, [topic.name.as_str()]))?);
    }
    let deadline = Instant::now() + ASSIGNMENT_TIMEOUT;
    for mut member in members {
        waiting.spawn(async move {
            wait_for_assignment(&mut member, deadline).await?;
            anyhow::Ok(member)
        });
    }
    let mut members = Vec::new();
    while let Some(joined) = waiting.join_next().await {
        members.push(joined.context("a member panicked")??);
    }
    bar.set_message("looking at the nodes with idle groups");
    sleep(settle).await;
    let idle = measure_cost(target, window()).await?;
    bar.finish_and_clear();
    run.set(figure::CPU_ALL_NODES_EMPTY, before.cpu_per_s());
    run.set(figure::CPU_ALL_NODES_IDLE_GROUPS, idle.cpu_per_s());
    drop(members);
    topic.end(client, target).await
}

/// Polls the empty topic until the member has an assignment.
async fn wait_for_assignment(member: &mut GroupConsumer, deadline: Instant) -> anyhow::Result<()> {
    while member.assignment().is_empty() {
        anyhow::ensure!(Instant::now() < deadline, "a group was not formed in time");
        if let Ok(Err(error)) =
            tokio::time::timeout(Duration::from_millis(500), member.next()).await
        {
            anyhow::ensure!(error.retriable(), "a group was not formed: {error}");
        }
    }
    Ok(())
}
