//! Joining a cluster that is there already: the node that joins, and the member that takes it in.
//!
//! Also here: how a member finds the others again after both have moved, and what a node that does
//! not serve yet waits for, in its log, at `/readyz` and in its health.

use std::sync::PoisonError;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use node_core::features::FeatureLevel;
use node_core::ids::{ClusterId, GroupId, NodeUuid, ReplicaId};
use node_core::limits::NODES_MAX;
use node_core::metadata::{MetadataCommand, MetadataOutcome, RegisterNode};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::{BootstrapError, ClusterBootstrap, Founder, bytes_of, member_of, replacement, uuid_of};
use crate::member::{LocalReplica, Member, ReplicaKind, node_spec};
use node_raft::peer::{LABEL_HELD, PeerError, PeerLink};
use node_runtime::http::Readiness;
use node_runtime::limits;
use node_storage::identity::IdentityError;
use node_storage::{Durability, WriteBatch, manifest};

/// Nodes named in the reason for which a node waits; there may be 64.
const NAMED_MAX: usize = 5;

/// A member gives up this much earlier than the joining node, so that its reason arrives.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);

/// The result of asking one node to take this one in.
enum Asked {
    Joined,
    /// That node belongs to no cluster.
    NoCluster,
    /// Another data directory keeps this node's id, for this reason.
    LabelHeld(String),
}

impl ClusterBootstrap {
    /// Asks the configured nodes to take this one in, until one does or it is adopted otherwise.
    /// A node that belongs to a cluster already makes sure that it is theirs, and has them tell
    /// where they are, until it serves.
    pub async fn join(&self) -> Result<(), BootstrapError> {
        while self.member().is_none() {
            let mut no_help = Vec::new();
            for address in &self.node_ctx.config.join {
                match self.join_at(&address.to_string()).await {
                    Ok(Asked::Joined) => break,
                    Ok(Asked::NoCluster) => {}
                    Ok(Asked::LabelHeld(why)) => {
                        no_help = vec![why];
                        break;
                    }
                    // Only another build can: asking again would never end.
                    Err(failure @ BootstrapError::LevelNotSupported { .. }) => return Err(failure),
                    Err(failure) => no_help.push(in_short(&failure)),
                }
            }
            self.note_no_help(no_help);
            let mut member = self.watch();
            drop(tokio::time::timeout(limits::JOIN_RETRY, member.wait_for(Option::is_some)).await);
        }
        match self.member() {
            Some(member) => self.find_again(&member).await,
            None => Ok(()),
        }
    }

    /// Goes on until this node serves. If it was removed before it had any metadata, only these
    /// nodes can tell it. If all nodes have moved, only these know where the others are.
    async fn find_again(&self, member: &Member) -> Result<(), BootstrapError> {
        let mut readiness = self.readiness.subscribe();
        while *readiness.borrow_and_update() != Readiness::Ready {
            let asked = self.node_ctx.config.join.iter().map(|address| async {
                let link = self.node_ctx.peers.link_to(&address.to_string());
                let hello = link.hello(limits::HELLO_MAX).await;
                (link, hello)
            });
            let answers = join_all(asked).await;
            let own = member.cluster_id();
            let mut hellos = answers.iter().filter_map(|(_, hello)| hello.as_ref().ok());
            let is_confirmed = hellos.any(|hello| {
                uuid_of(&hello.cluster_id) == Some(own.0)
                    && uuid_of(&hello.node_uuid) != Some(self.node_ctx.me.0)
            });
            let mut no_help = Vec::new();
            for (link, hello) in answers {
                let theirs = hello.as_ref().ok().and_then(|hello| uuid_of(&hello.cluster_id));
                match (hello, theirs.map(ClusterId).filter(|theirs| *theirs != own)) {
                    // A stale name, or a node that has formed a cluster on an empty directory.
                    (_, Some(other)) if is_confirmed => {
                        no_help.push(format!("{} belongs to cluster {other}", link.address()));
                    }
                    (_, Some(expected)) => {
                        return Err(IdentityError::OtherCluster { found: own, expected }.into());
                    }
                    (Ok(hello), None) => self.hear_hello(member, &link, hello).await?,
                    (Err(error), None) => no_help.push(in_short(&unreachable(&link, &error))),
                }
            }
            self.note_no_help(no_help);
            let ready = readiness.wait_for(|readiness| *readiness == Readiness::Ready);
            drop(tokio::time::timeout(limits::JOIN_RETRY, ready).await);
        }
        Ok(())
    }

    /// What a node that this one was told to join says of itself.
    async fn hear_hello(
        &self,
        member: &Member,
        link: &PeerLink,
        hello: pb::HelloResponse,
    ) -> Result<(), BootstrapError> {
        let theirs = uuid_of(&hello.cluster_id).map(ClusterId);
        if let (Some(_), Ok(finalized @ 1..)) = (theirs, u16::try_from(hello.level)) {
            self.keep_level(FeatureLevel(finalized)).await?;
        }
        let is_other = hello.node_uuid.as_ref() != self.node_ctx.me.0.as_bytes();
        if theirs.is_some() && is_other {
            self.ask_beats_of(&hello.node_uuid, &hello.address);
            for other in hello.members.iter().take(NODES_MAX) {
                // What it answers itself goes before what others say of it.
                let node = uuid_of(&other.node_uuid).map(NodeUuid);
                if node.is_some_and(|node| member.liveness().was_found_dead(node)) {
                    self.ask_beats_of(&other.node_uuid, &other.address);
                }
            }
            if member.awaits_first_metadata() {
                // It was taken in, and nobody has reached it since: perhaps its address was wrong.
                let joined = link.join(self.join_request(hello.cluster_id), limits::PROPOSAL_MAX);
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
            replaces: self.node_ctx.config.replaces.map_or_else(Bytes::new, |it| bytes_of(it.0)),
        }
    }

    async fn join_at(&self, address: &str) -> Result<Asked, BootstrapError> {
        let link = self.node_ctx.peers.link_to(address);
        let hello = link.hello(limits::HELLO_MAX).await;
        let hello = hello.map_err(|error| unreachable(&link, &error))?;
        if hello.cluster_id.is_empty() {
            return Ok(Asked::NoCluster);
        }
        let finalized = u16::try_from(hello.level).map_or(FeatureLevel(0), FeatureLevel);
        if finalized.0 > 0 {
            self.check_supported(finalized)?;
        }
        if !hello.checks_replacements
            && self.defers_at_older(&link).await.map_err(|error| unreachable(&link, &error))?
        {
            let reserved = BootstrapError::LabelReserved { label: self.node_ctx.label.0 };
            return Ok(Asked::LabelHeld(reserved.to_string()));
        }
        let joined = link.join(self.join_request(hello.cluster_id), limits::PROPOSAL_MAX).await;
        let response = match joined {
            Err(PeerError::Refused { code: LABEL_HELD, reason, .. }) => {
                return Ok(Asked::LabelHeld(reason));
            }
            other => other.map_err(|error| unreachable(&link, &error))?,
        };
        let cluster = uuid_of(&response.cluster_id).map(ClusterId);
        let cluster = cluster.ok_or(BootstrapError::Malformed("cluster id"))?;
        let joined = self.adopt_joined(cluster, response.metadata_replica).await?;
        if finalized.0 > 0 {
            // BEFORE any metadata arrive: an older build that starts here can't apply them.
            self.keep_level(finalized).await?;
        }
        self.become_member(joined).await?;
        for member in &response.members {
            self.ask_beats_of(&member.node_uuid, &member.address);
        }
        Ok(Asked::Joined)
    }

    /// Asks another member how this node stands, though no metadata here may name it yet: a node
    /// that is removed before anybody has sent it some hears of that in no other way.
    fn ask_beats_of(&self, node_uuid: &[u8], address: &str) {
        let node = uuid_of(node_uuid).map(NodeUuid).filter(|node| *node != self.node_ctx.me);
        if let (Some(node), Some(member)) = (node, self.member()) {
            self.node_ctx.peers.set_told(node, address);
            member.liveness().watch_node(node);
        }
    }

    /// Keeps the cluster that took this node in. Refused where it has adopted another one
    /// meanwhile: what a node once adopted it keeps for ever.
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

/// What a member does.
impl ClusterBootstrap {
    /// Takes a fresh node into the cluster. One with the label of a dead node may replace it.
    pub async fn take_in(
        &self,
        request: &pb::JoinRequest,
    ) -> Result<pb::JoinResponse, BootstrapError> {
        let member = self.member().ok_or(BootstrapError::NotInitialized)?;
        let asked = request.member.as_ref().ok_or(BootstrapError::Malformed("member"))?;
        let uuid = uuid_of(&asked.node_uuid).ok_or(BootstrapError::Malformed("node uuid"))?;
        if uuid_of(&request.cluster_id) != Some(member.cluster_id().0) {
            let address = self.node_ctx.config.advertise.to_string();
            return Err(BootstrapError::OtherCluster { address, cluster: member.cluster_id() });
        }
        let (uuid, label) = (NodeUuid(uuid), asked.node_id);
        let node = node_spec(uuid, label, &asked.address, &request.version);
        let node = node.ok_or(BootstrapError::Malformed("address or version"))?;
        let deadline = Instant::now() + limits::PROPOSAL_MAX;
        self.check_address(uuid, label, asked.address.clone()).await?;
        let metadata = member.fresh_metadata(deadline - ANSWER_MARGIN).await;
        let metadata = metadata
            .map_err(|_| BootstrapError::NoMetadataLeader { why: member.lacks_metadata() })?;
        let holder = metadata.node_by_label(node.label).map(|(holder, _)| holder);
        let dead = holder.filter(|it| *it != uuid && member.liveness().was_found_dead(*it));
        if let Some(dead) = dead {
            replacement::check(&member, &metadata, (label, dead), request).await?;
        }
        let replaces_dead = dead.is_some();
        let (build, supported) = (node.version.build().to_owned(), node.version.levels());
        let command = MetadataCommand::RegisterNode(RegisterNode { node, replaces_dead });
        match member.propose(command, deadline).await? {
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
        let metadata = member.fresh_metadata(deadline).await?;
        let mut placed = metadata.replicas_on(uuid);
        let replica = placed.find(|(group, _, _)| *group == GroupId::METADATA);
        let (_, _, replica) = replica.ok_or(BootstrapError::NotInitialized)?;
        let members = metadata.members().map(|(uuid, record)| pb::Member {
            node_uuid: bytes_of(uuid.0),
            node_id: record.label.0,
            address: record.address.to_string(),
        });
        Ok(pb::JoinResponse {
            cluster_id: bytes_of(member.cluster_id().0),
            metadata_replica: replica.id.0,
            members: members.collect(),
        })
    }

    /// Makes sure that `node` and no other answers at the address that it gives.
    pub(super) async fn check_address(
        &self,
        node: NodeUuid,
        label: u64,
        address: String,
    ) -> Result<(), BootstrapError> {
        let link = self.node_ctx.peers.link_to(&address);
        let reason = match link.hello(limits::HELLO_MAX).await {
            Ok(hello) if hello.node_uuid.as_ref() == node.0.as_bytes() => return Ok(()),
            Ok(_) => link.answered_by_another().reason(),
            Err(error) => error.reason(),
        };
        Err(BootstrapError::NotThere { label, address, reason })
    }
}

/// What a node waits for.
impl ClusterBootstrap {
    /// Ends when this node serves, and says meanwhile what it waits for.
    pub async fn announce_readiness(&self) {
        let since = Instant::now();
        let mut told = None;
        loop {
            let member = self.member();
            if let Some(member) = &member {
                let fresh = member.fresh_metadata(Instant::now() + limits::READINESS_LOOK).await;
                if fresh.is_ok_and(|metadata| metadata.cluster_id().is_some()) {
                    self.readiness.send_replace(Readiness::Ready);
                    return;
                }
            }
            let why = self.waits_for(member.as_deref());
            self.readiness.send_replace(Readiness::NotReady(why.clone().into()));
            // Nodes that are started together wait for each other for a moment.
            if since.elapsed() >= limits::WAITS_TOLD_AFTER && told.as_ref() != Some(&why) {
                tracing::warn!("this node is not ready: {why}");
                told = Some(why);
            }
            if member.is_none() {
                let mut member = self.watch();
                let joined = member.wait_for(Option::is_some);
                drop(tokio::time::timeout(limits::READINESS_LOOK, joined).await);
            } else {
                tokio::time::sleep(limits::READINESS_AGAIN).await;
            }
        }
    }

    /// What it waits for; `None` where it serves.
    pub fn not_ready(&self) -> Option<String> {
        match &*self.readiness.borrow() {
            Readiness::Ready => None,
            Readiness::NotReady(why) => Some(why.to_string()),
        }
    }

    /// What it waits for before it has become a member, or while it has no metadata as one.
    pub fn waits_for(&self, member: Option<&Member>) -> String {
        let no_help = self.no_help.lock().unwrap_or_else(PoisonError::into_inner);
        let no_help = no_help.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join("; ");
        match member {
            Some(member) if no_help.is_empty() => member.lacks_metadata(),
            Some(member) => format!("{}; {no_help}", member.lacks_metadata()),
            None if self.resumes => "it is opening its replicas".to_owned(),
            None if !no_help.is_empty() => {
                format!("it belongs to no cluster yet, and can't join one: {no_help}")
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

    fn note_no_help(&self, failures: Vec<String>) {
        *self.no_help.lock().unwrap_or_else(PoisonError::into_inner) = failures;
    }
}

/// One of many: the advice that goes with it would be repeated.
fn in_short(failure: &BootstrapError) -> String {
    match failure {
        BootstrapError::Unreachable { address, reason } => {
            format!("can't reach {address}: {reason}")
        }
        other => other.to_string(),
    }
}

/// Of a node that was to be joined.
fn unreachable(link: &PeerLink, error: &PeerError) -> BootstrapError {
    let (address, reason) = (link.address().to_owned(), error.reason());
    match error {
        PeerError::Refused { .. } => BootstrapError::Refused { address, reason },
        PeerError::Unreachable { .. } | PeerError::TimedOut { .. } => {
            BootstrapError::Unreachable { address, reason }
        }
    }
}
