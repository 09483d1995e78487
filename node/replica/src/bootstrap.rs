//! Cluster bootstrap: how a node forms a cluster with other nodes, or joins an existing one.
//!
//! A fresh node waits. The node that receives `InitCluster` sends `Hello` to the listed nodes, has
//! each of them adopt the cluster id and the list of founders (initial members), and then adopts
//! both itself. Every step is idempotent. A fresh node with `--join` contacts those nodes until one
//! admits it (`join`). A node never changes the cluster that it has adopted.
//!
//! A node's identity is the UUID in its data directory. Its address is only a way to reach it.
//!
//! Invariant: a cluster's id is derived from the UUIDs of its founders ([`derive_cluster_id`]). A
//! founder's replica id is its position among them, so a node on an empty directory, which has a
//! new UUID, can never adopt an existing cluster and vote under a founder's id. The sender and the
//! receiver of `Adopt` both check this, since either may run an older release.

mod error;
mod join;
mod replacement;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::future::join_all;
use node_core::features::FeatureLevel;
use node_core::ids::{ClusterId, GroupId, NodeUuid, ReplicaId};
use node_core::limits::METADATA_VOTERS_MAX;
use node_core::metadata::MetadataState;
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1 as pb;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use uuid::Uuid;

pub use self::error::BootstrapError;
use crate::cluster_node::{ClusterNode, LocalReplica, NodeContext, ReplicaKind};
use node_raft::ReplicaNode;
use node_runtime::http::Readiness;
use node_runtime::limits;
use node_runtime::version::Release;
use node_storage::identity::NodeIdentity;
use node_storage::{Durability, WriteBatch, manifest};

/// A node's bootstrap state, and its [`ClusterNode`] once it belongs to a cluster.
pub struct ClusterBootstrap {
    node_ctx: NodeContext,
    /// Held while the identity changes, so that two adoptions can't interleave.
    identity: Mutex<NodeIdentity>,
    cluster_node: watch::Sender<Option<Arc<ClusterNode>>>,
    /// Whether the node serves requests, and if not, why.
    readiness: watch::Sender<Readiness>,
    /// The errors of the latest round of contacting the `--join` nodes, for the readiness message.
    join_errors: parking_lot::Mutex<Vec<String>>,
    /// The disk belonged to a cluster when the node started.
    resumes: bool,
    started: Instant,
}

/// One founder (initial member) of a cluster.
struct Founder {
    uuid: Uuid,
    label: u64,
    address: String,
}

/// The combined `Hello` responses of the nodes listed in `InitCluster`.
#[derive(Default)]
struct Discovery {
    /// Sorted by label.
    founders: Vec<Founder>,
    /// The cluster that some nodes already belong to, and the address of the first such node.
    cluster: Option<(ClusterId, String)>,
    /// The addresses of the nodes that belong to no cluster.
    fresh: Vec<String>,
    /// At least one node has that cluster's metadata and sees other live members.
    is_running: bool,
}

impl ClusterBootstrap {
    pub fn new(
        node_ctx: NodeContext,
        identity: NodeIdentity,
        readiness: watch::Sender<Readiness>,
    ) -> Arc<Self> {
        let resumes = identity.cluster.is_some();
        let identity = Mutex::new(identity);
        let cluster_node = watch::Sender::new(None);
        let join_errors = parking_lot::Mutex::default();
        Arc::new(Self {
            node_ctx,
            identity,
            cluster_node,
            readiness,
            join_errors,
            resumes,
            started: Instant::now(),
        })
    }

    /// Returns `None` while the node belongs to no cluster.
    pub fn cluster_node(&self) -> Option<Arc<ClusterNode>> {
        self.cluster_node.borrow().clone()
    }

    /// Whether the data directory belonged to a cluster at startup. True even before the
    /// [`ClusterNode`] is open.
    pub fn resumes(&self) -> bool {
        self.resumes
    }

    pub fn watch(&self) -> watch::Receiver<Option<Arc<ClusterNode>>> {
        self.cluster_node.subscribe()
    }

    /// Opens the [`ClusterNode`] if the data directory already belongs to a cluster.
    pub async fn resume(&self) -> Result<(), BootstrapError> {
        let identity = self.identity.lock().await;
        if let Some(cluster) = identity.cluster {
            self.become_member(cluster).await?;
        }
        drop(identity);
        if let Some(cluster_node) = self.cluster_node() {
            cluster_node.opened().await;
        }
        Ok(())
    }

    fn become_member(&self, cluster: ClusterId) -> BoxFuture<'_, Result<(), BootstrapError>> {
        Box::pin(async move {
            if self.cluster_node.borrow().is_none() {
                let cluster_node = ClusterNode::open(self.node_ctx.clone(), cluster).await?;
                self.cluster_node.send_replace(Some(cluster_node));
            }
            Ok(())
        })
    }

    /// Stores the finalized feature level on disk. Fails if this build does not support it.
    pub(crate) async fn persist_level(&self, level: FeatureLevel) -> Result<(), BootstrapError> {
        self.check_supported(level)?;
        let mut identity = self.identity.lock().await;
        if identity.level < level {
            *identity = node_runtime::env::in_place(|| {
                identity.raise_level(&*self.node_ctx.engine, level)
            })?;
            tracing::info!(%level, "the cluster's feature level is finalized");
        }
        Ok(())
    }

    fn check_supported(&self, finalized: FeatureLevel) -> Result<(), BootstrapError> {
        let Release { build, levels: supported } = self.node_ctx.config.release.clone();
        if supported.contains(finalized) {
            Ok(())
        } else {
            Err(BootstrapError::LevelNotSupported { finalized, build, supported })
        }
    }

    /// This node's build and supported feature levels, in the format of the metadata.
    fn version(&self) -> String {
        let announced = self.node_ctx.config.release.announced();
        announced.map_or_else(|_| String::new(), |version| version.to_string())
    }

    /// Builds the `Hello` response: this node's identity, cluster and live peers.
    pub async fn hello(&self) -> pb::HelloResponse {
        let NodeIdentity { cluster, level, .. } = *self.identity.lock().await;
        pb::HelloResponse {
            node_uuid: Bytes::copy_from_slice(self.node_ctx.me.0.as_bytes()),
            node_id: self.node_ctx.label.0,
            address: self.node_ctx.config.advertise.to_string(),
            cluster_id: cluster.map_or_else(Bytes::new, |id| bytes_of(id.0)),
            version: self.version(),
            level: level.0.into(),
            members: self
                .cluster_node()
                .map(|cluster_node| live_members(&cluster_node))
                .unwrap_or_default(),
            checks_replacements: true,
        }
    }

    /// Forms a cluster of the nodes at `addresses`, this one among them.
    pub async fn init_cluster(&self, addresses: Vec<String>) -> Result<ClusterId, BootstrapError> {
        if let Some(cluster_node) = self.cluster_node()
            && cluster_node.metadata().cluster_id().is_some()
        {
            let metadata = cluster_node.metadata();
            let known = |address: &&String| {
                metadata.members().any(|(_, node)| node.address.as_str() == address.as_str())
            };
            let cluster = cluster_node.cluster_id();
            if let Some(address) = addresses.iter().find(|address| !known(address)) {
                return Err(BootstrapError::AlreadyFormed { cluster, address: address.clone() });
            }
            let empty = self.empty_members(&metadata).await;
            return if empty.is_empty() {
                Ok(cluster)
            } else {
                Err(BootstrapError::EmptyMembers { cluster, empty })
            };
        }
        let Discovery { founders, cluster: found, fresh, is_running } =
            self.discover(&addresses).await?;
        let derived = derive_cluster_id(founders.iter().map(|founder| founder.uuid));
        let found = match found {
            Some((cluster, _)) if is_running && fresh.is_empty() => return Ok(cluster),
            Some(found) => Some(found),
            None => self.cluster_to_join(&addresses).await,
        };
        if found.is_none() && founders.len() > METADATA_VOTERS_MAX {
            return Err(BootstrapError::TooManyFounders { count: founders.len() });
        }
        let cluster = match found {
            Some((cluster, _)) if zoo::is(Bug::EmptyDiskFounds) => cluster,
            Some((cluster, address)) if cluster != derived => {
                return Err(BootstrapError::OtherFounders { address, cluster, fresh });
            }
            _ => derived,
        };
        let request = pb::AdoptRequest {
            cluster_id: bytes_of(cluster.0),
            members: founders.iter().map(member_of).collect(),
        };
        for founder in founders.iter().filter(|founder| founder.uuid != self.node_ctx.me.0) {
            let link = self.node_ctx.peers.link_to(&founder.address);
            link.adopt(request.clone(), limits::HELLO_TIMEOUT).await.map_err(|error| {
                let address = founder.address.clone();
                let reason = error.reason();
                BootstrapError::Unreachable { address, reason }
            })?;
        }
        // Adopt AFTER the other nodes, so that a retry finds their cluster and completes it.
        self.adopt(&request).await?;
        Ok(cluster)
    }

    /// The member addresses at which a node with an empty data directory responds instead.
    async fn empty_members(&self, metadata: &MetadataState) -> Vec<String> {
        let mut candidates = Vec::new();
        for (uuid, node) in metadata.members().filter(|(uuid, _)| *uuid != self.node_ctx.me) {
            let address = node.address.to_string();
            candidates.push(async move {
                let link = self.node_ctx.peers.link_to(&address);
                let hello = link.hello(limits::HELLO_TIMEOUT).await.ok()?;
                let is_other = uuid_of(&hello.node_uuid) != Some(uuid.0);
                (is_other && hello.cluster_id.is_empty()).then_some(address)
            });
        }
        let mut empty: Vec<String> = join_all(candidates).await.into_iter().flatten().collect();
        empty.sort();
        empty
    }

    /// The cluster and address of a `--join` node that is not among `candidates`. Nodes with empty
    /// directories must not form a second cluster next to that one.
    async fn cluster_to_join(&self, candidates: &[String]) -> Option<(ClusterId, String)> {
        let others = self.node_ctx.config.join.iter().map(ToString::to_string);
        let others: Vec<String> = others.filter(|address| !candidates.contains(address)).collect();
        let responses = others.into_iter().map(|address| async move {
            let hello =
                self.node_ctx.peers.link_to(&address).hello(limits::HELLO_TIMEOUT).await.ok()?;
            Some((ClusterId(uuid_of(&hello.cluster_id)?), address))
        });
        join_all(responses).await.into_iter().flatten().next()
    }

    /// Sends `Hello` to each address and checks that the nodes can form one cluster.
    async fn discover(&self, addresses: &[String]) -> Result<Discovery, BootstrapError> {
        if addresses.is_empty() {
            return Err(BootstrapError::NoAddresses);
        }
        let mut responses = Discovery::default();
        let Discovery { founders, cluster, fresh, is_running } = &mut responses;
        for address in addresses {
            let address = address.clone();
            let link = self.node_ctx.peers.link_to(&address);
            let hello = link.hello(limits::HELLO_TIMEOUT).await.map_err(|error| {
                let address = address.clone();
                let reason = error.reason();
                BootstrapError::Unreachable { address, reason }
            })?;
            let uuid = uuid_of(&hello.node_uuid).ok_or(BootstrapError::Malformed("node uuid"))?;
            if let Some(same) = founders.iter().find(|founder| founder.uuid == uuid) {
                let first = same.address.clone();
                return Err(BootstrapError::SameNode { first, second: address });
            }
            if let Some(same) = founders.iter().find(|founder| founder.label == hello.node_id) {
                let label = hello.node_id;
                let first = same.address.clone();
                return Err(BootstrapError::SameLabel { label, first, second: address });
            }
            if let Some(found) = uuid_of(&hello.cluster_id).map(ClusterId) {
                if cluster.get_or_insert_with(|| (found, address.clone())).0 != found {
                    return Err(BootstrapError::OtherCluster { address, cluster: found });
                }
                *is_running |= !hello.members.is_empty();
            } else {
                fresh.push(address.clone());
            }
            // The other nodes will use the advertised address, so check that it works. Skip this
            // node, which may not reach its own address behind NAT.
            if hello.address != address && uuid != self.node_ctx.me.0 {
                let label = hello.node_id;
                let advertised = hello.address.clone();
                self.check_address(NodeUuid(uuid), label, advertised).await?;
            }
            founders.push(Founder { uuid, label: hello.node_id, address: hello.address });
        }
        if !founders.iter().any(|founder| founder.uuid == self.node_ctx.me.0) {
            let address = self.node_ctx.config.advertise.to_string();
            return Err(BootstrapError::NotIncluded { address });
        }
        founders.sort_by_key(|founder| founder.label);
        Ok(responses)
    }

    /// Adopts a cluster as one of its founders. Repeating the request changes nothing; a different
    /// cluster or different founders are rejected.
    pub async fn adopt(&self, request: &pb::AdoptRequest) -> Result<(), BootstrapError> {
        let cluster = uuid_of(&request.cluster_id).map(ClusterId);
        let cluster = cluster.ok_or(BootstrapError::Malformed("cluster id"))?;
        let local_replica = self.founding_record(request)?;
        let derived = derive_cluster_id(local_replica.founders.iter().map(|(_, node)| node.uuid));
        if derived != cluster && !zoo::is(Bug::EmptyDiskFounds) {
            return Err(BootstrapError::NotFounder { cluster });
        }
        let mut identity = self.identity.lock().await;
        let known = manifest::get(&*self.node_ctx.engine, GroupId::METADATA)?;
        if identity.cluster.is_some_and(|found| found != cluster)
            || (identity.cluster.is_some() && known != Some(local_replica.to_manifest()))
        {
            let address = self.node_ctx.config.advertise.to_string();
            let cluster = identity.cluster.unwrap_or(cluster);
            return Err(BootstrapError::OtherCluster { address, cluster });
        }
        if identity.cluster.is_none() {
            let mut batch = WriteBatch::new();
            manifest::put(&mut batch, &local_replica.to_manifest());
            self.node_ctx.engine.write(batch, Durability::Synced)?;
            *identity = identity.adopt(&*self.node_ctx.engine, cluster)?;
            tracing::info!(%cluster, "belongs to a cluster now");
        }
        self.become_member(cluster).await
    }

    /// This founder's replica of the metadata group. Its id is the node's position in the list.
    fn founding_record(&self, request: &pb::AdoptRequest) -> Result<LocalReplica, BootstrapError> {
        let mut founders = Vec::new();
        let mut uuids = BTreeSet::new();
        for (member, id) in request.members.iter().zip(1..) {
            let uuid = uuid_of(&member.node_uuid).ok_or(BootstrapError::Malformed("member"))?;
            uuids.insert(uuid);
            let node = ReplicaNode { uuid, address: member.address.clone() };
            founders.push((ReplicaId(id), node));
        }
        if uuids.len() != founders.len() || founders.len() > METADATA_VOTERS_MAX {
            return Err(BootstrapError::Malformed("members: up to 5 nodes form a cluster"));
        }
        let mine = founders.iter().find(|(_, node)| node.uuid == self.node_ctx.me.0);
        let replica = mine.ok_or(BootstrapError::Malformed("members: this node is missing"))?.0;
        let group = GroupId::METADATA;
        let kind = ReplicaKind::Metadata;
        Ok(LocalReplica { group, replica, kind, founders, since: 0 })
    }
}

/// Derives the cluster id from the founders' random UUIDs. It does not depend on their order, so
/// concurrent `InitCluster` requests to different nodes form the same cluster.
fn derive_cluster_id(founders: impl Iterator<Item = Uuid>) -> ClusterId {
    let mixed = founders.fold(0, |mixed, founder| mixed ^ founder.as_u128());
    ClusterId(uuid::Builder::from_random_bytes(mixed.to_be_bytes()).into_uuid())
}

/// The other members that this node considers alive, with their current addresses.
fn live_members(cluster_node: &ClusterNode) -> Vec<pb::Member> {
    let metadata = cluster_node.metadata();
    let others = metadata.members().filter(|(node, _)| *node != cluster_node.me());
    let alive = others.filter(|(node, _)| cluster_node.liveness().is_alive(*node));
    let advertised = alive.filter_map(|(node, record)| {
        let address = cluster_node.peer(node)?.address().to_owned();
        Some(pb::Member { node_uuid: bytes_of(node.0), node_id: record.label.0, address })
    });
    advertised.collect()
}

fn member_of(founder: &Founder) -> pb::Member {
    pb::Member {
        node_uuid: bytes_of(founder.uuid),
        node_id: founder.label,
        address: founder.address.clone(),
    }
}

fn bytes_of(uuid: Uuid) -> Bytes {
    Bytes::copy_from_slice(uuid.as_bytes())
}

fn uuid_of(bytes: &[u8]) -> Option<Uuid> {
    Uuid::from_slice(bytes).ok()
}
