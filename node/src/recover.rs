//! `quipud --recover`: makes this stopped node a cluster of its own, after asking.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use node::config::NodeConfig;
use node::env::random_uuid;
use node::storage::identity::{ExpectedIdentity, NodeIdentity};
use node::storage::rocks::{RocksEngine, RocksOptions};
use node::storage::segments::{Directory, SegmentEngine, SegmentOptions};
use node_core::ids::{NodeLabel, NodeUuid};
use node_replica::recovery::Survivor;

pub(crate) fn run(config: &NodeConfig, yes: bool) -> anyhow::Result<()> {
    let (path, mut stdout) = (&config.data_dir, io::stdout());
    // Opening would create a database.
    ensure!(RocksEngine::exists(path), "{} is no data directory of a node", path.display());
    let rows = RocksEngine::open(path, RocksOptions::from(&config.storage))
        .context("the node must be stopped")?;
    let (files, options) =
        (Directory::of_store(path), SegmentOptions::new(node::env::random_u64()));
    let engine = Arc::new(SegmentEngine::open(Arc::new(rows), Arc::new(files), options)?);
    let expected = ExpectedIdentity {
        label: NodeLabel(config.node_id),
        cluster: None,
        uuid_if_new: NodeUuid(random_uuid()),
        levels: config.release.levels,
    };
    let identity = NodeIdentity::open(&*engine, expected)?;
    let survivor = Survivor::inspect(engine, identity)?;
    write!(stdout, "{survivor}")?;
    if !yes {
        ensure!(io::stdin().is_terminal(), "nothing was changed; add --yes to recover");
        write!(stdout, "This can't be undone. Type \"recover\" to continue: ")?;
        stdout.flush()?;
        let answer = io::stdin().lines().next().transpose()?.unwrap_or_default();
        ensure!(answer.trim() == "recover", "nothing was changed");
    }
    let cluster = survivor.recover()?;
    Ok(writeln!(stdout, "recovered as cluster {}; start the node as usual", cluster.0)?)
}
