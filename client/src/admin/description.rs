//! Descriptions of the cluster, its nodes and its topics, converted from protobuf.
//!
//! Sentinel values of the wire format (0 for none, empty for unknown) become `Option`. Settings are
//! sorted by name, so that two descriptions of a topic print the same.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quipu_proto::v1;

/// A topic to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// Number of partitions; at least one.
    pub partitions: u32,
    /// 1, 3 or 5. With 0 the cluster chooses: 3 if it has at least three nodes, otherwise 1.
    pub replication_factor: u32,
    /// Settings that override the defaults.
    pub configs: BTreeMap<String, String>,
}

impl NewTopic {
    /// A topic with default settings and replication.
    pub fn new(name: impl Into<String>, partitions: u32) -> NewTopic {
        NewTopic { name: name.into(), partitions, replication_factor: 0, configs: BTreeMap::new() }
    }
}

/// The cluster as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// `None` until the cluster is bootstrapped.
    pub cluster_id: Option<String>,
    /// Id of the node that responded.
    pub asked_node: u64,
    /// The nodes, sorted by id.
    pub nodes: Vec<Node>,
    /// Node id of the metadata group's leader, if known.
    pub metadata_leader: Option<u64>,
}

/// A node as seen by the node that responded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The node id.
    pub node_id: u64,
    /// The node's UUID, stored in its data directory.
    pub uuid: String,
    /// The node's address, as "host:port".
    pub address: String,
    /// Whether the responding node receives this node's heartbeats.
    pub alive: bool,
    /// Number of partitions that the node leads.
    pub leaders: u32,
    /// Number of replicas that the node holds.
    pub replicas: u32,
    /// The node's software version.
    pub version: String,
}

/// The result of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Whether the check found no problems.
    pub healthy: bool,
    /// One line for each problem, with advice on how to fix it.
    pub problems: Vec<String>,
    /// Number of Raft groups.
    pub groups: u32,
    /// Number of Raft groups that are unavailable because they have no leader or no majority.
    pub leaderless_groups: u32,
    /// Number of nodes whose heartbeats are missing.
    pub dead_nodes: u32,
    /// Findings from all nodes, most severe first. Empty if only one node was checked.
    pub findings: Vec<Finding>,
}

/// A problem, or a possible improvement, found by a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Machine-readable kind: "node_down", "leaderless", "behind", …
    pub trouble: String,
    /// How severe the finding is.
    pub severity: Severity,
    /// Id of the affected node, if the finding concerns a single node.
    pub node: Option<u64>,
    /// A description of the finding.
    pub what: String,
    /// The recommended action.
    pub advice: String,
}

/// The severity of a [`Finding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// The cluster is healthy, but could be improved.
    Advice,
    /// Everything is available, with less redundancy or headroom than it should have.
    Warning,
    /// Something is unavailable.
    Critical,
}

impl Severity {
    /// Returns the lower-case name, for display.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Severity::Advice => "advice",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// A node's report of its own state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeReport {
    /// The node id.
    pub node_id: u64,
    /// The node's software version.
    pub version: String,
    /// Free space on the data disk, if the node can determine it.
    pub disk_free_bytes: Option<u64>,
    /// The node rejects appends when its free space falls below this.
    pub disk_reserve_bytes: u64,
    /// The Raft groups that the node leads.
    pub led: Vec<LedGroup>,
    /// The Raft groups that should have a running replica on this node, but don't.
    pub closed: Vec<String>,
}

/// A Raft group as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LedGroup {
    /// The group's name: "orders/0", "coordinator 2" or "metadata".
    pub name: String,
    /// The lag of each voter, including the leader.
    pub voters: Vec<VoterLag>,
}

/// How far a voter is behind its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterLag {
    /// The node id.
    pub node_id: u64,
    /// Number of log entries that the voter is not known to have; `None` if its progress is
    /// unknown.
    pub behind_entries: Option<u64>,
}

impl From<v1::InspectNodeResponse> for NodeReport {
    fn from(response: v1::InspectNodeResponse) -> NodeReport {
        let lag = |voter: v1::VoterLag| VoterLag {
            node_id: voter.node_id,
            behind_entries: voter.behind_entries,
        };
        let led = response.led.into_iter().map(|group| LedGroup {
            name: group.name,
            voters: group.voters.into_iter().map(lag).collect(),
        });
        NodeReport {
            node_id: response.node_id,
            version: response.version,
            disk_free_bytes: response.disk_free_bytes,
            disk_reserve_bytes: response.disk_reserve_bytes,
            led: led.collect(),
            closed: response.closed,
        }
    }
}

/// The cluster's feature level, and the levels that its nodes support.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Features {
    /// The finalized level. It never decreases.
    pub level: u32,
    /// The highest level that every node supports, if there is one.
    pub level_common: Option<u32>,
    /// The nodes, sorted by id.
    pub nodes: Vec<NodeLevels>,
}

/// The range of feature levels that a node supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLevels {
    /// The node id.
    pub node_id: u64,
    /// The node's software version.
    pub version: String,
    /// The lowest supported level.
    pub level_min: u32,
    /// The highest supported level.
    pub level_max: u32,
}

impl From<v1::DescribeFeaturesResponse> for Features {
    fn from(response: v1::DescribeFeaturesResponse) -> Features {
        let nodes = response.nodes.into_iter().map(|node| NodeLevels {
            node_id: node.node_id,
            version: node.version,
            level_min: node.level_min,
            level_max: node.level_max,
        });
        let mut nodes: Vec<NodeLevels> = nodes.collect();
        nodes.sort_by_key(|node| node.node_id);
        let level_common = Some(response.level_common).filter(|level| *level > 0);
        Features { level: response.level, level_common, nodes }
    }
}

/// A topic as listed by [`Admin::list_topics`](crate::Admin::list_topics).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicSummary {
    /// The topic name.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of replicas of each partition.
    pub replication_factor: u32,
}

/// The full description of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// The topic name.
    pub name: String,
    /// A unique id. A topic that is recreated, restored or recovered gets a new one.
    pub topic_id: String,
    /// Number of replicas of each partition.
    pub replication_factor: u32,
    /// All settings, including those left at their default.
    pub configs: BTreeMap<String, String>,
    /// The partitions, sorted by number.
    pub partitions: Vec<Partition>,
}

/// A partition of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    /// The partition number, starting at 0.
    pub partition: u32,
    /// Id of the partition's Raft group.
    pub group: u32,
    /// Node id of the leader, if the responding node knows it.
    pub leader: Option<u64>,
    /// The leader's "host:port", if the responding node knows it.
    pub leader_address: Option<String>,
    /// The leader's Raft term.
    pub leader_epoch: u64,
    /// Ids of the nodes that hold a replica. The first is the preferred leader.
    pub replicas: Vec<u64>,
}

/// The state of a node's local replica of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The node id.
    pub node_id: u64,
    /// A unique id that is never reused.
    pub replica_id: u64,
    /// The replica's role in its Raft group.
    pub role: ReplicaRole,
    /// The replica's current Raft term.
    pub term: u64,
    /// The first offset that is still retained.
    pub log_start_offset: u64,
    /// The end offset (exclusive) of the records that the replica may serve.
    pub high_watermark: u64,
    /// Chain hash of all records below `chain_hash_offset`; `None` if it is no longer known.
    /// Consistent replicas have the same hash at the same offset.
    pub chain_hash: Option<Bytes>,
    /// The end offset (exclusive) of the records that the chain hash covers.
    pub chain_hash_offset: u64,
    /// Stored size, in bytes.
    pub bytes: u64,
    /// Number of producers tracked for deduplication.
    pub producers: u64,
    /// Upper bound on the replica's lag, if known.
    pub staleness: Option<Duration>,
}

/// A replica's role in its Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Accepts and orders appends.
    Leader,
    /// Replicates the leader's log and votes.
    Follower,
    /// Is campaigning to become the leader.
    Candidate,
    /// Replicates the leader's log without voting.
    Learner,
    /// Is quiesced: the group is idle and sends no heartbeats until it is needed.
    Parked,
    /// A role that this version of the library does not know.
    Other(String),
}

impl ReplicaRole {
    /// Returns the name that the wire protocol uses.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            ReplicaRole::Leader => "leader",
            ReplicaRole::Follower => "follower",
            ReplicaRole::Candidate => "candidate",
            ReplicaRole::Learner => "learner",
            ReplicaRole::Parked => "parked",
            ReplicaRole::Other(name) => name,
        }
    }

    fn of_name(name: String) -> ReplicaRole {
        match name.as_str() {
            "leader" => ReplicaRole::Leader,
            "follower" => ReplicaRole::Follower,
            "candidate" => ReplicaRole::Candidate,
            "learner" => ReplicaRole::Learner,
            "parked" => ReplicaRole::Parked,
            _ => ReplicaRole::Other(name),
        }
    }
}

impl From<v1::DescribeClusterResponse> for Cluster {
    fn from(response: v1::DescribeClusterResponse) -> Cluster {
        let mut nodes: Vec<Node> = response.nodes.into_iter().map(Into::into).collect();
        nodes.sort_by_key(|node| node.node_id);
        Cluster {
            cluster_id: (!response.cluster_id.is_empty()).then_some(response.cluster_id),
            asked_node: response.asked_node,
            nodes,
            metadata_leader: (response.metadata_leader != 0).then_some(response.metadata_leader),
        }
    }
}

impl From<v1::NodeInfo> for Node {
    fn from(node: v1::NodeInfo) -> Node {
        Node {
            node_id: node.node_id,
            uuid: node.uuid,
            address: node.address,
            alive: node.alive,
            leaders: node.leaders,
            replicas: node.replicas,
            version: node.version,
        }
    }
}

impl From<v1::HealthResponse> for Health {
    fn from(response: v1::HealthResponse) -> Health {
        Health {
            healthy: response.healthy,
            problems: response.problems,
            groups: response.groups,
            leaderless_groups: response.leaderless_groups,
            dead_nodes: response.dead_nodes,
            findings: response.findings.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<v1::Finding> for Finding {
    fn from(finding: v1::Finding) -> Finding {
        let severity = match finding.severity() {
            v1::Severity::Advice => Severity::Advice,
            v1::Severity::Warning => Severity::Warning,
            // Treat an unknown severity as critical: a false alarm is better than a missed one.
            v1::Severity::Critical | v1::Severity::Unspecified => Severity::Critical,
        };
        Finding {
            severity,
            trouble: finding.trouble,
            node: (finding.node_id != 0).then_some(finding.node_id),
            what: finding.what,
            advice: finding.advice,
        }
    }
}

impl From<v1::TopicSummary> for TopicSummary {
    fn from(topic: v1::TopicSummary) -> TopicSummary {
        TopicSummary {
            name: topic.topic,
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
        }
    }
}

impl From<v1::TopicInfo> for Topic {
    fn from(topic: v1::TopicInfo) -> Topic {
        let mut partitions: Vec<Partition> = topic.partitions.into_iter().map(Into::into).collect();
        partitions.sort_by_key(|partition| partition.partition);
        Topic {
            name: topic.topic,
            topic_id: topic.topic_id,
            replication_factor: topic.replication_factor,
            configs: topic.configs.into_iter().collect(),
            partitions,
        }
    }
}

impl From<v1::PartitionInfo> for Partition {
    fn from(partition: v1::PartitionInfo) -> Partition {
        let address = partition.leader_address;
        Partition {
            partition: partition.partition,
            group: partition.group,
            leader: (partition.leader != 0).then_some(partition.leader),
            leader_address: (!address.is_empty()).then_some(address),
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas,
        }
    }
}

impl From<v1::DescribeReplicaResponse> for Replica {
    fn from(replica: v1::DescribeReplicaResponse) -> Replica {
        Replica {
            node_id: replica.node_id,
            replica_id: replica.replica_id,
            role: ReplicaRole::of_name(replica.role),
            term: replica.term,
            log_start_offset: replica.log_start_offset,
            high_watermark: replica.high_watermark,
            chain_hash: (!replica.chain_hash.is_empty()).then_some(replica.chain_hash),
            chain_hash_offset: replica.chain_hash_offset,
            bytes: replica.bytes,
            producers: replica.producers,
            staleness: replica.staleness_ms.map(|ms| Duration::from_millis(ms.into())),
        }
    }
}
