//! Asking and changing the cluster's metadata from any node.

use std::sync::Arc;

use bytes::Bytes;
use node_core::codec::DecodeError;
use node_core::ids::{GroupId, NodeAddress, NodeUuid, NodeVersion};
use node_core::metadata::{MetadataCommand, MetadataOutcome, MetadataState, NodeSpec};
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::Member;
use node_raft::peer::PeerError;
use node_raft::{Applied, RaftGroupError, Role};
use node_runtime::limits;

impl Member {
    /// The metadata with everything that was acknowledged before this call.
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

    /// Has the metadata group apply a command, sent on to its leader where that is another node.
    /// While no leader is known it is tried again, until the deadline.
    pub async fn propose(
        &self,
        command: MetadataCommand,
        deadline: Instant,
    ) -> Result<MetadataOutcome, RaftGroupError> {
        // Here and not only where it leads: a leader of an earlier build would not look.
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
                RaftGroupError::NotLeader { .. } | RaftGroupError::NoQuorum | RaftGroupError::Busy
            );
            if !may_repeat || Instant::now() + limits::READ_INDEX_RETRY >= deadline {
                return Err(failure);
            }
            tokio::time::sleep(limits::READ_INDEX_RETRY).await;
        }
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
            // A newer leader may answer what this version can't read: it is done all the same.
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
        let malformed = |error: DecodeError| RaftGroupError::Stopped(error.to_string());
        let decoded = MetadataCommand::decode(command.clone()).map_err(malformed)?;
        if let Some(refused) = self.refused_at_this_level(&decoded, deadline).await? {
            return Ok(refused);
        }
        replica.activity().touch();
        match replica.raft().execute(command, deadline).await? {
            (Applied::Metadata(outcome), _) => Ok(outcome),
            (other, _) => Err(RaftGroupError::Stopped(format!("the metadata answered {other}"))),
        }
    }

    /// What apply would answer to a command that some member may not know. It must not get into the
    /// log at all: the members that don't know it would stop.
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
        // The level may have been raised, and a node exchanged, just now.
        let metadata = self.fresh_metadata(deadline).await?;
        if metadata.cluster_id().is_none() {
            // The level comes with the bootstrap, which is under way.
            return Ok(Some(MetadataOutcome::NotBootstrapped));
        }
        Ok(metadata.admits(command).err())
    }

    /// Whether a node was removed, and the group that keeps the metadata works without it. The node
    /// ends when it hears of this, and one of two voters is no majority.
    pub fn has_left(&self, node: NodeUuid) -> bool {
        self.metadata().removed_nodes().contains(&node)
            && self.registry.replica(GroupId::METADATA).is_some_and(|replica| {
                let status = replica.raft().status();
                status.members_settled && !status.members.values().any(|member| *member == node)
            })
    }

    /// It was taken into its cluster, and has never had any metadata of it.
    pub(crate) fn awaits_first_metadata(&self) -> bool {
        let local_replica = self.registry.local_replica(GroupId::METADATA);
        self.metadata().cluster_id().is_none()
            && local_replica.is_some_and(|local_replica| local_replica.founders.is_empty())
    }

    /// What keeps this node from metadata that it can make sure of.
    pub(crate) fn lacks_metadata(&self) -> String {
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
            let label = self.label_of(*node).map_or_else(|| node.to_string(), |it| it.to_string());
            let link = self.peer(*node);
            let address = link.map(|link| format!(" ({})", link.address())).unwrap_or_default();
            format!("{label}{address}")
        });
        let silent: Vec<String> = silent.collect();
        match silent.is_empty() {
            true => "it waits for a leader of the cluster's metadata".to_owned(),
            false => format!(
                "it waits for a majority of the nodes that keep the cluster's metadata, of which \
                 these do not answer: {}; start them, or name one with --join if they have moved",
                silent.join(", ")
            ),
        }
    }

    /// The way to another node, if its address is known.
    pub fn peer(&self, node: NodeUuid) -> Option<Arc<node_raft::peer::PeerLink>> {
        self.node_ctx.peers.get(node)
    }

    /// This node leads the metadata group.
    pub(super) fn leads_metadata(&self) -> bool {
        let replica = self.registry.replica(GroupId::METADATA);
        replica.is_some_and(|replica| replica.raft().summary().role == Role::Leader)
    }

    /// How this node appears in the metadata.
    pub(super) fn own_spec(&self) -> Option<NodeSpec> {
        node_spec(
            self.node_ctx.me,
            self.node_ctx.label.0,
            &self.node_ctx.config.advertise.to_string(),
            self.release().announced().ok()?.as_str(),
        )
    }

    /// A producer id that nobody had before.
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
            other => Err(RaftGroupError::Stopped(format!("the metadata answered {other:?}"))),
        }
    }
}

/// A node as the metadata knows it; `None` where a part of it can't be.
pub fn node_spec(uuid: NodeUuid, label: u64, address: &str, version: &str) -> Option<NodeSpec> {
    Some(NodeSpec {
        uuid,
        label: node_core::ids::NodeLabel(label),
        address: address.parse::<NodeAddress>().ok()?,
        version: version.parse::<NodeVersion>().ok()?,
    })
}
