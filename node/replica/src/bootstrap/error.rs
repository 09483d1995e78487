//! The errors of forming or joining a cluster. Each message tells the operator what to do.

use node_core::features::{FeatureLevel, FeatureRange};
use node_core::ids::{ClusterId, NodeUuid};
use node_core::limits::METADATA_VOTERS_MAX;

use crate::cluster_node::OpenError;
use node_raft::RaftGroupError;
use node_storage::StorageError;
use node_storage::identity::IdentityError;

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("no address was given; name every node that shall form the cluster")]
    NoAddresses,
    #[error(
        "{count} nodes were named, but at most {METADATA_VOTERS_MAX} form a cluster; start the \
         others with --join"
    )]
    TooManyFounders { count: usize },
    #[error("can't reach {address}: {reason}; start that node, or leave it out")]
    Unreachable { address: String, reason: String },
    #[error(
        "{address} has recovered the cluster without this node; start this one with an empty data \
         directory"
    )]
    Recovered { address: String },
    #[error("{address} refused: {reason}")]
    Refused { address: String, reason: String },
    #[error(
        "node {label} says that it is at {address}, and can't be reached there: {reason}; correct \
         its setting `advertise` and start it again"
    )]
    NotThere { label: u64, address: String, reason: String },
    #[error("nodes {first} and {second} have the same --node-id {label}")]
    SameLabel { label: u64, first: String, second: String },
    #[error("{first} and {second} are one node")]
    SameNode { first: String, second: String },
    #[error("this node ({address}) is not among the addresses")]
    NotIncluded { address: String },
    #[error(
        "{address} belongs to cluster {cluster} already; start a fresh node with --join instead"
    )]
    OtherCluster { address: String, cluster: ClusterId },
    #[error("cluster {cluster} is formed already, without {address}; start that node with --join")]
    AlreadyFormed { cluster: ClusterId, address: String },
    #[error(
        "{address} belongs to cluster {cluster} already, which other data directories have \
         formed; nothing was changed. {}",
        advice_for(.fresh)
    )]
    OtherFounders { address: String, cluster: ClusterId, fresh: Vec<String> },
    #[error("cluster {cluster} exists already; nothing was changed. {}", advice_for(.empty))]
    EmptyMembers { cluster: ClusterId, empty: Vec<String> },
    #[error(
        "no node can join or replace another, even with --replaces, until the metadata have a \
         leader: {why}"
    )]
    NoMetadataLeader { why: String },
    #[error(
        "cluster {cluster} was formed by other data directories: mount this node's volume if it \
         has one, or start the node with --join"
    )]
    NotFounder { cluster: ClusterId },
    #[error(
        "node id {label} belongs to another data directory: if that volume is not mounted, mount \
         it and restart this node. Otherwise this directory replaces it when `replace-after-ms` \
         has passed"
    )]
    LabelReserved { label: u64 },
    #[error(
        "node id {label} belongs to another data directory, and these groups have no leader or no \
         majority without it: {groups}. Mount that volume and restart this node. If the disk is \
         lost for good, `--replaces {holder}` gives those groups up"
    )]
    LabelNeeded { label: u64, holder: NodeUuid, groups: String },
    #[error("node id {label} is held by a live node; choose another --node-id")]
    LabelTaken { label: u64 },
    #[error("this node was replaced by another; start it with an empty data directory")]
    WasReplaced,
    #[error("this node was removed from the cluster; start it with an empty data directory")]
    WasRemoved,
    #[error("the cluster has as many nodes as it may: {limit}")]
    TooManyNodes { limit: u32 },
    #[error(
        "the cluster has finalized feature level {finalized}, and {build} speaks {supported}: \
         start the node with a build that speaks it"
    )]
    LevelNotSupported { finalized: FeatureLevel, build: String, supported: FeatureRange },
    #[error("malformed request: {0}")]
    Malformed(&'static str),
    #[error("this node belongs to no cluster yet")]
    NotInitialized,
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
}

/// The advice for an `InitCluster` that found an existing cluster. `fresh` lists the named nodes
/// that belong to no cluster.
fn advice_for(fresh: &[String]) -> String {
    match fresh {
        [] => "If it was never completed, repeat the command with the nodes of the first attempt"
            .to_owned(),
        _ => format!(
            "The data directory is empty on {}: mount the volume and restart the node, or start \
             it with --join if it is new or its disk is lost",
            fresh.join(", ")
        ),
    }
}
