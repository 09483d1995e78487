//! `quipu upgrade`: the commands for rolling upgrades and rollbacks.
//!
//! `crate::upgrade` has the checks and the procedure; this module handles arguments and output.

mod show;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quipu_command::args::GlobalArgs;
use quipu_command::failure::{CommandError, usage};
use quipu_command::login;
use quipu_command::output::{print_json, print_line};
use serde_json::json;

use crate::args::{PaceArgs, RollbackArgs, RunArgs, UpgradeCommand};
use crate::commands::{cluster_dir, connect, is_json, nodes};
use crate::upgrade::binary::Binary;
use crate::upgrade::drive::{Driver, InstallMethod};
use crate::upgrade::progress::{Direction, NodeState, Progress};
use crate::upgrade::snapshot::ClusterSnapshot;

pub(super) async fn run(global: &GlobalArgs, command: UpgradeCommand) -> anyhow::Result<()> {
    match command {
        UpgradeCommand::Plan { to } => plan(global, to).await,
        UpgradeCommand::Check => check(global).await,
        UpgradeCommand::Run(args) => forward(global, args).await,
        UpgradeCommand::Status => status(global).await,
        UpgradeCommand::Rollback(args) => back(global, args).await,
        UpgradeCommand::Finalize { level } => finalize(global, level).await,
    }
}

async fn plan(global: &GlobalArgs, to: PathBuf) -> anyhow::Result<()> {
    let to = Binary::query(&to).await?;
    let snapshot = ClusterSnapshot::take(&nodes(global)?, &login::options(global).await?).await?;
    let order = order(&snapshot);
    show::plan(global, &to, &snapshot, &order)?;
    if to.supports(snapshot.features.level) { Ok(()) } else { Err(CommandError::Reported.into()) }
}

async fn check(global: &GlobalArgs) -> anyhow::Result<()> {
    let snapshot = ClusterSnapshot::take(&nodes(global)?, &login::options(global).await?).await?;
    let order = order(&snapshot);
    if show::check(global, &snapshot, &order)? {
        Ok(())
    } else {
        Err(CommandError::Reported.into())
    }
}

async fn forward(global: &GlobalArgs, args: RunArgs) -> anyhow::Result<()> {
    let folder = cluster_dir(global).path().to_owned();
    let to = match &args.to {
        Some(path) => Some(Binary::query(path).await?),
        None => None,
    };
    let mut progress = match (Progress::load(&folder)?, to) {
        (Some(known), None) => known,
        (Some(known), Some(to)) if known.to == to => known,
        (Some(known), Some(_)) if under_way(&known) => bail!(
            "an upgrade to {} is in progress, {} of {} nodes run it; continue it without --to, or \
             run `quipu upgrade rollback` first",
            known.to.version,
            known.done(),
            known.nodes.len()
        ),
        (_, Some(to)) => {
            let snapshot =
                ClusterSnapshot::take(&nodes(global)?, &login::options(global).await?).await?;
            let from = old_binary(global, &args).await?;
            Progress::new(from, to, order(&snapshot))
        }
        (None, None) => {
            return usage("name the new quipud with --to; there is no upgrade to continue");
        }
    };
    if let Some(from) = &args.from {
        progress.from = Some(Binary::query(from).await?);
    }
    progress.turn(Direction::Forward);
    progress.save(&folder)?;
    let driver = driver(global, &args.pace, args.count).await?;
    driver.run(&mut progress).await?;
    report(global, &progress).await
}

async fn back(global: &GlobalArgs, args: RollbackArgs) -> anyhow::Result<()> {
    let folder = cluster_dir(global).path().to_owned();
    let progress = Progress::load(&folder)?;
    let mut progress = progress.context("there is no upgrade to roll back")?;
    if let Some(from) = &args.from {
        progress.from = Some(Binary::query(from).await?);
    }
    if let Some(why) =
        finalized_level(global).await.and_then(|level| progress.why_no_rollback(level))
    {
        bail!("can't roll back: {why}; nothing was changed");
    }
    progress.turn(Direction::Back);
    progress.save(&folder)?;
    let driver = driver(global, &args.pace, usize::MAX).await?;
    driver.run(&mut progress).await?;
    report(global, &progress).await
}

async fn status(global: &GlobalArgs) -> anyhow::Result<()> {
    match Progress::load(cluster_dir(global).path())? {
        Some(progress) => report(global, &progress).await,
        None if is_json(global) => print_json(&json!({ "upgrade": null })),
        None => print_line("there is no upgrade in progress"),
    }
}

fn under_way(progress: &Progress) -> bool {
    let first = progress.nodes.first().map_or(NodeState::Old, |node| node.state);
    first == NodeState::Changing || progress.nodes.iter().any(|node| node.state != first)
}

async fn report(global: &GlobalArgs, progress: &Progress) -> anyhow::Result<()> {
    let is_complete = progress.done() == progress.nodes.len();
    let level = if is_complete && !is_json(global) { finalized_level(global).await } else { None };
    show::progress(global, progress, level)
}

/// Returns `None` if the cluster is unreachable. That is safe, because the driver checks the level
/// before each node.
async fn finalized_level(global: &GlobalArgs) -> Option<u32> {
    let nodes = nodes(global).ok()?;
    let login = login::options(global).await.ok()?;
    Some(ClusterSnapshot::take(&nodes, &login).await.ok()?.features.level)
}

async fn driver(global: &GlobalArgs, pace: &PaceArgs, nodes_max: usize) -> anyhow::Result<Driver> {
    let dir = cluster_dir(global);
    let method = match &pace.exec {
        Some(command) => InstallMethod::Command(command.clone()),
        None if global.nodes.is_empty() && dir.load()?.is_some() => {
            InstallMethod::Local(dir.clone())
        }
        None => {
            return usage(
                "these are not nodes of a local cluster; name a command that installs quipud on a \
                 node and restarts it with --exec",
            );
        }
    };
    Ok(Driver {
        nodes: nodes(global)?,
        login: login::options(global).await?,
        folder: dir.path().to_owned(),
        method,
        soak: Duration::from_secs(pace.soak),
        check_timeout: Duration::from_secs(pace.patience),
        is_verbose: !is_json(global),
        nodes_max,
    })
}

/// Finds the binary for a rollback: `--from`, else the executable of a local node's process.
async fn old_binary(global: &GlobalArgs, args: &RunArgs) -> anyhow::Result<Option<Binary>> {
    if let Some(from) = &args.from {
        return Ok(Some(Binary::query(from).await?));
    }
    if args.pace.exec.is_some() {
        return Ok(None);
    }
    let Some(layout) = cluster_dir(global).load()? else { return Ok(None) };
    let process = layout.nodes.iter().find_map(|node| node.process.as_ref());
    let file = process.and_then(|process| process.file());
    match file {
        Some(file) => Ok(Some(Binary::query(&file).await?)),
        None => Ok(None),
    }
}

/// Orders nodes by ascending leader count, with the metadata leader last, to minimize leadership
/// transfers.
fn order(snapshot: &ClusterSnapshot) -> Vec<(u64, String)> {
    let mut order: Vec<(u64, String)> =
        snapshot.addresses.iter().map(|(node_id, address)| (*node_id, address.clone())).collect();
    order.sort_by_key(|(node_id, _)| {
        (snapshot.metadata_leader == Some(*node_id), snapshot.reports.leads(*node_id), *node_id)
    });
    order
}

async fn finalize(global: &GlobalArgs, level: Option<u32>) -> anyhow::Result<()> {
    let admin = connect(global).await?.admin();
    let before = admin.describe_features().await?.level;
    let level = admin.finalize_level(level).await?;
    if is_json(global) {
        return print_json(&json!({ "level": level, "level_before": before }));
    }
    if level == before {
        print_line(&format!("feature level {level} is finalized already"))
    } else {
        print_line(&format!(
            "feature level {level} is finalized; the cluster refuses nodes that don't support it"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quipu_client::{Features, LedGroup, NodeReport, NodeStatus};

    use super::*;
    use crate::commands::node::tests::node;
    use crate::upgrade::precheck::{ClusterReport, Verdict};

    fn report(node_id: u64, leads: usize) -> Option<NodeReport> {
        let group = LedGroup { name: "t/0".to_owned(), voters: Vec::new() };
        Some(NodeReport {
            node_id,
            version: "0.1.0".to_owned(),
            disk_free_bytes: None,
            disk_reserve_bytes: 0,
            led: vec![group; leads],
            closed: Vec::new(),
        })
    }

    #[test]
    fn leaders_go_last_and_the_leader_of_the_metadata_after_them() {
        let nodes: BTreeMap<_, _> =
            [(1, report(1, 1)), (2, report(2, 5)), (3, report(3, 2))].into();
        let snapshot = ClusterSnapshot {
            reports: ClusterReport { nodes, groups: 8, statuses: BTreeMap::new() },
            features: Features { level: 1, level_common: Some(1), nodes: Vec::new() },
            addresses: [1, 2, 3].map(|node_id| (node_id, format!("h{node_id}:1"))).into(),
            metadata_leader: Some(1),
        };
        let node_ids: Vec<u64> = order(&snapshot).into_iter().map(|(node_id, _)| node_id).collect();
        assert_eq!(node_ids, [3, 2, 1]);
    }

    #[test]
    fn node_statuses_decide_which_groups_would_lose_their_majority() {
        let status = NodeStatus {
            critical: 7,
            critical_names: vec!["orders/0".to_owned()],
            only_copies: 1,
            only_copy_names: vec!["scratch/0".to_owned()],
            ..node(3)
        };
        let nodes = [(1, report(1, 1)), (3, report(3, 0))].into();
        let reports =
            ClusterReport { nodes, groups: 1, statuses: [(1, node(1)), (3, status)].into() };
        let verdict = reports.may_stop(3);
        let short = "there would be no majority that is up to date of orders/0 and 6 more";
        assert_eq!(verdict.reasons, [format!("without node 3 {short}")]);
        assert!(verdict.notes[0].ends_with("restarts: scratch/0"), "{verdict:?}");
        assert_eq!(reports.may_stop(1), Verdict::default());
    }

    #[test]
    fn an_upgrade_is_under_way_while_nodes_differ() {
        let binary = |version: &str| Binary {
            path: "/q".into(),
            version: version.to_owned(),
            level_min: 1,
            level_max: 1,
        };
        let order = vec![(1, "a:1".to_owned()), (2, "b:1".to_owned())];
        let mut progress = Progress::new(None, binary("0.2.0"), order);
        assert!(!under_way(&progress));
        progress.begin(1);
        assert!(under_way(&progress));
        progress.finish(1);
        assert!(under_way(&progress));
        progress.begin(2);
        progress.finish(2);
        assert!(!under_way(&progress));
    }
}
