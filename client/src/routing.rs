//! The routing cache: the known leaders, and which node to try next.
//!
//! No I/O: callers pass in responses and the time. The cache is only a hint; the contacted node
//! decides, and its response corrects the cache. Two rules keep failover fast and free of loops:
//!
//! 1. An update with an older leader epoch never replaces a newer one.
//! 2. A node that has just failed or rejected a call is not accepted as the leader, whoever reports
//!    it, until a newer epoch appears or some time has passed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quipu_event::Mapping;
use tokio::time::Instant;

use crate::lineage::Lineage;

/// How long an unreachable node is not accepted as a leader.
const AVOIDED_UNREACHABLE: Duration = Duration::from_millis(500);
/// How long a failed node is tried last, doubling with each further failure. An unresponsive node
/// costs a timeout, and the others have the same metadata.
const TRIED_LAST: Duration = Duration::from_secs(5);
/// Upper bound on how long a failed node is tried last.
const TRIED_LAST_MAX: Duration = Duration::from_secs(30);
/// How long a node that denies being the leader is not accepted as one.
const AVOIDED_REFUSED: Duration = Duration::from_millis(100);
/// Number of former addresses to keep: enough for each node of a typical cluster to move a few
/// times.
const FORMER_MAX: usize = 16;
/// Number of consumer groups whose coordinator is cached. On overflow the cache is cleared.
const COORDINATORS_MAX: usize = 1024;

/// The client's cached view of the cluster.
#[derive(Debug)]
pub(crate) struct Routing {
    /// The configured addresses, which still work when the cluster's own list is empty or
    /// unreachable.
    seeds: Vec<String>,
    /// The cluster that this client works with; `None`: not known yet.
    cluster_id: Option<String>,
    /// Maps a node id to its advertised address.
    nodes: BTreeMap<u64, String>,
    /// Addresses that other nodes report as unresponsive.
    silent: BTreeSet<String>,
    /// Former addresses of nodes. Useful if the latest list came from a lagging node.
    former: VecDeque<String>,
    topics: BTreeMap<String, TopicRoute>,
    /// Maps a consumer group to the last known address of its coordinator.
    coordinators: BTreeMap<String, String>,
    metadata_leader: Option<String>,
    avoided: BTreeMap<String, Avoided>,
    /// Position in the round-robin over the nodes.
    turn: usize,
    /// A node has responded at its advertised address, so the client is inside the cluster's
    /// network.
    pub(crate) reaches_advertised: bool,
}

/// A node that is tried last for a while.
#[derive(Debug, Clone, Copy)]
struct Avoided {
    until: Instant,
    /// Number of consecutive failures.
    failures: u32,
}

/// The cached metadata of one topic.
#[derive(Debug, Clone)]
struct TopicRoute {
    id: String,
    /// Indexed by partition.
    leaders: Vec<Leader>,
    /// The topic's batch size limit, if known.
    batch_bytes_max: Option<usize>,
    ids_unique: bool,
    is_crc32: bool,
    mapping: Arc<Mapping>,
    lineage: Arc<Lineage>,
    learned_at: Instant,
}

/// The topic metadata that a producer needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicMetadata {
    pub(crate) partition_count: u32,
    /// The topic's batch size limit, if known.
    pub(crate) batch_bytes_max: Option<usize>,
    /// An event without a key goes to the partition of its id.
    pub(crate) ids_unique: bool,
    /// The topic's partitioner is CRC-32, not murmur2.
    pub(crate) is_crc32: bool,
}

impl TopicMetadata {
    /// The partition that the topic's partitioner chooses.
    pub(crate) fn partition_of(self, key: &[u8]) -> u32 {
        if self.is_crc32 {
            quipu_batch::partition_of_key_crc32(key, self.partition_count)
        } else {
            quipu_batch::partition_of_key(key, self.partition_count)
        }
    }
}

#[derive(Debug, Clone, Default)]
struct Leader {
    address: Option<String>,
    /// The newest leader epoch seen.
    epoch: u64,
    /// This address is not accepted as the leader until this time, unless the epoch increases.
    avoided: Option<(String, Instant)>,
}

/// A node as another one describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownNode {
    pub(crate) node_id: u64,
    pub(crate) address: String,
    /// The reporting node gets no response from this one.
    pub(crate) is_silent: bool,
}

/// A partition's leader as reported by a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaderUpdate {
    pub(crate) partition: u32,
    pub(crate) epoch: u64,
    /// `None` if the reporting node knows no leader.
    pub(crate) address: Option<String>,
}

/// The result of looking up a partition's leader in the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lookup {
    Leader(String),
    /// The partition exists, but its leader must be fetched.
    LeaderUnknown,
    /// The topic has only this many partitions.
    NoSuchPartition(u32),
    /// The topic is not in the cache.
    TopicUnknown,
}

impl Routing {
    /// Creates a cache with only the seed addresses. `turn` selects the node to try first.
    pub(crate) fn new(seeds: Vec<String>, turn: usize) -> Routing {
        assert!(!seeds.is_empty(), "a valid configuration names a node");
        Routing {
            seeds,
            cluster_id: None,
            nodes: BTreeMap::new(),
            silent: BTreeSet::new(),
            former: VecDeque::new(),
            topics: BTreeMap::new(),
            coordinators: BTreeMap::new(),
            metadata_leader: None,
            avoided: BTreeMap::new(),
            turn,
            reaches_advertised: false,
        }
    }

    /// Updates the node list of cluster `id`.
    ///
    /// # Errors
    /// `id` is not this client's cluster. The error holds the id of this client's cluster.
    pub(crate) fn learn_nodes(
        &mut self,
        id: &str,
        nodes: impl IntoIterator<Item = KnownNode>,
    ) -> Result<(), String> {
        // A node that has not joined a cluster yet knows no other nodes.
        if id.is_empty() {
            return Ok(());
        }
        let ours = self.cluster_id.get_or_insert_with(|| id.to_owned());
        if ours != id {
            return Err(ours.clone());
        }
        let nodes: Vec<KnownNode> = nodes.into_iter().collect();
        if nodes.is_empty() {
            return Ok(());
        }
        let silent = nodes.iter().filter(|node| node.is_silent);
        self.silent = silent.map(|node| node.address.clone()).collect();
        let before = std::mem::take(&mut self.nodes);
        self.nodes = nodes.into_iter().map(|node| (node.node_id, node.address)).collect();
        for address in before.into_values() {
            if !self.nodes.values().any(|known| *known == address) {
                self.former.retain(|known| *known != address);
                self.former.push_front(address);
            }
        }
        self.former.truncate(FORMER_MAX);
        Ok(())
    }

    /// Returns the former addresses of nodes, newest first.
    pub(crate) fn former_nodes(&self) -> Vec<String> {
        self.former.iter().cloned().collect()
    }

    /// Updates the cache from a node's description of a topic.
    pub(crate) fn learn_topic(
        &mut self,
        topic: &str,
        id: &str,
        partitions: &[LeaderUpdate],
        now: Instant,
    ) {
        let new = || TopicRoute {
            id: id.to_owned(),
            leaders: Vec::new(),
            batch_bytes_max: None,
            ids_unique: false,
            is_crc32: false,
            mapping: Arc::default(),
            lineage: Arc::default(),
            learned_at: now,
        };
        let known = self.topics.entry(topic.to_owned()).or_insert_with(new);
        if known.id != id {
            // The topic was recreated, so the cached state is invalid.
            *known = new();
        }
        known.learned_at = now;
        let count = partitions.iter().filter_map(|update| index_of(update.partition)).max();
        let count = count.map_or(0, |last| last + 1).min(partitions.len());
        if known.leaders.len() < count {
            known.leaders.resize(count, Leader::default());
        }
        for update in partitions {
            let leader = index_of(update.partition).and_then(|index| known.leaders.get_mut(index));
            if let Some(leader) = leader {
                leader.learn(update, now);
            }
        }
    }

    /// Records the topic's batch size limit.
    pub(crate) fn limit_batches(&mut self, topic: &str, bytes_max: usize) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.batch_bytes_max = Some(bytes_max);
        }
    }

    /// Records that the topic has `ids=unique`.
    pub(crate) fn learn_unique_ids(&mut self, topic: &str) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.ids_unique = true;
        }
    }

    /// Records the topic's `partitioner` setting.
    pub(crate) fn learn_partitioner(&mut self, topic: &str, partitioner: Option<&str>) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.is_crc32 = partitioner == Some("crc32");
        }
    }

    /// Records where the topic's plain JSON has the attributes of its events.
    pub(crate) fn learn_mapping(&mut self, topic: &str, mapping: Mapping) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.mapping = Arc::new(mapping);
        }
    }

    pub(crate) fn mapping(&self, topic: &str) -> Arc<Mapping> {
        self.topics.get(topic).map(|route| route.mapping.clone()).unwrap_or_default()
    }

    pub(crate) fn learn_lineage(&mut self, topic: &str, lineage: Lineage) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.lineage = Arc::new(lineage);
        }
    }

    pub(crate) fn lineage(&self, topic: &str) -> Option<Arc<Lineage>> {
        Some(self.topics.get(topic)?.lineage.clone()).filter(|it| !it.topic_id.is_empty())
    }

    /// Removes the topic from the cache.
    pub(crate) fn forget_topic(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    pub(crate) fn leader(&self, topic: &str, partition: u32) -> Lookup {
        let Some(route) = self.topics.get(topic) else { return Lookup::TopicUnknown };
        match index_of(partition).and_then(|index| route.leaders.get(index)) {
            None => Lookup::NoSuchPartition(self.partition_count(topic).unwrap_or(0)),
            Some(Leader { address: Some(address), .. }) => Lookup::Leader(address.clone()),
            Some(Leader { address: None, .. }) => Lookup::LeaderUnknown,
        }
    }

    /// Returns `None` if the topic is not in the cache.
    pub(crate) fn partition_count(&self, topic: &str) -> Option<u32> {
        self.topic_metadata(topic).map(|topic_metadata| topic_metadata.partition_count)
    }

    /// Returns `None` if the topic is not in the cache.
    pub(crate) fn topic_metadata(&self, topic: &str) -> Option<TopicMetadata> {
        let route = self.topics.get(topic)?;
        let partition_count = u32::try_from(route.leaders.len()).unwrap_or(u32::MAX);
        Some(TopicMetadata {
            partition_count,
            batch_bytes_max: route.batch_bytes_max,
            ids_unique: route.ids_unique,
            is_crc32: route.is_crc32,
        })
    }

    /// Returns the id that distinguishes the topic from others of the same name, if known.
    pub(crate) fn topic_id(&self, topic: &str) -> Option<String> {
        let id = self.topics.get(topic).map(|route| route.id.clone());
        id.filter(|id| !id.is_empty())
    }

    /// Returns when the topic's metadata was last refreshed.
    pub(crate) fn learned_at(&self, topic: &str) -> Option<Instant> {
        self.topics.get(topic).map(|route| route.learned_at)
    }

    /// Records that `address` does not lead the partition. `hint` is the leader that it named.
    pub(crate) fn on_refused(
        &mut self,
        (topic, partition): (&str, u32),
        address: &str,
        hint: Option<&str>,
        now: Instant,
    ) {
        let route = self.topics.get_mut(topic);
        let leader = route
            .and_then(|route| index_of(partition).and_then(|index| route.leaders.get_mut(index)));
        if let Some(leader) = leader {
            leader.avoid(address, now + AVOIDED_REFUSED);
            if let Some(hint) = hint.filter(|hint| *hint != address) {
                leader.address = Some(hint.to_owned());
            }
        }
    }

    /// Records that `address` is unreachable or has stopped responding.
    pub(crate) fn on_unreachable(&mut self, address: &str, now: Instant) {
        self.try_last(address, 1, now);
        let until = now + AVOIDED_UNREACHABLE;
        self.coordinators.retain(|_, coordinator| coordinator != address);
        self.metadata_leader.take_if(|leader| leader == address);
        for leader in self.topics.values_mut().flat_map(|route| &mut route.leaders) {
            leader.avoid_if_leader(address, until);
        }
    }

    /// Records that `address` is slow to respond. It is tried last, but may still be a leader.
    pub(crate) fn on_suspected(&mut self, address: &str, now: Instant) {
        self.try_last(address, 0, now);
    }

    fn try_last(&mut self, address: &str, failures_more: u32, now: Instant) {
        // Drop old failures, or the map would grow forever as addresses change.
        self.avoided.retain(|_, known| known.until + TRIED_LAST_MAX > now);
        let failures = self.avoided.get(address).map_or(0, |known| known.failures);
        let failures = failures.saturating_add(failures_more);
        let wait = TRIED_LAST.saturating_mul(1 << failures.saturating_sub(1).min(16));
        let avoided = Avoided { until: now + wait.min(TRIED_LAST_MAX), failures };
        self.avoided.insert(address.to_owned(), avoided);
    }

    /// Records that `address` has responded.
    pub(crate) fn on_reachable(&mut self, address: &str) {
        self.avoided.remove(address);
    }

    /// Returns the address of the node with this id.
    pub(crate) fn node(&self, node: u64) -> Option<String> {
        self.nodes.get(&node).cloned()
    }

    /// Whether the cluster lists this node with this address.
    pub(crate) fn advertises(&self, node: u64, address: &str) -> bool {
        self.nodes.get(&node).is_some_and(|known| known == address)
    }

    /// The seeds that may lead to the node which advertises `address`.
    pub(crate) fn seeds_instead_of(&self, address: &str) -> Vec<String> {
        let is_advertised = |address: &str| self.nodes.values().any(|known| known == address);
        if self.reaches_advertised || !is_advertised(address) {
            return Vec::new();
        }
        self.seeds.iter().filter(|seed| !is_advertised(seed)).cloned().collect()
    }

    /// Returns all candidate addresses, best first. Each call advances the round-robin.
    pub(crate) fn nodes_round_robin(&mut self, now: Instant) -> Vec<String> {
        let mut all = self.all_nodes();
        let first = self.turn % all.len();
        self.turn = self.turn.wrapping_add(1);
        all.rotate_left(first);
        // The sort is stable, so healthy nodes keep their round-robin order. A node that fails
        // repeatedly comes last.
        all.sort_by_key(|address| {
            let avoided = self.avoided.get(address).filter(|known| known.until > now);
            let is_silent = avoided.is_some() || self.silent.contains(address);
            (is_silent, avoided.map(|known| known.until))
        });
        all
    }

    /// Returns the number of candidate addresses; at least one.
    pub(crate) fn nodes_count(&self) -> usize {
        self.all_nodes().len()
    }

    /// Whether a node has ever described its cluster.
    pub(crate) fn knows_members(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Whether the cluster has a known member at another address than these.
    pub(crate) fn has_member_outside(&self, addresses: &BTreeSet<String>) -> bool {
        self.nodes.values().any(|address| !addresses.contains(address))
    }

    fn all_nodes(&self) -> Vec<String> {
        let mut all: Vec<String> = self.nodes.values().cloned().collect();
        for seed in &self.seeds {
            if !all.contains(seed) {
                all.push(seed.clone());
            }
        }
        all
    }

    /// Returns the last known address of the group's coordinator.
    pub(crate) fn coordinator(&self, group: &str) -> Option<String> {
        self.coordinators.get(group).cloned()
    }

    /// Records the address of the group's coordinator. `None` clears it.
    pub(crate) fn set_coordinator(&mut self, group: &str, address: Option<&str>) {
        let Some(address) = address else {
            self.coordinators.remove(group);
            return;
        };
        if self.coordinators.len() >= COORDINATORS_MAX && !self.coordinators.contains_key(group) {
            self.coordinators.clear();
        }
        self.coordinators.insert(group.to_owned(), address.to_owned());
    }

    /// Returns the last known address of the metadata group's leader.
    pub(crate) fn metadata_leader(&self) -> Option<String> {
        self.metadata_leader.clone()
    }

    /// As [`Routing::set_coordinator`], for the metadata group.
    pub(crate) fn set_metadata_leader(&mut self, address: Option<&str>) {
        self.metadata_leader = address.map(str::to_owned);
    }
}

impl Leader {
    fn learn(&mut self, update: &LeaderUpdate, now: Instant) {
        if update.epoch < self.epoch {
            return;
        }
        let is_newer = update.epoch > self.epoch;
        self.epoch = update.epoch;
        let believed = update.address.as_deref().filter(|address| {
            let avoided = self.avoided.as_ref();
            is_newer || !avoided.is_some_and(|(avoid, until)| avoid == address && *until > now)
        });
        match believed {
            Some(address) => self.address = Some(address.to_owned()),
            // A report without a leader clears the cached one only if its epoch is newer.
            None if is_newer => self.address = None,
            None => {}
        }
    }

    fn avoid(&mut self, address: &str, until: Instant) {
        self.avoided = Some((address.to_owned(), until));
        self.address.take_if(|leader| leader == address);
    }

    fn avoid_if_leader(&mut self, address: &str, until: Instant) {
        if self.address.as_deref() == Some(address) {
            self.avoid(address, until);
        }
    }
}

fn index_of(partition: u32) -> Option<usize> {
    usize::try_from(partition).ok()
}

#[cfg(test)]
#[path = "routing_tests.rs"]
mod tests;
