//! `quipu cluster`: manages local clusters, and bootstraps and inspects any cluster.
//!
//! `up` starts nodes, and `signals` kills, pauses, stops and restarts them. `status`, `health`,
//! `features` and `settings` implement the commands of those names.

mod features;
mod health;
mod settings;
mod signals;
mod status;
mod up;

use quipu_command::args::GlobalArgs;
use quipu_command::failure::usage;
use quipu_command::local::processes::ProcessState;
use quipu_command::output::{print_json, print_line};
use rustix::process::Signal;
use serde_json::json;

use crate::args::ClusterCommand;
use crate::commands::{connect, is_json};

pub(super) async fn run(global: &GlobalArgs, command: ClusterCommand) -> anyhow::Result<()> {
    match command {
        ClusterCommand::Up(args) => up::run(global, &args).await,
        ClusterCommand::Status => status::run(global).await,
        ClusterCommand::Kill { node } => signals::kill(global, node).await,
        ClusterCommand::Pause { node } => {
            signals::send(global, node, Signal::STOP, ProcessState::Paused)
        }
        ClusterCommand::Resume { node } => {
            signals::send(global, node, Signal::CONT, ProcessState::Running)
        }
        ClusterCommand::Restart { node, quipud } => {
            signals::restart(global, node, quipud.as_deref()).await
        }
        ClusterCommand::Down(args) => signals::down(global, &args).await,
        ClusterCommand::Init => init(global).await,
        ClusterCommand::Health { watch } => health::run(global, watch).await,
        ClusterCommand::Settings => settings::show(global).await,
        ClusterCommand::Set { settings } => settings::set(global, settings).await,
        ClusterCommand::Features => features::run(global).await,
    }
}

async fn init(global: &GlobalArgs) -> anyhow::Result<()> {
    if global.nodes.is_empty() {
        return usage("name all nodes of the new cluster with --nodes");
    }
    let admin = connect(global).await?.admin().at_address(&global.nodes[0]);
    // Ignore an error here: if the node is unreachable, the next call reports it.
    let members = admin.describe_cluster().await.map_or(0, |cluster| cluster.nodes.len());
    let cluster_id = admin.init_cluster(&global.nodes).await?;
    if is_json(global) {
        return print_json(&json!({
            "cluster_id": cluster_id, "nodes": global.nodes, "existed": members > 0,
        }));
    }
    print_line(&init_text(&cluster_id, global.nodes.len(), members))
}

/// `members`: how many nodes the cluster had before the command.
fn init_text(cluster_id: &str, named: usize, members: usize) -> String {
    match members {
        0 => format!("formed cluster {cluster_id} of {named} nodes"),
        _ => format!("cluster {cluster_id} of {members} nodes exists already; nothing was changed"),
    }
}

#[cfg(test)]
mod tests {
    use super::init_text;

    #[test]
    fn a_repeated_init_counts_the_members_and_not_the_named_nodes() {
        assert_eq!(init_text("c", 3, 0), "formed cluster c of 3 nodes");
        assert_eq!(
            init_text("c", 1, 3),
            "cluster c of 3 nodes exists already; nothing was changed"
        );
    }
}
