//! Decides when an empty data directory may take over the node id of another one.
//!
//! A replacement can't be undone, and a directory is also empty when its volume is not mounted yet.
//! So the joining node waits for `replace-after-ms`, and the admitting member rejects the join
//! while a group needs the old directory. The setting `replaces` overrides both.

use node_core::cluster_report::groups_needing;
use node_core::ids::NodeUuid;
use node_core::metadata::MetadataState;
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1 as pb;

use super::{BootstrapError, ClusterBootstrap};
use crate::cluster_node::ClusterNode;
use node_raft::peer::{PeerError, PeerLink};
use node_runtime::limits;

impl ClusterBootstrap {
    /// Whether this node must not replace another directory yet. A member never does.
    pub(super) fn defers_replacement(&self) -> bool {
        let is_early = self.started.elapsed() < self.node_ctx.config.replace_after;
        self.cluster_node().is_some() || (is_early && !zoo::is(Bug::ReplacedAtOnce))
    }

    /// Whether `Join` must not be sent to a member of an older release, which would replace the
    /// holder of this node's id at once.
    pub(super) async fn must_defer_join(&self, link: &PeerLink) -> Result<bool, PeerError> {
        if !self.defers_replacement() {
            return Ok(false);
        }
        let nodes = link.node_uuids(limits::HELLO_TIMEOUT).await?;
        let allowed = [Some(self.node_ctx.me), self.node_ctx.config.replaces];
        let is_allowed =
            |uuid: &String| allowed.iter().flatten().any(|node| node.to_string() == *uuid);
        if nodes.is_empty() {
            let address = link.address().to_owned();
            let reason = "it has no metadata yet".into();
            return Err(PeerError::Unreachable { address, reason });
        }
        Ok(nodes.get(&self.node_ctx.label.0).is_some_and(|holder| !is_allowed(holder)))
    }
}

/// Checks that the sender of `request` may replace `holder`, a dead member with the same label.
pub(super) async fn check(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    label: u64,
    holder: NodeUuid,
    request: &pb::JoinRequest,
) -> Result<(), BootstrapError> {
    if request.replaces.as_ref() == holder.0.as_bytes() {
        return Ok(());
    }
    let report = Box::pin(cluster_node.cluster_report()).await;
    match groups_needing(metadata, &report, holder) {
        Some(groups) => Err(BootstrapError::LabelNeeded { label, holder, groups }),
        None if request.defers_replacement => Err(BootstrapError::LabelReserved { label }),
        None => Ok(()),
    }
}
