//! Remembers who leads what, and which node to ask next.
//!
//! Pure: it is told what nodes answered and when, and opens nothing. What it knows is only a
//! guess; the asked node decides, and its answer corrects the guess. Two rules make failover
//! quick and keep it from going in circles:
//!
//! 1. News of an older leader epoch never replaces news of a newer one.
//! 2. A node that has just failed or refused is not believed to be the leader, whoever says so,
//!    until a newer epoch or a while later.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// How long a node that could not be reached is not believed to lead.
const AVOIDED_UNREACHABLE: Duration = Duration::from_millis(500);
/// How long it is asked last, and twice as long each time it fails again: a silent node costs a
/// timeout, and the others know as much.
const ASKED_LAST: Duration = Duration::from_secs(5);
/// Asked last no longer than this.
const ASKED_LAST_MAX: Duration = Duration::from_secs(30);
/// How long a node that says it does not lead is not believed to lead.
const AVOIDED_REFUSED: Duration = Duration::from_millis(100);
/// Former addresses that are remembered: each node of a usual cluster moved some times.
const FORMER_MAX: usize = 16;
/// Groups whose coordinator is remembered. When there are more, all are learned anew.
const COORDINATORS_MAX: usize = 1024;

/// What is known of the cluster.
#[derive(Debug)]
pub(crate) struct Routing {
    /// Given by configuration; asked while the cluster's own list is empty or of no use.
    seeds: Vec<String>,
    /// The cluster that this client works with; `None`: not known yet.
    cluster_id: Option<String>,
    /// Label to address, as the cluster says.
    nodes: BTreeMap<u64, String>,
    /// Addresses that get no answers from others, as the cluster says.
    silent: BTreeSet<String>,
    /// Where nodes were before. Of use where the newest list comes from a node that lags.
    former: VecDeque<String>,
    topics: BTreeMap<String, TopicRoute>,
    /// Group to the address that answered for it last.
    coordinators: BTreeMap<String, String>,
    metadata_leader: Option<String>,
    avoided: BTreeMap<String, Avoided>,
    /// Place in the rotation of nodes.
    turn: usize,
    /// A node has answered at the address that it advertises, so the client is in their network.
    pub(crate) reaches_advertised: bool,
}

/// A node that is asked last.
#[derive(Debug, Clone, Copy)]
struct Avoided {
    until: Instant,
    /// In a row.
    failures: u32,
}

/// What is known of one topic.
#[derive(Debug, Clone)]
struct TopicRoute {
    id: String,
    /// By partition.
    leaders: Vec<Leader>,
    /// Greatest batch that it takes, as far as that is known.
    batch_bytes_max: Option<usize>,
    ids_unique: bool,
    is_crc32: bool,
    learned_at: Instant,
}

/// What a producer has to know of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) partition_count: u32,
    /// `None`: not known.
    pub(crate) batch_bytes_max: Option<usize>,
    /// An event without a key goes to the partition of its id.
    pub(crate) ids_unique: bool,
    /// The topic's partitioner is CRC-32, not murmur2.
    pub(crate) is_crc32: bool,
}

impl Shape {
    /// The partition that the topic's partitioner chooses.
    pub(crate) fn partition_of(self, key: &[u8]) -> u32 {
        match self.is_crc32 {
            true => quipu_batch::partition_of_key_crc32(key, self.partition_count),
            false => quipu_batch::partition_of_key(key, self.partition_count),
        }
    }
}

#[derive(Debug, Clone, Default)]
struct Leader {
    address: Option<String>,
    /// Newest epoch heard of.
    epoch: u64,
    /// Not believed to lead under `epoch` or an older one until then.
    avoided: Option<(String, Instant)>,
}

/// A node as another one describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownNode {
    pub(crate) label: u64,
    pub(crate) address: String,
    /// The other one gets no answer from it.
    pub(crate) is_silent: bool,
}

/// One partition as a node describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaderNews {
    pub(crate) partition: u32,
    pub(crate) epoch: u64,
    /// `None`: the node knows of none.
    pub(crate) address: Option<String>,
}

/// The answer to "who leads this partition".
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lookup {
    Leader(String),
    /// The partition is there; ask who leads it.
    LeaderUnknown,
    /// The topic has only so many partitions.
    NoSuchPartition(u32),
    /// Never heard of the topic.
    TopicUnknown,
}

impl Routing {
    /// Knows the seeds only. `turn`: which node to ask first.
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

    /// Takes the list of nodes of the cluster `id`.
    ///
    /// # Errors
    /// It is another cluster than this client's, whose id is told.
    pub(crate) fn learn_nodes(
        &mut self,
        id: &str,
        nodes: impl IntoIterator<Item = KnownNode>,
    ) -> Result<(), String> {
        // A node that is not part of a cluster yet knows of nobody.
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
        self.nodes = nodes.into_iter().map(|node| (node.label, node.address)).collect();
        for address in before.into_values() {
            if !self.nodes.values().any(|known| *known == address) {
                self.former.retain(|known| *known != address);
                self.former.push_front(address);
            }
        }
        self.former.truncate(FORMER_MAX);
        Ok(())
    }

    /// Where nodes were before, the newest first.
    pub(crate) fn former_nodes(&self) -> Vec<String> {
        self.former.iter().cloned().collect()
    }

    /// Takes what a node says of a topic.
    pub(crate) fn learn_topic(
        &mut self,
        topic: &str,
        id: &str,
        partitions: &[LeaderNews],
        now: Instant,
    ) {
        let known = self.topics.entry(topic.to_owned()).or_insert_with(|| TopicRoute {
            id: id.to_owned(),
            leaders: Vec::new(),
            batch_bytes_max: None,
            ids_unique: false,
            is_crc32: false,
            learned_at: now,
        });
        if known.id != id {
            // Deleted and created again: nothing known of the old one holds.
            let id = id.to_owned();
            *known = TopicRoute {
                id,
                leaders: Vec::new(),
                batch_bytes_max: None,
                ids_unique: false,
                is_crc32: false,
                learned_at: now,
            };
        }
        known.learned_at = now;
        let count = partitions.iter().filter_map(|news| index_of(news.partition)).max();
        let count = count.map_or(0, |last| last + 1).min(partitions.len());
        if known.leaders.len() < count {
            known.leaders.resize(count, Leader::default());
        }
        for news in partitions {
            let leader = index_of(news.partition).and_then(|index| known.leaders.get_mut(index));
            if let Some(leader) = leader {
                leader.learn(news, now);
            }
        }
    }

    /// The topic takes no greater batch than this, as a node says.
    pub(crate) fn limit_batches(&mut self, topic: &str, bytes_max: usize) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.batch_bytes_max = Some(bytes_max);
        }
    }

    /// The topic takes each event id once, as a node says.
    pub(crate) fn learn_unique_ids(&mut self, topic: &str) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.ids_unique = true;
        }
    }

    /// The topic's setting `partitioner`, as a node says.
    pub(crate) fn learn_partitioner(&mut self, topic: &str, partitioner: Option<&str>) {
        if let Some(route) = self.topics.get_mut(topic) {
            route.is_crc32 = partitioner == Some("crc32");
        }
    }

    /// The topic is gone, as a node says.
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

    /// `None`: the topic is not known.
    pub(crate) fn partition_count(&self, topic: &str) -> Option<u32> {
        self.shape(topic).map(|shape| shape.partition_count)
    }

    /// `None`: the topic is not known.
    pub(crate) fn shape(&self, topic: &str) -> Option<Shape> {
        let route = self.topics.get(topic)?;
        let partition_count = u32::try_from(route.leaders.len()).unwrap_or(u32::MAX);
        Some(Shape {
            partition_count,
            batch_bytes_max: route.batch_bytes_max,
            ids_unique: route.ids_unique,
            is_crc32: route.is_crc32,
        })
    }

    /// Tells the topic from an earlier or a later one of its name. `None`: the topic is not known.
    pub(crate) fn topic_id(&self, topic: &str) -> Option<String> {
        let id = self.topics.get(topic).map(|route| route.id.clone());
        id.filter(|id| !id.is_empty())
    }

    /// When a node was last asked about the topic with success.
    pub(crate) fn learned_at(&self, topic: &str) -> Option<Instant> {
        self.topics.get(topic).map(|route| route.learned_at)
    }

    /// `address` says that it does not lead the partition; `hint` is who does, as far as it knows.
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

    /// `address` could not be reached, or stopped answering.
    pub(crate) fn on_unreachable(&mut self, address: &str, now: Instant) {
        self.ask_last(address, 1, now);
        let until = now + AVOIDED_UNREACHABLE;
        self.coordinators.retain(|_, coordinator| coordinator != address);
        self.metadata_leader.take_if(|leader| leader == address);
        for leader in self.topics.values_mut().flat_map(|route| &mut route.leaders) {
            leader.avoid_if_leader(address, until);
        }
    }

    /// `address` does not answer. It is asked last, but may still lead.
    pub(crate) fn on_suspected(&mut self, address: &str, now: Instant) {
        self.ask_last(address, 0, now);
    }

    fn ask_last(&mut self, address: &str, failures_more: u32, now: Instant) {
        // Those that failed long ago are forgotten: addresses may change for ever.
        self.avoided.retain(|_, known| known.until + ASKED_LAST_MAX > now);
        let failures = self.avoided.get(address).map_or(0, |known| known.failures);
        let failures = failures.saturating_add(failures_more);
        let wait = ASKED_LAST.saturating_mul(1 << failures.saturating_sub(1).min(16));
        let avoided = Avoided { until: now + wait.min(ASKED_LAST_MAX), failures };
        self.avoided.insert(address.to_owned(), avoided);
    }

    /// `address` answered.
    pub(crate) fn on_reachable(&mut self, address: &str) {
        self.avoided.remove(address);
    }

    /// The address of a node by its label.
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

    /// All addresses worth asking, the best first; the next call begins with the next one.
    pub(crate) fn nodes_in_turn(&mut self, now: Instant) -> Vec<String> {
        let mut all = self.all_nodes();
        let first = self.turn % all.len();
        self.turn = self.turn.wrapping_add(1);
        all.rotate_left(first);
        // Stable: those that may be asked keep their turn. Of the others the one that fails again
        // and again is the last.
        all.sort_by_key(|address| {
            let avoided = self.avoided.get(address).filter(|known| known.until > now);
            let is_silent = avoided.is_some() || self.silent.contains(address);
            (is_silent, avoided.map(|known| known.until))
        });
        all
    }

    /// How many addresses there are to ask; at least one.
    pub(crate) fn nodes_count(&self) -> usize {
        self.all_nodes().len()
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

    /// Who answered last for this group.
    pub(crate) fn coordinator(&self, group: &str) -> Option<String> {
        self.coordinators.get(group).cloned()
    }

    /// `address` answers for this group, or is said to. `None`: whoever it was does not.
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

    /// Who answered the last call that only the metadata group's leader can answer.
    pub(crate) fn metadata_leader(&self) -> Option<String> {
        self.metadata_leader.clone()
    }

    /// As [`Routing::set_coordinator`], for the metadata group.
    pub(crate) fn set_metadata_leader(&mut self, address: Option<&str>) {
        self.metadata_leader = address.map(str::to_owned);
    }
}

impl Leader {
    fn learn(&mut self, news: &LeaderNews, now: Instant) {
        if news.epoch < self.epoch {
            return;
        }
        let is_newer = news.epoch > self.epoch;
        self.epoch = news.epoch;
        let believed = news.address.as_deref().filter(|address| {
            let avoided = self.avoided.as_ref();
            is_newer || !avoided.is_some_and(|(avoid, until)| avoid == address && *until > now)
        });
        match believed {
            Some(address) => self.address = Some(address.to_owned()),
            // A node that knows of no leader does not make us forget one, unless it is ahead.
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
