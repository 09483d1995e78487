//! `quipu cluster up`: creates a local cluster, or restarts the stopped nodes of an existing one.

use std::collections::BTreeSet;

use anyhow::bail;
use local_nodes::quipud;
use quipu_command::args::GlobalArgs;
use quipu_command::failure::usage;
use quipu_command::local::layout::Layout;
use quipu_command::local::ports::BASE_PORT;
use quipu_command::local::processes::ProcessState;
use quipu_command::local::sql_server::SqlServer;
use quipu_command::local::start::LocalCluster;
use quipu_command::local::{ports, sql_server};
use quipu_command::output::live::progress;
use quipu_command::output::{note, print_line};

use crate::args::UpArgs;
use crate::commands::cluster::status;
use crate::commands::{cluster_dir, is_json};
use crate::first_steps;

const NODES_DEFAULT: u16 = 3;

pub(super) async fn run(global: &GlobalArgs, args: &UpArgs) -> anyhow::Result<()> {
    let dir = cluster_dir(global);
    let quipud = quipud::find(args.quipud.as_deref(), &[])?;
    if args.sql {
        sql_server::program()?;
    }
    let _lock = dir.lock()?;
    let layout = layout_for(dir.load()?, args)?;
    if args.secure && dir.authority().is_none() {
        if layout.formed {
            return usage("the cluster is there without TLS; --secure is for a new one");
        }
        dir.secure()?;
    }
    let mut cluster = LocalCluster::new(dir, layout, quipud);
    if let Some(node) = cluster.nodes_paused().first() {
        bail!("node {node} is paused; run `quipu cluster resume {node}` first");
    }
    let starting = cluster.nodes_down();
    for node_id in &starting {
        ports::check_free(cluster.layout.node(*node_id)?.ports())?;
    }
    let spinner = progress(None);
    for node_id in &starting {
        spinner.set_message(format!("starting node {node_id}"));
        cluster.start(*node_id)?;
    }
    for node in &cluster.layout.nodes {
        spinner.set_message(format!("waiting for node {}", node.node_id));
        cluster.wait_reachable(node.node_id).await?;
    }
    spinner.set_message("waiting until the cluster is healthy");
    let is_new = !cluster.layout.formed;
    cluster.bootstrap().await?;
    cluster.wait_healthy().await?;
    if args.sql {
        let server = SqlServer::start(&cluster.dir, &cluster.layout, args.sql_port).await?;
        cluster.layout.sql = Some(server.clone());
        cluster.dir.save(&cluster.layout)?;
        if let Err(error) = server.register(&cluster).await {
            spinner.suspend(|| note(&format!("the console has no SQL: {error:#}")));
        }
    }
    spinner.finish_and_clear();
    status::run(global).await?;
    if is_json(global) {
        return Ok(());
    }
    if let Some(servers) = cluster.layout.bootstrap_servers() {
        print_line(&format!("\nKafka clients connect to: bootstrap.servers={servers}"))?;
    }
    if let urls @ [_, ..] = &cluster.api_urls()[..] {
        print_line(&format!("The console and the HTTP API: {}", urls.join(" ")))?;
    }
    if let Some(server) = cluster.layout.sql.as_ref().filter(|_| args.sql) {
        print_line(&format!("SQL: psql -h 127.0.0.1 -p {} quipu", server.port))?;
    }
    if let Some(authority) = cluster.dir.authority() {
        print_line(&format!(
            "Clients trust {}, and log in; see `quipu user add`.",
            authority.file().display()
        ))?;
    }
    print_line(&summary(global, starting.len(), cluster.layout.nodes.len(), is_new))
}

/// Returns the stored layout or a new one. Flags that contradict a stored layout are rejected, but
/// a node that is down can get other ports for its clients.
fn layout_for(known: Option<Layout>, args: &UpArgs) -> anyhow::Result<Layout> {
    let mut layout = if let Some(layout) = known {
        layout
    } else {
        let count = args.count.unwrap_or(NODES_DEFAULT);
        Layout::new(&ports::counted_from(args.base_port.unwrap_or(BASE_PORT), count)?)
    };
    let has = layout.nodes.len();
    if args.count.is_some_and(|count| usize::from(count) != has) {
        return usage(format!("the cluster has {has} nodes already; -n is for a new one"));
    }
    if args.base_port.is_some_and(|port| port != layout.base_port()) {
        return usage("the cluster has its ports already; --base-port is for a new one");
    }
    for (index, node) in (0..).zip(&mut layout.nodes) {
        let is_down = status::state_of(node) == ProcessState::Down;
        for (first, port) in
            [(args.kafka_port, &mut node.kafka_port), (args.api_port, &mut node.api_port)]
        {
            let Some(chosen) = first.map(|first| first + index) else { continue };
            if port.replace(chosen) != Some(chosen) && !is_down {
                return usage("the cluster runs at other ports; `quipu cluster down` stops it");
            }
        }
    }
    let mut used = BTreeSet::new();
    match layout.ports().into_iter().find(|port| !used.insert(*port)) {
        Some(port) => usage(format!("port {port} would have two uses; choose another one")),
        None => Ok(layout),
    }
}

/// Describes what was started. For a new cluster it also suggests the next commands.
fn summary(global: &GlobalArgs, started: usize, nodes: usize, is_new: bool) -> String {
    match started {
        0 => "\nAll nodes were running already.".to_owned(),
        _ if is_new => format!("\nThe cluster is ready. {}", first_steps::after_up(global, nodes)),
        _ if started == nodes => format!("\nAll {nodes} nodes are running again."),
        _ => format!("\n{started} of {nodes} nodes were down and are running again."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_command::local::ports::NodePorts;
    use quipu_command::local::processes::ProcessId;

    fn layout() -> Layout {
        Layout::new(&[
            NodePorts { listen: 9400, http: 9500 },
            NodePorts { listen: 9401, http: 9501 },
        ])
    }

    #[test]
    fn a_cluster_keeps_its_size_and_its_ports() {
        let args = |count, base_port| UpArgs {
            count,
            base_port,
            kafka_port: None,
            api_port: None,
            sql_port: None,
            secure: false,
            sql: false,
            quipud: None,
        };
        assert_eq!(layout_for(None, &args(None, None)).unwrap().nodes.len(), 3);
        assert_eq!(layout_for(Some(layout()), &args(None, None)).unwrap(), layout());
        assert_eq!(layout_for(Some(layout()), &args(Some(2), Some(9400))).unwrap(), layout());
        assert!(layout_for(Some(layout()), &args(Some(3), None)).is_err());
        assert!(layout_for(Some(layout()), &args(None, Some(9500))).is_err());

        let kafka = |port| UpArgs { kafka_port: Some(port), ..args(Some(2), None) };
        let chosen = layout_for(None, &kafka(7000)).unwrap();
        assert_eq!(chosen.bootstrap_servers().unwrap(), "127.0.0.1:7000,127.0.0.1:7001");
        let mut moved = layout_for(Some(chosen), &kafka(7001)).unwrap();
        assert_eq!(moved.bootstrap_servers().unwrap(), "127.0.0.1:7001,127.0.0.1:7002");
        moved.nodes[1].process = Some(ProcessId::of(std::process::id()).unwrap());
        assert!(layout_for(Some(moved.clone()), &kafka(7001)).is_ok());
        assert!(layout_for(Some(moved), &kafka(7000)).is_err());
        assert!(layout_for(None, &UpArgs { api_port: Some(7001), ..kafka(7000) }).is_err());
        assert!(layout_for(None, &kafka(9399)).is_err());
    }
}
