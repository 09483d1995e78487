//! `quipu cluster status`: the processes of a local cluster, or the nodes of any cluster.

use local_nodes::health::admin_with;
use quipu_client::{Admin, Cluster, Node, NodeStatus};
use quipu_command::args::GlobalArgs;
use quipu_command::local::layout::LocalNode;
use quipu_command::local::processes::{ProcessId, ProcessState};
use quipu_command::output::table::{Column, NONE, table};
use quipu_command::output::{print, print_json};
use serde_json::json;

use crate::commands::{cluster_dir, connect, is_json};

/// Shows the nodes of `--nodes`, or else the local processes with the status that one node reports.
pub(super) async fn run(global: &GlobalArgs) -> anyhow::Result<()> {
    if !global.nodes.is_empty() {
        let admin = connect(global).await?.admin();
        let cluster = admin.describe_cluster().await?;
        return remote_status(global, &cluster, &known_nodes(&admin).await);
    }
    let layout = cluster_dir(global).load_existing()?;
    let mut known = Vec::new();
    for node in &layout.nodes {
        if state_of(node) == ProcessState::Running
            && let Ok(admin) = admin_with(&node.address(), cluster_dir(global).login()).await
        {
            known = known_nodes(&admin).await;
            if !known.is_empty() {
                break;
            }
        }
    }
    let known = |node_id| known.iter().find(|node| node.node_id == node_id);
    if is_json(global) {
        for node in &layout.nodes {
            print_json(&local_json(node, known(node.node_id)))?;
        }
        return Ok(());
    }
    let rows: Vec<(&LocalNode, ProcessState, Option<&NodeStatus>)> =
        layout.nodes.iter().map(|node| (node, state_of(node), known(node.node_id))).collect();
    let scheme = cluster_dir(global).authority().map_or("http", |_| "https");
    print(local_text(&rows, scheme).as_bytes())
}

/// Returns the cluster-wide node status, so that the counts match `quipu node ls`. It is empty
/// before bootstrap and from nodes of release 0.1.
async fn known_nodes(admin: &Admin) -> Vec<NodeStatus> {
    admin.describe_nodes(&[]).await.unwrap_or_default()
}

pub(super) fn state_of(node: &LocalNode) -> ProcessState {
    node.process.as_ref().map_or(ProcessState::Down, ProcessId::state)
}

pub(super) fn state_name(state: ProcessState) -> &'static str {
    match state {
        ProcessState::Running => "running",
        ProcessState::Paused => "paused",
        ProcessState::Down => "down",
    }
}

fn local_json(node: &LocalNode, known: Option<&NodeStatus>) -> serde_json::Value {
    let state = state_of(node);
    let pid = node.process.as_ref().filter(|_| state != ProcessState::Down);
    json!({
        "node": node.node_id,
        "address": node.address(),
        "http_address": node.http_address(),
        "kafka_address": node.kafka_address(),
        "api_address": node.api_address(),
        "state": state_name(state),
        "pid": pid.map(|process| process.pid),
        "leaders": known.map(|node| node.leaders),
        "replicas": known.map(|node| node.replicas),
        "version": known.map(|node| &node.version),
    })
}

fn local_text(rows: &[(&LocalNode, ProcessState, Option<&NodeStatus>)], scheme: &str) -> String {
    let columns = [
        Column::Number("node"),
        Column::Text("state"),
        Column::Number("pid"),
        Column::Text("address"),
        Column::Text("metrics"),
        Column::Number("leaders"),
        Column::Number("replicas"),
    ];
    let rows = rows.iter().map(|(node, state, known)| {
        let pid = node.process.as_ref().filter(|_| *state != ProcessState::Down);
        vec![
            node.node_id.to_string(),
            state_name(*state).to_owned(),
            pid.map_or(NONE.to_owned(), |process| process.pid.to_string()),
            node.address(),
            format!("{scheme}://{}/metrics", node.http_address()),
            known.map_or(NONE.to_owned(), |node| node.leaders.to_string()),
            known.map_or(NONE.to_owned(), |node| node.replicas.to_string()),
        ]
    });
    table(&columns, rows)
}

fn remote_status(
    global: &GlobalArgs,
    cluster: &Cluster,
    known: &[NodeStatus],
) -> anyhow::Result<()> {
    let known = |node: &Node| known.iter().find(|known| known.node_id == node.node_id);
    let columns = [
        Column::Number("node"),
        Column::Text("state"),
        Column::Text("address"),
        Column::Number("leaders"),
        Column::Number("replicas"),
        Column::Text("version"),
    ];
    let state = |node: &Node| if node.alive { "alive" } else { "silent" };
    if is_json(global) {
        for node in &cluster.nodes {
            print_json(&json!({
                "node": node.node_id,
                "address": node.address,
                "state": state(node),
                "leaders": known(node).map(|node| node.leaders),
                "replicas": known(node).map(|node| node.replicas),
                "version": node.version,
            }))?;
        }
        return Ok(());
    }
    let rows = cluster.nodes.iter().map(|node| {
        vec![
            node.node_id.to_string(),
            state(node).to_owned(),
            node.address.clone(),
            known(node).map_or(NONE.to_owned(), |node| node.leaders.to_string()),
            known(node).map_or(NONE.to_owned(), |node| node.replicas.to_string()),
            node.version.clone(),
        ]
    });
    let formed = match &cluster.cluster_id {
        Some(id) => format!("cluster {id}, as node {} sees it\n\n", cluster.asked_node),
        None => "no cluster is formed yet; run `quipu cluster init --nodes …`\n\n".to_owned(),
    };
    print(format!("{formed}{}", table(&columns, rows)).as_bytes())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::commands::node::tests::node;
    use quipu_command::local::layout::Layout;
    use quipu_command::local::ports::NodePorts;

    fn layout() -> Layout {
        Layout::new(&[
            NodePorts { listen: 9400, http: 9500 },
            NodePorts { listen: 9401, http: 9501 },
        ])
    }

    #[test]
    fn the_status_shows_processes_and_what_the_cluster_says() {
        let layout = layout();
        let known = node(1);
        let rows = [
            (&layout.nodes[0], ProcessState::Running, Some(&known)),
            (&layout.nodes[1], ProcessState::Down, None),
        ];
        expect![[r#"
            NODE  STATE    PID  ADDRESS         METRICS                        LEADERS  REPLICAS
               1  running    -  127.0.0.1:9400  http://127.0.0.1:9500/metrics        4        11
               2  down       -  127.0.0.1:9401  http://127.0.0.1:9501/metrics        -         -
        "#]]
        .assert_eq(&local_text(&rows, "http"));
    }
}
