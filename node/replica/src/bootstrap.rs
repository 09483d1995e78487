//! How a node comes to belong to a cluster: it forms one with others, or it joins one.
//!
//! A fresh node waits. `InitCluster`, sent to one of several fresh nodes, makes them a cluster:
//! that node asks who the others are, has each of them adopt the cluster's id and the list of
//! members, and adopts both itself. Every step may be repeated. A fresh node that was told whom to
//! join asks those until one takes it in (`join`). What a node once adopted it keeps for ever.
//!
//! Who a node is its data directory says, and never its address: that is where it is looked for.
//!
//! Invariant: a cluster's id is derived from the UUIDs of its founders ([`cluster_of`]). A
//! founder's replica id is its position among them, so a node on an empty directory, which has a
//! new UUID, can never adopt an existing cluster and vote under a founder's id. The sender and the
//! receiver of `Adopt` both check this, since either may run an older release.

mod failure;
mod join;
mod replacement;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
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

pub use self::failure::BootstrapError;
use crate::member::{LocalReplica, Member, NodeContext, ReplicaKind};
use node_raft::ReplicaNode;
use node_runtime::http::Readiness;
use node_runtime::limits;
use node_runtime::version::Release;
use node_storage::identity::NodeIdentity;
use node_storage::{Durability, WriteBatch, manifest};

/// A node's way into a cluster, and the member it then is.
pub struct ClusterBootstrap {
    node_ctx: NodeContext,
    /// Held while the identity changes, so that two adoptions can't interleave.
    identity: Mutex<NodeIdentity>,
    member: watch::Sender<Option<Arc<Member>>>,
    /// Whether the node serves, and what it waits for where it does not.
    readiness: watch::Sender<Readiness>,
    /// Nodes that it was told to join and that did not help, and why; the last time.
    no_help: std::sync::Mutex<Vec<String>>,
    /// The disk belonged to a cluster when the node started.
    resumes: bool,
    started: Instant,
}

/// One founding member, as everybody has it.
struct Founder {
    uuid: Uuid,
    label: u64,
    address: String,
}

/// What the nodes named in `InitCluster` have answered.
#[derive(Default)]
struct Answers {
    /// Sorted by label.
    founders: Vec<Founder>,
    /// The cluster that some of them belong to, and the address of the first such node.
    cluster: Option<(ClusterId, String)>,
    /// The addresses of those that belong to none.
    fresh: Vec<String>,
    /// One of them has that cluster's metadata and hears other members.
    is_running: bool,
}

impl ClusterBootstrap {
    pub fn new(
        node_ctx: NodeContext,
        identity: NodeIdentity,
        readiness: watch::Sender<Readiness>,
    ) -> Arc<Self> {
        let resumes = identity.cluster.is_some();
        let (identity, member) = (Mutex::new(identity), watch::Sender::new(None));
        let no_help = std::sync::Mutex::default();
        Arc::new(Self {
            node_ctx,
            identity,
            member,
            readiness,
            no_help,
            resumes,
            started: Instant::now(),
        })
    }

    /// The member this node is; `None` while it belongs to no cluster.
    pub fn member(&self) -> Option<Arc<Member>> {
        self.member.borrow().clone()
    }

    /// The node belongs to a cluster already, even while it is not a member again yet.
    pub fn resumes(&self) -> bool {
        self.resumes
    }

    pub fn watch(&self) -> watch::Receiver<Option<Arc<Member>>> {
        self.member.subscribe()
    }

    /// Takes up the work of a member if the disk belongs to a cluster already.
    pub async fn resume(&self) -> Result<(), BootstrapError> {
        let identity = self.identity.lock().await;
        if let Some(cluster) = identity.cluster {
            self.become_member(cluster).await?;
        }
        drop(identity);
        if let Some(member) = self.member() {
            member.opened().await;
        }
        Ok(())
    }

    async fn become_member(&self, cluster: ClusterId) -> Result<(), BootstrapError> {
        if self.member.borrow().is_none() {
            let member = Member::open(self.node_ctx.clone(), cluster).await?;
            self.member.send_replace(Some(member));
        }
        Ok(())
    }

    /// Keeps the cluster's feature level on the disk, where it is one that this build speaks.
    pub(crate) async fn keep_level(&self, level: FeatureLevel) -> Result<(), BootstrapError> {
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
        match supported.contains(finalized) {
            true => Ok(()),
            false => Err(BootstrapError::LevelNotSupported { finalized, build, supported }),
        }
    }

    /// How this node's build and its levels stand in the metadata.
    fn version(&self) -> String {
        let announced = self.node_ctx.config.release.announced();
        announced.map_or_else(|_| String::new(), |version| version.to_string())
    }

    /// Says who this node is.
    pub async fn hello(&self) -> pb::HelloResponse {
        let NodeIdentity { cluster, level, .. } = *self.identity.lock().await;
        pb::HelloResponse {
            node_uuid: Bytes::copy_from_slice(self.node_ctx.me.0.as_bytes()),
            node_id: self.node_ctx.label.0,
            address: self.node_ctx.config.advertise.to_string(),
            cluster_id: cluster.map_or_else(Bytes::new, |it| bytes_of(it.0)),
            version: self.version(),
            level: level.0.into(),
            members: self.member().map(|member| heard_members(&member)).unwrap_or_default(),
            checks_replacements: true,
        }
    }

    /// Forms a cluster of the nodes at `addresses`, this one among them.
    pub async fn init_cluster(&self, addresses: Vec<String>) -> Result<ClusterId, BootstrapError> {
        if let Some(member) = self.member()
            && member.metadata().cluster_id().is_some()
        {
            let metadata = member.metadata();
            let known = |address: &&String| {
                metadata.members().any(|(_, node)| node.address.as_str() == address.as_str())
            };
            let cluster = member.cluster_id();
            if let Some(address) = addresses.iter().find(|address| !known(address)) {
                return Err(BootstrapError::AlreadyFormed { cluster, address: address.clone() });
            }
            let empty = self.empty_members(&metadata).await;
            return match empty.is_empty() {
                true => Ok(cluster),
                false => Err(BootstrapError::EmptyMembers { cluster, empty }),
            };
        }
        let Answers { founders, cluster: found, fresh, is_running } =
            self.ask_all(&addresses).await?;
        let derived = cluster_of(founders.iter().map(|founder| founder.uuid));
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
            link.adopt(request.clone(), limits::HELLO_MAX).await.map_err(|error| {
                let (address, reason) = (founder.address.clone(), error.reason());
                BootstrapError::Unreachable { address, reason }
            })?;
        }
        // AFTER the others, so that a repeat finds their cluster and goes on with it.
        self.adopt(&request).await?;
        Ok(cluster)
    }

    /// The addresses of members at which a node on an empty data directory answers instead.
    async fn empty_members(&self, metadata: &MetadataState) -> Vec<String> {
        let mut asked = Vec::new();
        for (uuid, node) in metadata.members().filter(|(uuid, _)| *uuid != self.node_ctx.me) {
            let address = node.address.to_string();
            asked.push(async move {
                let link = self.node_ctx.peers.link_to(&address);
                let hello = link.hello(limits::HELLO_MAX).await.ok()?;
                let is_other = uuid_of(&hello.node_uuid) != Some(uuid.0);
                (is_other && hello.cluster_id.is_empty()).then_some(address)
            });
        }
        let mut empty: Vec<String> = join_all(asked).await.into_iter().flatten().collect();
        empty.sort();
        empty
    }

    /// The cluster of a node in `--join` that is not among `asked`, and that node's address.
    /// Nodes on empty directories must not form a second cluster beside it.
    async fn cluster_to_join(&self, asked: &[String]) -> Option<(ClusterId, String)> {
        let others = self.node_ctx.config.join.iter().map(ToString::to_string);
        let others: Vec<String> = others.filter(|address| !asked.contains(address)).collect();
        let answers = others.into_iter().map(|address| async move {
            let hello =
                self.node_ctx.peers.link_to(&address).hello(limits::HELLO_MAX).await.ok()?;
            Some((ClusterId(uuid_of(&hello.cluster_id)?), address))
        });
        join_all(answers).await.into_iter().flatten().next()
    }

    /// Asks each address who is there.
    async fn ask_all(&self, addresses: &[String]) -> Result<Answers, BootstrapError> {
        if addresses.is_empty() {
            return Err(BootstrapError::NoAddresses);
        }
        let mut answers = Answers::default();
        let Answers { founders, cluster, fresh, is_running } = &mut answers;
        for address in addresses {
            let address = address.clone();
            let link = self.node_ctx.peers.link_to(&address);
            let hello = link.hello(limits::HELLO_MAX).await.map_err(|error| {
                let (address, reason) = (address.clone(), error.reason());
                BootstrapError::Unreachable { address, reason }
            })?;
            let uuid = uuid_of(&hello.node_uuid).ok_or(BootstrapError::Malformed("node uuid"))?;
            if let Some(same) = founders.iter().find(|founder| founder.uuid == uuid) {
                let first = same.address.clone();
                return Err(BootstrapError::SameNode { first, second: address });
            }
            if let Some(same) = founders.iter().find(|founder| founder.label == hello.node_id) {
                let (label, first) = (hello.node_id, same.address.clone());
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
            // The node's own word counts: it is what the others will be told. Itself this node may
            // not reach there, as behind a translated address.
            if hello.address != address && uuid != self.node_ctx.me.0 {
                let (label, told) = (hello.node_id, hello.address.clone());
                self.check_address(NodeUuid(uuid), label, told).await?;
            }
            founders.push(Founder { uuid, label: hello.node_id, address: hello.address });
        }
        if !founders.iter().any(|founder| founder.uuid == self.node_ctx.me.0) {
            let address = self.node_ctx.config.advertise.to_string();
            return Err(BootstrapError::NotIncluded { address });
        }
        founders.sort_by_key(|founder| founder.label);
        Ok(answers)
    }

    /// Adopts a cluster as one of its founding members. The same again changes nothing; another
    /// cluster, or other members, are refused.
    pub async fn adopt(&self, request: &pb::AdoptRequest) -> Result<(), BootstrapError> {
        let cluster = uuid_of(&request.cluster_id).map(ClusterId);
        let cluster = cluster.ok_or(BootstrapError::Malformed("cluster id"))?;
        let local_replica = self.founding_record(request)?;
        let derived = cluster_of(local_replica.founders.iter().map(|(_, node)| node.uuid));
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

    /// This node's replica of the metadata group, as a founding member: its place in the list.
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
        let (group, kind) = (GroupId::METADATA, ReplicaKind::Metadata);
        Ok(LocalReplica { group, replica, kind, founders, since: 0 })
    }
}

/// The id of the cluster that these nodes form: the same whichever of them is asked, so that two
/// requests at once make one cluster. As random as the nodes' own ids are.
fn cluster_of(founders: impl Iterator<Item = Uuid>) -> ClusterId {
    let mixed = founders.fold(0, |mixed, founder| mixed ^ founder.as_u128());
    ClusterId(uuid::Builder::from_random_bytes(mixed.to_be_bytes()).into_uuid())
}

/// Other members that answer this node, where they do.
fn heard_members(member: &Member) -> Vec<pb::Member> {
    let metadata = member.metadata();
    let others = metadata.members().filter(|(node, _)| *node != member.me());
    let heard = others.filter(|(node, _)| member.liveness().is_alive(*node));
    let told = heard.filter_map(|(node, record)| {
        let address = member.peer(node)?.address().to_owned();
        Some(pb::Member { node_uuid: bytes_of(node.0), node_id: record.label.0, address })
    });
    told.collect()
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
