//! Feature levels: checks that every member supports a level before finalizing it, and reacts on
//! this node when one is finalized.
//!
//! `node_core` decides which commands a level allows. This module has the parts that contact other
//! nodes, write to disk or stop the process.

use std::sync::Arc;

use node_core::features::FeatureLevel;
use node_core::ids::{NodeLabel, NodeVersion};
use node_core::metadata::{MetadataCommand, MetadataOutcome, MetadataState};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::bootstrap::ClusterBootstrap;
use crate::cluster_node::ClusterNode;
use node_raft::RaftGroupError;
use node_runtime::limits;

/// Why a level was not finalized.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    #[error("feature level {finalized} is finalized, and a level is never taken back")]
    Lower { finalized: FeatureLevel },
    #[error(
        "node {label} does not answer, so nobody knows what it speaks: start it, or remove it, \
         then try again"
    )]
    Silent { label: NodeLabel },
    #[error(
        "node {label} runs {build}, which does not speak feature level {level}: upgrade it first"
    )]
    NotSupported { label: NodeLabel, build: String, level: FeatureLevel },
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
}

/// Raises the finalized level if every member responds and supports it. Without `level`, uses the
/// highest level that all members support.
pub async fn finalize(
    cluster_node: &ClusterNode,
    level: Option<FeatureLevel>,
    deadline: Instant,
) -> Result<FeatureLevel, LevelError> {
    let metadata = cluster_node.fresh_metadata(deadline).await?;
    let level = level.or_else(|| highest(&metadata)).unwrap_or(metadata.level());
    if level < metadata.level() {
        return Err(LevelError::Lower { finalized: metadata.level() });
    }
    if level == metadata.level() {
        return Ok(level);
    }
    for (uuid, record) in metadata.members() {
        // Also check the running version: the record may predate the member's last restart.
        let now = if uuid == cluster_node.me() {
            cluster_node.release().announced().ok()
        } else {
            cluster_node.announced_by(uuid).await
        };
        let label = record.label;
        let now = now.ok_or(LevelError::Silent { label })?;
        for version in [&now, &record.version] {
            if !version.levels().contains(level) {
                let build = version.build().to_owned();
                return Err(LevelError::NotSupported { label, build, level });
            }
        }
    }
    match cluster_node.propose(MetadataCommand::FinalizeLevel { level }, deadline).await? {
        MetadataOutcome::LevelFinalized { level } => Ok(level),
        MetadataOutcome::LevelRefused { node } => {
            let record = cluster_node.metadata().nodes().get(&node).cloned();
            let label = record.as_ref().map_or(NodeLabel(0), |record| record.label);
            let build = record.map_or_else(String::new, |record| record.version.build().to_owned());
            Err(LevelError::NotSupported { label, build, level })
        }
        other => Err(RaftGroupError::unexpected_reply("metadata", format!("{other:?}")).into()),
    }
}

/// The highest level that every member supports, according to the metadata.
pub fn highest(metadata: &MetadataState) -> Option<FeatureLevel> {
    let ranges = metadata.members().map(|(_, record)| record.version.levels());
    node_core::features::FeatureRange::highest_common(ranges)
}

impl ClusterNode {
    /// The version that another member runs now; `None` if it does not respond.
    async fn announced_by(&self, uuid: node_core::ids::NodeUuid) -> Option<NodeVersion> {
        let link = self.peer(uuid)?;
        let hello = link.hello(limits::HELLO_TIMEOUT).await.ok()?;
        let is_same_node = hello.node_uuid.as_ref() == uuid.0.as_bytes();
        hello.version.parse().ok().filter(|_| is_same_node)
    }
}

/// Stores each finalized level in the data directory, and stops the node if this build does not
/// support it.
pub async fn follow(bootstrap: Arc<ClusterBootstrap>, fatal: watch::Sender<Option<String>>) {
    let mut cluster_node = bootstrap.watch();
    let Ok(cluster_node) =
        cluster_node.wait_for(Option::is_some).await.map(|current| current.clone())
    else {
        return;
    };
    let Some(cluster_node) = cluster_node else { return };
    let mut metadata = cluster_node.watch_metadata();
    let mut unsupported_level = cluster_node.watch_unsupported_level();
    loop {
        let applied = metadata.borrow_and_update().level();
        // The metadata replica stops at an unsupported level. The node must stop too, or it would
        // keep running on stale metadata.
        let level = unsupported_level
            .borrow_and_update()
            .map_or(applied, |unsupported_level| unsupported_level.max(applied));
        if let Err(failure) = bootstrap.persist_level(level).await {
            tracing::error!(%failure, "this node can't go on in its cluster");
            fatal.send_replace(Some(failure.to_string()));
            return;
        }
        let changed = tokio::select! {
            biased;
            changed = unsupported_level.changed() => changed,
            changed = metadata.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}
