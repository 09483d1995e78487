//! Joining an existing cluster: both the joining node's side and the admitting member's.
//!
//! Also here: how a member rediscovers its peers after all addresses have changed, and the
//! readiness message shown in the log, at `/readyz` and in health checks.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use node_cluster::CatchUp;
use node_core::cluster_report::group_name;
use node_core::features::FeatureLevel;
use node_core::ids::{ClusterId, GroupId, NodeUuid, ReplicaId};
use node_core::limits::NODES_MAX;
use node_core::metadata::{MetadataCommand, MetadataOutcome, MetadataState, RegisterNode};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::{BootstrapError, ClusterBootstrap, Founder, bytes_of, member_of, replacement, uuid_of};
use crate::cluster_node::{ClusterNode, LocalReplica, ReplicaKind, node_spec};
use node_raft::peer::{LABEL_HELD, PeerError, PeerLink, WAS_REMOVED};
use node_runtime::http::Readiness;
use node_runtime::limits;
use node_storage::identity::IdentityError;
use node_storage::{Durability, WriteBatch, manifest};

/// Join errors included in the readiness message; `--join` may list 64 nodes.
const JOIN_ERRORS_SHOWN_MAX: usize = 5;

/// The admitting member times out this much earlier than the joining node, so that its error still
/// arrives.
const RESPONSE_MARGIN: Duration = Duration::from_secs(1);

/// The result of one attempt to join through one node.
enum JoinOutcome {
    Joined,
    /// The contacted node belongs to no cluster.
    NoCluster,
    /// Another data directory holds this node's id; the text explains why it is not replaced.
    LabelHeld(String),
}

impl ClusterBootstrap {
    /// Contacts the `--join` nodes until one admits this node or it adopts a cluster by
    /// `InitCluster`. Then, until the node is ready, checks that they belong to the same cluster
    /// and learns peer addresses from them.
    pub async fn join(&self) -> Result<(), BootstrapError> {
        while self.cluster_node().is_none() {
            let mut join_errors = Vec::new();
            for address in &self.node_ctx.config.join {
                match self.join_at(&address.to_string()).await {
                    Ok(JoinOutcome::Joined) => break,
                    Ok(JoinOutcome::NoCluster) => {}
                    Ok(JoinOutcome::LabelHeld(why)) => {
                        join_errors = vec![why];
                        break;
                    }
                    // Only another build or data directory could join, so retrying is pointless.
                    Err(
                        failure @ (BootstrapError::LevelNotSupported { .. }
                        | BootstrapError::WasRemoved),
                    ) => return Err(failure),
                    Err(failure) => join_errors.push(short_message(&failure)),
                }
            }
            self.set_join_errors(join_errors);
            let mut cluster_node = self.watch();
            drop(
                tokio::time::timeout(limits::JOIN_RETRY, cluster_node.wait_for(Option::is_some))
                    .await,
            );
        }
        match self.cluster_node() {
            Some(cluster_node) => self.rediscover_peers(&cluster_node).await,
            None => Ok(()),
        }
    }

    /// Polls the `--join` nodes until this node is ready. Only they can report that it was removed
    /// before it had any metadata, or where its peers are after all nodes have moved.
    async fn rediscover_peers(&self, cluster_node: &ClusterNode) -> Result<(), BootstrapError> {
        let mut readiness = self.readiness.subscribe();
        let serves = |readiness: &Readiness| !matches!(readiness, Readiness::NotReady(_));
        while !serves(&readiness.borrow_and_update()) {
            let hellos = self.node_ctx.config.join.iter().map(|address| async {
                let link = self.node_ctx.peers.link_to(&address.to_string());
                let hello = link.hello(limits::HELLO_TIMEOUT).await;
                (link, hello)
            });
            let responses = join_all(hellos).await;
            let own = cluster_node.cluster_id();
            let mut hellos = responses.iter().filter_map(|(_, hello)| hello.as_ref().ok());
            let is_confirmed = hellos.any(|hello| {
                uuid_of(&hello.cluster_id) == Some(own.0)
                    && uuid_of(&hello.node_uuid) != Some(self.node_ctx.me.0)
            });
            let mut join_errors = Vec::new();
            for (link, hello) in responses {
                let theirs = hello.as_ref().ok().and_then(|hello| uuid_of(&hello.cluster_id));
                match (hello, theirs.map(ClusterId).filter(|theirs| *theirs != own)) {
                    (Ok(hello), Some(other))
                        if uuid_of(&hello.node_uuid)
                            .is_some_and(|node| other.is_recovered_from(own, NodeUuid(node))) =>
                    {
                        return Err(BootstrapError::Recovered { address: hello.address });
                    }
                    // A stale address, a node that formed its own cluster on an empty directory, or
                    // one that a recovery has given up.
                    (_, Some(other))
                        if is_confirmed || own.is_recovered_from(other, self.node_ctx.me) =>
                    {
                        join_errors.push(format!("{} belongs to cluster {other}", link.address()));
                    }
                    (_, Some(expected)) => {
                        return Err(IdentityError::OtherCluster { found: own, expected }.into());
                    }
                    (Ok(hello), None) => self.handle_hello(cluster_node, &link, hello).await?,
                    (Err(error), None) => {
                        join_errors.push(short_message(&unreachable(&link, &error)))
                    }
                }
            }
            self.set_join_errors(join_errors);
            let ready = readiness.wait_for(serves);
            drop(tokio::time::timeout(limits::JOIN_RETRY, ready).await);
        }
        Ok(())
    }

    /// Learns the feature level and peer addresses from the `Hello` response of a `--join` node.
    async fn handle_hello(
        &self,
        cluster_node: &ClusterNode,
        link: &PeerLink,
        hello: pb::HelloResponse,
    ) -> Result<(), BootstrapError> {
        let theirs = uuid_of(&hello.cluster_id).map(ClusterId);
        if let (Some(_), Ok(finalized @ 1..)) = (theirs, u16::try_from(hello.level)) {
            self.persist_level(FeatureLevel(finalized)).await?;
        }
        let is_other = hello.node_uuid.as_ref() != self.node_ctx.me.0.as_bytes();
        if theirs.is_some() && is_other {
            self.watch_peer(&hello.node_uuid, &hello.address);
            for other in hello.members.iter().take(NODES_MAX) {
                // Use a second-hand address only for a node that does not respond.
                let node = uuid_of(&other.node_uuid).map(NodeUuid);
                if node.is_some_and(|node| cluster_node.liveness().was_found_dead(node)) {
                    self.watch_peer(&other.node_uuid, &other.address);
                }
            }
            if cluster_node.awaits_first_metadata() {
                // This node was admitted but never contacted since. Its address may have been
                // wrong, so register it again.
                let joined =
                    link.join(self.join_request(hello.cluster_id), limits::PROPOSAL_TIMEOUT);
                if let Err(failure) = joined.await {
                    tracing::debug!(%failure, "the cluster was not told where this node is");
                }
            }
        }
        Ok(())
    }

    fn join_request(&self, cluster_id: Bytes) -> pb::JoinRequest {
        let me = Founder {
            uuid: self.node_ctx.me.0,
            label: self.node_ctx.label.0,
            address: self.node_ctx.config.advertise.to_string(),
        };
        pb::JoinRequest {
            member: Some(member_of(&me)),
            cluster_id,
            version: self.version(),
            defers_replacement: self.defers_replacement(),
            replaces: self
                .node_ctx
                .config
                .replaces
                .map_or_else(Bytes::new, |node| bytes_of(node.0)),
        }
    }

    async fn join_at(&self, address: &str) -> Result<JoinOutcome, BootstrapError> {
        let link = self.node_ctx.peers.link_to(address);
        let hello = link.hello(limits::HELLO_TIMEOUT).await;
        let hello = hello.map_err(|error| unreachable(&link, &error))?;
        if hello.cluster_id.is_empty() {
            return Ok(JoinOutcome::NoCluster);
        }
        let finalized = u16::try_from(hello.level).map_or(FeatureLevel(0), FeatureLevel);
        if finalized.0 > 0 {
            self.check_supported(finalized)?;
        }
        if !hello.checks_replacements
            && self.must_defer_join(&link).await.map_err(|error| unreachable(&link, &error))?
        {
            let reserved = BootstrapError::LabelReserved { label: self.node_ctx.label.0 };
            return Ok(JoinOutcome::LabelHeld(reserved.to_string()));
        }
        let joined = link.join(self.join_request(hello.cluster_id), limits::PROPOSAL_TIMEOUT).await;
        let response = match joined {
            Err(PeerError::Refused { code: LABEL_HELD, reason, .. }) => {
                return Ok(JoinOutcome::LabelHeld(reason));
            }
            // The response to an earlier attempt was lost.
            Err(PeerError::Refused { code: WAS_REMOVED, .. }) => {
                return Err(BootstrapError::WasRemoved);
            }
            other => other.map_err(|error| unreachable(&link, &error))?,
        };
        let cluster = uuid_of(&response.cluster_id).map(ClusterId);
        let cluster = cluster.ok_or(BootstrapError::Malformed("cluster id"))?;
        let joined = self.adopt_joined(cluster, response.metadata_replica).await?;
        if finalized.0 > 0 {
            // Store the level BEFORE any metadata arrives: an older build started on this directory
            // could not apply it.
            self.persist_level(finalized).await?;
        }
        self.become_member(joined).await?;
        for member in &response.members {
            self.watch_peer(&member.node_uuid, &member.address);
        }
        Ok(JoinOutcome::Joined)
    }

    /// Starts node heartbeats to a member that the local metadata may not list yet. This is the
    /// only way for a node to learn that it was removed before it received any metadata.
    fn watch_peer(&self, node_uuid: &[u8], address: &str) {
        let node = uuid_of(node_uuid).map(NodeUuid).filter(|node| *node != self.node_ctx.me);
        if let (Some(node), Some(cluster_node)) = (node, self.cluster_node()) {
            self.node_ctx.peers.set_announced(node, address);
            cluster_node.liveness().watch_node(node);
        }
    }

    /// Stores the cluster that admitted this node. Fails if the node has adopted a different
    /// cluster meanwhile, because adoption is permanent.
    async fn adopt_joined(
        &self,
        cluster: ClusterId,
        metadata_replica: u64,
    ) -> Result<ClusterId, BootstrapError> {
        let local_replica = LocalReplica {
            group: GroupId::METADATA,
            replica: ReplicaId(metadata_replica),
            kind: ReplicaKind::Metadata,
            founders: Vec::new(),
            since: 0,
        };
        let mut identity = self.identity.lock().await;
        if identity.cluster.is_none() {
            let mut batch = WriteBatch::new();
            manifest::put(&mut batch, &local_replica.to_manifest());
            self.node_ctx.engine.write(batch, Durability::Synced)?;
            *identity = identity.adopt(&*self.node_ctx.engine, cluster)?;
            tracing::info!(%cluster, "joined a cluster");
        }
        match identity.cluster {
            Some(found) if found != cluster => {
                Err(IdentityError::OtherCluster { found, expected: cluster }.into())
            }
            _ => Ok(cluster),
        }
    }
}

/// The admitting member's side.
impl ClusterBootstrap {
    /// Admits a fresh node to the cluster. A node with the label of a dead node may replace it.
    pub async fn handle_join(
        &self,
        request: &pb::JoinRequest,
    ) -> Result<pb::JoinResponse, BootstrapError> {
        let cluster_node = self.cluster_node().ok_or(BootstrapError::NotInitialized)?;
        let joiner = request.member.as_ref().ok_or(BootstrapError::Malformed("member"))?;
        let uuid = uuid_of(&joiner.node_uuid).ok_or(BootstrapError::Malformed("node uuid"))?;
        if uuid_of(&request.cluster_id) != Some(cluster_node.cluster_id().0) {
            let address = self.node_ctx.config.advertise.to_string();
            return Err(BootstrapError::OtherCluster {
                address,
                cluster: cluster_node.cluster_id(),
            });
        }
        let uuid = NodeUuid(uuid);
        let label = joiner.node_id;
        let node = node_spec(uuid, label, &joiner.address, &request.version);
        let node = node.ok_or(BootstrapError::Malformed("address or version"))?;
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        self.check_address(uuid, label, joiner.address.clone()).await?;
        let metadata = cluster_node.fresh_metadata(deadline - RESPONSE_MARGIN).await;
        let metadata = metadata
            .map_err(|_| BootstrapError::NoMetadataLeader { why: cluster_node.why_not_ready() })?;
        let holder = metadata.node_by_label(node.label).map(|(holder, _)| holder);
        let dead = holder
            .filter(|holder| *holder != uuid && cluster_node.liveness().was_found_dead(*holder));
        if let Some(dead) = dead {
            replacement::check(&cluster_node, &metadata, label, dead, request).await?;
        }
        let replaces_dead = dead.is_some();
        let build = node.version.build().to_owned();
        let supported = node.version.levels();
        let command = MetadataCommand::RegisterNode(RegisterNode { node, replaces_dead });
        match cluster_node.propose(command, deadline).await? {
            MetadataOutcome::NodeAdded
            | MetadataOutcome::NodeUpdated
            | MetadataOutcome::NodeReplaced { .. } => {}
            MetadataOutcome::LabelTaken { .. } => {
                return Err(BootstrapError::LabelTaken { label });
            }
            MetadataOutcome::NodeWasReplaced { .. } => return Err(BootstrapError::WasReplaced),
            MetadataOutcome::NodeWasRemoved => return Err(BootstrapError::WasRemoved),
            MetadataOutcome::TooManyNodes { limit } => {
                return Err(BootstrapError::TooManyNodes { limit });
            }
            MetadataOutcome::LevelNotSupported { level: finalized } => {
                return Err(BootstrapError::LevelNotSupported { finalized, build, supported });
            }
            _ => return Err(BootstrapError::NotInitialized),
        }
        let metadata = cluster_node.fresh_metadata(deadline).await?;
        let mut placed = metadata.replicas_on(uuid);
        let replica = placed.find(|(group, _, _)| *group == GroupId::METADATA);
        let (_, _, replica) = replica.ok_or(BootstrapError::NotInitialized)?;
        let members = metadata.members().map(|(uuid, record)| pb::Member {
            node_uuid: bytes_of(uuid.0),
            node_id: record.label.0,
            address: record.address.to_string(),
        });
        Ok(pb::JoinResponse {
            cluster_id: bytes_of(cluster_node.cluster_id().0),
            metadata_replica: replica.id.0,
            members: members.collect(),
        })
    }

    /// Checks that the node responding at `address` is `node`.
    pub(super) async fn check_address(
        &self,
        node: NodeUuid,
        label: u64,
        address: String,
    ) -> Result<(), BootstrapError> {
        let link = self.node_ctx.peers.link_to(&address);
        let reason = match link.hello(limits::HELLO_TIMEOUT).await {
            Ok(hello) if hello.node_uuid.as_ref() == node.0.as_bytes() => return Ok(()),
            Ok(_) => link.answered_by_another().reason(),
            Err(error) => error.reason(),
        };
        Err(BootstrapError::NotThere { label, address, reason })
    }
}

/// Readiness reporting.
impl ClusterBootstrap {
    /// Publishes why this node is not ready, and returns once it is.
    pub async fn announce_readiness(&self) {
        let since = Instant::now();
        let mut logged = None;
        loop {
            let cluster_node = self.cluster_node();
            if let Some(cluster_node) = &cluster_node {
                let fresh = cluster_node
                    .fresh_metadata(Instant::now() + limits::READINESS_CHECK_TIMEOUT)
                    .await;
                if let Some(metadata) = fresh.ok().filter(|it| it.cluster_id().is_some()) {
                    return self.announce_catching_up(cluster_node, &metadata).await;
                }
            }
            let why = self.waits_for(cluster_node.as_deref());
            self.readiness.send_replace(Readiness::NotReady(why.clone().into()));
            // Delay the warning: nodes that start together briefly wait for each other.
            if since.elapsed() >= limits::NOT_READY_LOG_AFTER && logged.as_ref() != Some(&why) {
                tracing::warn!("this node is not ready: {why}");
                logged = Some(why);
            }
            if cluster_node.is_none() {
                let mut cluster_node = self.watch();
                let joined = cluster_node.wait_for(Option::is_some);
                drop(tokio::time::timeout(limits::READINESS_CHECK_TIMEOUT, joined).await);
            } else {
                tokio::time::sleep(limits::READINESS_RETRY).await;
            }
        }
    }

    async fn announce_catching_up(&self, cluster_node: &ClusterNode, metadata: &MetadataState) {
        let mut catch_up = CatchUp::new(cluster_node, metadata);
        loop {
            let why = {
                let mut behind = catch_up.behind(cluster_node);
                let count = behind.len();
                let Some(first) = behind.next().map(|id| group_name(metadata, id)) else { break };
                format!("{count} of its replicas have not caught up, such as {first}")
            };
            self.readiness.send_replace(Readiness::CatchingUp(why));
            let scan = cluster_node.registry().scan_pause(limits::URGENT_SCAN_PAUSE_PER_GROUP);
            tokio::time::sleep(scan.max(limits::CATCH_UP_POLL)).await;
        }
        self.readiness.send_replace(Readiness::Ready);
    }

    /// Why the node does not serve; `None` if it does, even while it catches up.
    pub fn not_ready(&self) -> Option<String> {
        match &*self.readiness.borrow() {
            Readiness::Ready | Readiness::CatchingUp(_) => None,
            Readiness::NotReady(why) => Some(why.to_string()),
        }
    }

    /// Describes what the node is waiting for while it is not a member or has no metadata.
    pub fn waits_for(&self, cluster_node: Option<&ClusterNode>) -> String {
        let join_errors = self.join_errors.lock();
        let join_errors =
            join_errors.iter().take(JOIN_ERRORS_SHOWN_MAX).cloned().collect::<Vec<_>>().join("; ");
        match cluster_node {
            Some(cluster_node) if join_errors.is_empty() => cluster_node.why_not_ready(),
            Some(cluster_node) => format!("{}; {join_errors}", cluster_node.why_not_ready()),
            None if self.resumes => "it is opening its replicas".to_owned(),
            None if !join_errors.is_empty() => {
                format!("it belongs to no cluster yet, and can't join one: {join_errors}")
            }
            None if self.node_ctx.config.join.is_empty() => {
                "it belongs to no cluster yet: form one \
                with `quipu cluster init`, or start it with --join"
                    .to_owned()
            }
            None => {
                "it belongs to no cluster yet, nor do those that it was told to join: form one \
                     with `quipu cluster init`"
                    .to_owned()
            }
        }
    }

    fn set_join_errors(&self, failures: Vec<String>) {
        *self.join_errors.lock() = failures;
    }
}

/// Formats an error without its advice, which a list of errors would repeat.
fn short_message(failure: &BootstrapError) -> String {
    match failure {
        BootstrapError::Unreachable { address, reason } => {
            format!("can't reach {address}: {reason}")
        }
        other => other.to_string(),
    }
}

/// Converts a failed call to a `--join` node.
fn unreachable(link: &PeerLink, error: &PeerError) -> BootstrapError {
    let address = link.address().to_owned();
    let reason = error.reason();
    match error {
        PeerError::Refused { .. } => BootstrapError::Refused { address, reason },
        PeerError::Unreachable { .. } | PeerError::TimedOut { .. } => {
            BootstrapError::Unreachable { address, reason }
        }
    }
}
