//! Reads and changes the cluster metadata from any node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use node_core::cause::Cause;
use node_core::codec::DecodeError;
use node_core::features::FeatureLevel;
use node_core::ids::{GroupId, NodeAddress, NodeUuid, NodeVersion};
use node_core::metadata::{MetadataCommand, MetadataOutcome, MetadataState, NodeSpec};
use node_core::stamp;
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::ReplicaHost;
use node_raft::peer::PeerError;
use node_raft::{Applied, RaftGroupError, Role};
use node_runtime::limits;

impl ReplicaHost {
    /// Reads the metadata linearizably.
    pub async fn fresh_metadata(
        &self,
        deadline: Instant,
    ) -> Result<Arc<MetadataState>, RaftGroupError> {
        let Some(replica) = self.registry.replica(GroupId::METADATA) else {
            return Err(RaftGroupError::NotLeader { leader: None });
        };
        self.linearizer.linearize(replica.raft(), deadline).await?;
        Ok(self.metadata())
    }

    /// Waits until a linearizable read has succeeded, and tries again after each `pause`.
    pub async fn await_fresh_metadata(&self, pause: Duration) {
        while self.fresh_metadata(Instant::now() + limits::READ_INDEX_TIMEOUT).await.is_err() {
            tokio::time::sleep(pause).await;
        }
    }

    /// Proposes a metadata command, forwarding it if another node leads. Retries until the deadline
    /// while there is no leader.
    pub fn propose(
        &self,
        command: MetadataCommand,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<MetadataOutcome, RaftGroupError>> {
        Box::pin(async move {
            // Check here as well as on the leader: a leader running an older build would not.
            if let Some(refused) = self.refused_at_this_level(&command, deadline).await? {
                return Ok(refused);
            }
            let command = command.encode();
            loop {
                let failure = match self.propose_once(&command, deadline).await {
                    Ok(outcome) => return Ok(outcome),
                    Err(failure) => failure,
                };
                let may_repeat = matches!(
                    failure,
                    RaftGroupError::NotLeader { .. }
                        | RaftGroupError::NoQuorum
                        | RaftGroupError::Busy
                );
                if !may_repeat || Instant::now() + limits::READ_INDEX_RETRY >= deadline {
                    return Err(failure);
                }
                tokio::time::sleep(limits::READ_INDEX_RETRY).await;
            }
        })
    }

    async fn propose_once(
        &self,
        command: &Bytes,
        deadline: Instant,
    ) -> Result<MetadataOutcome, RaftGroupError> {
        let Some((leader, _)) = self.leader_of(GroupId::METADATA) else {
            return Err(RaftGroupError::NotLeader { leader: None });
        };
        if leader.node == self.node_ctx.me {
            return self.propose_here(command.clone(), deadline).await;
        }
        let link = self.node_ctx.peers.get(leader.node);
        let not_leader = RaftGroupError::NotLeader { leader: Some(leader) };
        let Some(link) = link else { return Err(not_leader) };
        let cluster_id = Bytes::copy_from_slice(self.cluster_id.0.as_bytes());
        let request = pb::ProposeMetadataRequest { cluster_id, command: command.clone() };
        let left = deadline.saturating_duration_since(Instant::now());
        match link.propose_metadata(request, left).await {
            // A newer leader may return an outcome that this build cannot decode, although the
            // command was applied.
            Ok(response) => MetadataOutcome::decode(response.outcome)
                .map_err(|_| RaftGroupError::OutcomeUnknown),
            Err(PeerError::Refused { code: tonic_code, .. })
                if tonic_code == node_raft::peer::NOT_LEADER =>
            {
                Err(not_leader)
            }
            Err(_) => Err(RaftGroupError::OutcomeUnknown),
        }
    }

    /// Proposes on this node, which must lead the metadata group.
    pub async fn propose_here(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<MetadataOutcome, RaftGroupError> {
        let Some(replica) = self.registry.replica(GroupId::METADATA) else {
            return Err(RaftGroupError::NotLeader { leader: None });
        };
        let malformed = |error: DecodeError| RaftGroupError::Stopped(Cause::new(error));
        let decoded = MetadataCommand::decode(command.clone()).map_err(malformed)?;
        if let Some(refused) = self.refused_at_this_level(&decoded, deadline).await? {
            return Ok(refused);
        }
        replica.activity().touch();
        match replica.raft().execute(self.with_time(command), deadline).await? {
            (Applied::Metadata(outcome), _) => Ok(outcome),
            (other, _) => Err(RaftGroupError::unexpected_reply("metadata", other)),
        }
    }

    /// Adds this node's clock to an encoded command of a table, if the feature level allows it.
    pub fn with_time(&self, command: Bytes) -> Bytes {
        if self.metadata().level() < FeatureLevel::BACKUP_RECORD || zoo::is(Bug::TimeInMemory) {
            return command;
        }
        stamp::stamped(&stamp::split(command).1, self.clock().now_ms())
    }

    /// The rejection of a command that the finalized feature level does not allow. Such a command
    /// must never enter the log, because members that cannot decode it would stop.
    async fn refused_at_this_level(
        &self,
        command: &MetadataCommand,
        deadline: Instant,
    ) -> Result<Option<MetadataOutcome>, RaftGroupError> {
        let raises = matches!(command, MetadataCommand::FinalizeLevel { .. });
        if !raises && zoo::is(Bug::CommandBeforeItsLevel) {
            return Ok(None);
        }
        if !raises && command.known_since() <= self.metadata().level() {
            return Ok(None);
        }
        // The level may just have been raised, or a node replaced.
        let metadata = self.fresh_metadata(deadline).await?;
        if metadata.cluster_id().is_none() {
            // The bootstrap command, which sets the first level, is not applied yet.
            return Ok(Some(MetadataOutcome::NotBootstrapped));
        }
        Ok(metadata.admits(command).err())
    }

    /// Waits until none of these groups of deleted topics can ever commit an entry again. The local
    /// metadata must already have contained them. Returns `false` at `deadline`.
    pub async fn are_gone(&self, mut groups: Vec<GroupId>, deadline: Instant) -> bool {
        let mut changes = self.metadata.clone();
        let gone = changes.wait_for(|metadata| {
            let is_gone = |id: &mut GroupId| {
                metadata.groups().get(id).is_none_or(|group| !group.may_commit())
            };
            // Deletion is permanent, so a group that is gone needs no further check.
            while groups.pop_if(is_gone).is_some() {}
            groups.is_empty()
        });
        matches!(tokio::time::timeout_at(deadline, gone).await, Ok(Ok(_)))
    }

    /// Whether a node was removed and has also left the metadata Raft group. It must not be told
    /// earlier: it exits when told, and one of two voters is no majority.
    pub fn has_left(&self, node: NodeUuid) -> bool {
        self.metadata().removed_nodes().contains(&node)
            && self.registry.replica(GroupId::METADATA).is_some_and(|replica| {
                let status = replica.raft().status();
                status.membership_committed
                    && !status.members.values().any(|member| *member == node)
            })
    }

    /// Whether this node has joined a cluster but never received its metadata.
    pub fn awaits_first_metadata(&self) -> bool {
        let local_replica = self.registry.local_replica(GroupId::METADATA);
        self.metadata().cluster_id().is_none()
            && local_replica.is_some_and(|local_replica| local_replica.founders.is_empty())
    }

    /// Describes why this node cannot read the metadata linearizably.
    pub fn why_not_ready(&self) -> String {
        if let Some(why) = self.registry.why_closed(GroupId::METADATA) {
            return format!("its replica of the cluster's metadata does not open: {why}");
        }
        if self.awaits_first_metadata() {
            let address = &self.node_ctx.config.advertise;
            return format!("it waits for the cluster's metadata, which are sent to {address}");
        }
        let Some(replica) = self.registry.replica(GroupId::METADATA) else {
            return "it has no replica of the cluster's metadata yet".to_owned();
        };
        let status = replica.raft().status();
        let voters = status.voters.iter().filter_map(|voter| status.members.get(voter));
        let silent = voters.filter(|node| !self.liveness.is_alive(**node)).map(|node| {
            let label =
                self.label_of(*node).map_or_else(|| node.to_string(), |label| label.to_string());
            let link = self.peer(*node);
            let address = link.map(|link| format!(" ({})", link.address())).unwrap_or_default();
            format!("{label}{address}")
        });
        let silent: Vec<String> = silent.collect();
        if silent.is_empty() {
            "it waits for a leader of the cluster's metadata".to_owned()
        } else {
            format!(
                "it waits for a majority of the nodes that keep the cluster's metadata, of which \
                 these do not answer: {}; start them, or name one with --join if they have moved",
                silent.join(", ")
            )
        }
    }

    /// The link to another node, if its address is known.
    pub fn peer(&self, node: NodeUuid) -> Option<Arc<node_raft::peer::PeerLink>> {
        self.node_ctx.peers.get(node)
    }

    pub fn leads_metadata(&self) -> bool {
        let replica = self.registry.replica(GroupId::METADATA);
        replica.is_some_and(|replica| replica.raft().role() == Role::Leader)
    }

    /// This node's entry for the metadata.
    pub(super) fn own_spec(&self) -> Option<NodeSpec> {
        node_spec(
            self.node_ctx.me,
            self.node_ctx.label.0,
            &self.node_ctx.config.advertise.to_string(),
            self.release().announced().ok()?.as_str(),
        )
    }

    /// Allocates a producer id that is unique in the cluster.
    pub async fn new_producer(&self, deadline: Instant) -> Result<u64, RaftGroupError> {
        let mut ids = self.producer_ids.lock().await;
        if let Some(id) = ids.next() {
            return Ok(id);
        }
        let command = MetadataCommand::AllocateProducerIds { count: limits::PRODUCER_IDS_TAKEN };
        match self.propose(command, deadline).await? {
            MetadataOutcome::ProducerIds { first, count } => {
                *ids = first + 1..first + u64::from(count);
                Ok(first)
            }
            other => Err(RaftGroupError::unexpected_reply("metadata", format!("{other:?}"))),
        }
    }
}

/// Builds a node's metadata entry; `None` if the address or the version is invalid.
pub fn node_spec(uuid: NodeUuid, label: u64, address: &str, version: &str) -> Option<NodeSpec> {
    Some(NodeSpec {
        uuid,
        label: node_core::ids::NodeLabel(label),
        address: address.parse::<NodeAddress>().ok()?,
        version: version.parse::<NodeVersion>().ok()?,
    })
}
