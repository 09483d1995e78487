//! The plan of a run: the cluster, clients and faults that are drawn from the seed in advance.
//!
//! The plan is saved beside the history. It documents the run, keeps a failure reproducible when a
//! code change maps its seed to another plan, and can be shrunk. Choices during the run, such as
//! message latencies, come from other generators with the same seed.

mod backup;
mod draw;
mod everything;
mod racks;
mod schedule;
mod versions;
mod workload;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::nemesis::{Fault, FaultPlan, upgrade_scenario};
use crate::workload::events::EventsPlan;
pub use backup::{BackupPlan, StoreFault, StoreFaultKind};
pub use draw::Draw;
pub use everything::EverythingPlan;
pub use racks::{BalancerPlan, RACKS};
pub use schedule::{FaultChoice, UnknownFaultError};
pub use versions::{Pair, Side, Versions};
pub use workload::Workload;

/// The parameters of a run. Times are in milliseconds of simulated time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub seed: u64,
    /// How long the clients run under faults.
    pub until_ms: u64,
    /// The length of a simulation step. Messages arrive between steps.
    pub tick_ms: u64,
    /// The initial nodes.
    pub nodes: Vec<NodePlan>,
    /// Nodes that start only when a fault makes them join.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spares: Vec<NodePlan>,
    /// The two releases of a mixed-version run; `None` if all nodes run this build.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versions: Option<Versions>,
    /// With it the nodes have racks, and the cluster moves replicas by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balancer: Option<BalancerPlan>,
    /// Stores never migrate to segments, and keep using RocksDB's write-ahead log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_segments: bool,
    /// The main topic, which most clients use.
    pub topic: TopicPlan,
    pub latency_min_ms: u64,
    pub latency_max_ms: u64,
    /// Clients that append.
    pub producers: Vec<ProducerPlan>,
    /// Clients that read from every replica.
    pub readers: u32,
    /// Clients that follow the log with the library's consumer.
    pub consumers: u32,
    /// Clients that commit offsets, each for its own group.
    pub committers: u32,
    /// The number of members of each consumer group. They join, consume, crash and rejoin.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<u32>,
    /// Kafka clients other than producers.
    #[serde(default, skip_serializing_if = "KafkaPlan::is_empty")]
    pub kafka: KafkaPlan,
    /// Clients that update aggregates with appends that are conditional on a key's version.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub aggregates: u32,
    #[serde(default)]
    pub has_transactions: bool,
    #[serde(default)]
    pub has_compaction: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupPlan>,
    #[serde(default)]
    pub has_rules: bool,
    #[serde(default)]
    pub has_order: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub everything: Option<EverythingPlan>,
    /// The appends of each such client before it sets `keys=indexed`; with 0 the topic begins so.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub appends_before_key_index: u32,
    /// Clients that append, search and filter events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<EventsPlan>,
    /// Clients that create and revoke users. If there are any, the nodes offer authentication.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub guests: u32,
    /// A client reads each of its records on every replica, as soon as it is acknowledged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_after_writes: bool,
    /// A client repeatedly creates a topic, appends to it and deletes it.
    pub churns_topics: bool,
    /// A client sets and changes latency targets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sets_targets: bool,
    /// Sorted by time.
    pub faults: Vec<FaultPlan>,
    /// The nodes that stay down after the faults, until the others have proven that they serve.
    pub stay_dead: BTreeSet<u64>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePlan {
    /// The node id, from 1.
    pub label: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub rack: String,
    /// The latency of each disk sync.
    pub sync_ms: u64,
    /// The processor time of each poll of a Raft group's task, in microseconds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub poll_us: u32,
    /// The initial error of the wall clock.
    pub clock_offset_ms: i64,
    /// The drift of the wall clock, in parts per million.
    pub clock_drift_ppm: i64,
}

/// The main topic's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPlan {
    pub partitions: u32,
    pub replication_factor: u32,
    /// `checkpoint.bytes`. Small values let lagging replicas fall behind the log start.
    pub checkpoint_bytes: u64,
}

/// How a client appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerPlan {
    pub style: ProducerStyle,
    /// Longest pause between two appends or bursts.
    pub pause_ms: u64,
    /// Most records of a batch or burst.
    pub records: u64,
}

/// Consumers and readers that speak Kafka's protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KafkaPlan {
    /// Clients that fetch from leaders.
    pub readers: u32,
    /// Consumers without a group.
    pub consumers: u32,
    /// The number of members of each classic group.
    pub groups: Vec<u32>,
}

impl KafkaPlan {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The API that a producer uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProducerStyle {
    /// One batch at a time, with sequences set by the client.
    OneShot,
    /// One batch at a time, without sequences. The library does not retry after an unknown outcome,
    /// because that could write a duplicate.
    Plain,
    /// Each batch is conditional on the end offset that the client last saw.
    Conditional,
    /// Idempotent batches that are resent repeatedly, even much later and after a newer epoch.
    Zombie,
    /// The library's producer, with many records in flight and ordered retries.
    Pipelined,
    /// Kafka's idempotent producer, likewise pipelined.
    Kafka,
}

/// The options from which a plan is drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanOptions {
    pub seed: u64,
    /// How long the clients run under faults.
    pub until: Duration,
    /// The number of nodes; drawn if `None`.
    pub nodes: Option<u64>,
    pub faults: FaultChoice,
    pub workload: Workload,
    /// Forces two releases, which otherwise a quarter of the seeds has.
    pub mixed_versions: bool,
    /// Forces racks and the balancer, which otherwise a fifth of the seeds has.
    pub racks: bool,
    /// See [`Plan::without_segments`].
    pub without_segments: bool,
}

impl Plan {
    /// Draws a run.
    pub fn draw(options: &PlanOptions) -> Self {
        let mut rng = fastrand::Rng::with_seed(options.seed ^ 0x7175_6970_755f_706c);
        let until_ms = u64::try_from(options.until.as_millis()).unwrap_or(u64::MAX);
        let drawn = [3, 3, 3, 3, 3, 5, 5, 5, 5, 4, 6, 7][rng.usize(..12)];
        let mut racks = racks::generator(options);
        // The balancer needs a node to move replicas to.
        let drawn = racks.as_mut().map_or(drawn, |rng| [4, 5, 6, 6, 6, 7][rng.usize(..6)]);
        let count = options.nodes.unwrap_or(drawn);
        let nodes = (1..=count).map(|label| NodePlan::draw(label, &mut rng)).collect();
        let topic = TopicPlan::draw(count, &mut rng);
        let latency_max_ms = draw::log_uniform(&mut rng, 1, 40);
        let producers = (0..rng.usize(2..=5)).map(|_| ProducerPlan::draw(&mut rng)).collect();
        let readers = rng.u32(2..=4);
        let consumers = rng.u32(0..=2);
        let committers = rng.u32(1..=2);
        let churns_topics = rng.u8(0..4) == 0;
        let mut stay_dead = draw_dead(count, &mut rng);
        // Long ticks are cheap; short ones explore more event orders.
        let tick_ms = [1, 1, 2, 3][rng.usize(..4)];
        let mut draw = Draw { rng: &mut rng, nodes: count, partitions: topic.partitions };
        let mut faults = schedule::draw(until_ms, &options.faults, &mut draw);
        // A node that lost its disk may not be a voter again yet, so no other may stay down.
        let has = |fits: fn(&Fault) -> bool| faults.iter().any(|planned| fits(&planned.fault));
        if has(|fault| matches!(fault, Fault::LostDisk(_))) {
            stay_dead.clear();
        }
        let mut spares = Vec::new();
        if has(|fault| matches!(fault, Fault::Membership(_))) {
            // The final placement is unknown, so no node is known to be dispensable.
            stay_dead.clear();
            // An empty directory could join with the id of a node that was removed meanwhile.
            for planned in &mut faults {
                if let Fault::EmptyDirectory(empty) = &mut planned.fault {
                    empty.joins = false;
                }
            }
            let labels = count + 1..=count + rng.u64(1..=2);
            spares = labels.map(|label| NodePlan::draw(label, &mut rng)).collect();
        }
        let plan = Self {
            seed: options.seed,
            until_ms,
            tick_ms,
            nodes,
            spares,
            versions: None,
            balancer: None,
            without_segments: options.without_segments,
            topic,
            latency_min_ms: 1,
            latency_max_ms,
            producers,
            readers,
            consumers,
            committers,
            groups: Vec::new(),
            kafka: KafkaPlan::default(),
            aggregates: 0,
            has_transactions: false,
            has_compaction: false,
            backup: None,
            has_rules: false,
            has_order: false,
            everything: None,
            appends_before_key_index: 0,
            events: None,
            guests: 0,
            reads_after_writes: matches!(
                options.workload,
                Workload::Mixed | Workload::Aggregates | Workload::Events
            ),
            churns_topics,
            sets_targets: false,
            faults,
            stay_dead,
        };
        let plan = match options.workload {
            Workload::Mixed => plan,
            Workload::Groups => plan.with_groups(&mut rng),
            Workload::Transactions => Self { has_transactions: true, ..plan.with_few_clients() },
            Workload::Compaction => {
                Self { has_compaction: true, readers: 1, ..plan.with_few_clients() }
            }
            Workload::Backup => plan.with_backup(&mut rng),
            Workload::Rules => Self { has_rules: true, ..plan.with_few_clients() },
            Workload::Order => Self { has_order: true, ..plan.with_few_clients() },
            Workload::Everything => plan.with_everything(&mut rng),
            Workload::Aggregates => plan.with_aggregates(&mut rng),
            Workload::Kafka => plan.with_kafka(&mut rng),
            Workload::Events => plan.with_events(&mut rng),
            Workload::Access => Self { guests: 3, readers: 1, consumers: 0, ..plan },
        };
        match racks {
            Some(mut rng) => plan.with_racks(options, &mut rng).with_versions(options),
            None => plan.with_versions(options),
        }
    }

    /// Leaves the time to the clients of a workload that has its own.
    fn with_few_clients(mut self) -> Self {
        self.producers.truncate(1);
        Self { readers: 0, consumers: 0, committers: 1, ..self }
    }

    /// Adds latency targets, and processor time so that there is work worth holding back.
    pub fn with_targets(mut self) -> Self {
        self.nodes.iter_mut().for_each(|node| node.poll_us = 50);
        Self { sets_targets: true, ..self }
    }

    /// Whether the plan has retry storms.
    pub fn has_storms(&self) -> bool {
        self.faults.iter().any(|planned| matches!(planned.fault, Fault::RetryStorm(_)))
    }

    /// Whether replicas may move.
    pub fn changes_members(&self) -> bool {
        self.balancer.is_some() || self.has_membership_faults()
    }

    pub fn has_membership_faults(&self) -> bool {
        self.faults.iter().any(|planned| matches!(planned.fault, Fault::Membership(_)))
    }

    /// Adds a second release for a quarter of the seeds, and whenever the options require it.
    fn with_versions(mut self, options: &PlanOptions) -> Self {
        // Use a separate generator, so that the rest of the plan is the same either way.
        let mut rng = fastrand::Rng::with_seed(options.seed ^ 0x7665_7273_696f_6e73);
        let is_upgrade = |planned: &FaultPlan| matches!(planned.fault, Fault::Upgrade(_));
        let named =
            matches!(&options.faults, FaultChoice::Only(kinds) if kinds.contains(&"upgrade"));
        // Mixed versions stop the balancer, which must have spread a rack that stays down.
        let loses_rack = self.balancer.is_some() && !self.stay_dead.is_empty();
        if loses_rack || rng.u8(0..4) > 0 && !options.mixed_versions && !named {
            self.faults.retain(|planned| !is_upgrade(planned));
            return self;
        }
        let labels = self.nodes.iter().chain(&self.spares).map(|node| node.label);
        self.versions = Some(Versions::draw(labels, &mut rng));
        let needs_this =
            !self.kafka.is_empty() || self.everything.is_some() || self.balancer.is_some();
        if let Some(versions) = self.versions.as_mut().filter(|_| needs_this) {
            // The previous release rejects Kafka clients, and lacks most other features.
            versions.pair = Pair::ThisAndNext;
        }
        let nodes = u64::try_from(self.nodes.len()).expect("a few");
        let mut draw = Draw { rng: &mut rng, nodes, partitions: self.topic.partitions };
        self.faults.extend(upgrade_scenario(self.until_ms, &mut draw));
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// Switches to consumer groups. Removes the retention faults, because deleted records can't be
    /// delivered.
    fn with_groups(mut self, rng: &mut fastrand::Rng) -> Self {
        self.groups = (0..rng.usize(1..=2)).map(|_| rng.u32(2..=4)).collect();
        self.producers.truncate(2);
        (self.readers, self.consumers, self.committers) = (1, 0, 1);
        self.churns_topics = false;
        self.faults.retain(|planned| planned.fault.name() != "retention");
        self
    }

    /// Adds clients that expect versions. In a third of the runs their topic gets its index later.
    fn with_aggregates(self, rng: &mut fastrand::Rng) -> Self {
        let aggregates = rng.u32(3..=6);
        let appends_before_key_index = if rng.u8(0..3) == 0 { rng.u32(1..=60) } else { 0 };
        Self { aggregates, appends_before_key_index, ..self }
    }

    /// Switches to event clients, and keeps only a few others. Two of those expect versions.
    fn with_events(mut self, rng: &mut fastrand::Rng) -> Self {
        self.producers.truncate(1);
        (self.readers, self.consumers, self.committers) = (1, 0, 1);
        let checkpoint_bytes = draw::log_uniform(rng, 500, 30_000);
        let retention_bytes = rng.bool().then(|| draw::log_uniform(rng, 2_000, 200_000));
        Self {
            events: Some(EventsPlan { checkpoint_bytes, retention_bytes }),
            aggregates: 2,
            ..self
        }
    }

    /// Switches to Kafka clients, and keeps a few native ones. A plan has either Kafka groups or
    /// retention faults.
    fn with_kafka(mut self, rng: &mut fastrand::Rng) -> Self {
        self.producers.truncate(1);
        let kafka = (0..rng.usize(2..=3)).map(|_| ProducerPlan::draw(rng));
        let kafka = kafka.map(|plan| ProducerPlan { style: ProducerStyle::Kafka, ..plan });
        self.producers.extend(kafka.collect::<Vec<_>>());
        (self.readers, self.consumers, self.committers) = (1, rng.u32(0..=1), 1);
        self.churns_topics = false;
        self.kafka = KafkaPlan { readers: 1, consumers: rng.u32(1..=2), groups: Vec::new() };
        if rng.u8(0..3) > 0 {
            self.kafka.groups = (0..rng.usize(1..=2)).map(|_| rng.u32(2..=4)).collect();
            self.faults.retain(|planned| planned.fault.name() != "retention");
        }
        self
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// Draws the nodes that stay down: at most a minority of the cluster.
fn draw_dead(count: u64, rng: &mut fastrand::Rng) -> BTreeSet<u64> {
    // The metadata group has at most five voters, on any nodes.
    let most = (count.saturating_sub(1) / 2).min(2);
    let mut labels: Vec<u64> = (1..=count).collect();
    rng.shuffle(&mut labels);
    let dead = usize::try_from(rng.u64(0..=most)).unwrap_or(0);
    labels.into_iter().take(dead).collect()
}

impl NodePlan {
    fn draw(label: u64, rng: &mut fastrand::Rng) -> Self {
        let slow = rng.u8(0..10) == 0;
        let sync_ms = if slow { rng.u64(20..=60) } else { rng.u64(1..=8) };
        let clock_offset_ms = rng.i64(-500..=500);
        let clock_drift_ppm = rng.i64(-200..=200);
        Self { label, rack: String::new(), sync_ms, poll_us: 0, clock_offset_ms, clock_drift_ppm }
    }
}

impl TopicPlan {
    fn draw(nodes: u64, rng: &mut fastrand::Rng) -> Self {
        let most = u64::from(rng.bool()) * 28 + 4;
        let partitions = draw::log_uniform(rng, 1, most);
        let replication_factor = if nodes >= 5 && rng.u8(0..3) == 0 { 5 } else { 3 };
        let checkpoint_bytes = draw::log_uniform(rng, 2_000, 400_000);
        let partitions = u32::try_from(partitions).unwrap_or(1);
        Self { partitions, replication_factor, checkpoint_bytes }
    }
}

impl ProducerPlan {
    fn draw(rng: &mut fastrand::Rng) -> Self {
        use ProducerStyle::{Conditional, OneShot, Pipelined, Plain, Zombie};
        let styles = [OneShot, OneShot, Plain, Conditional, Zombie, Pipelined, Pipelined];
        let style = styles[rng.usize(..styles.len())];
        let pause_ms = draw::log_uniform(rng, 2, 200);
        // Limit the rate to several hundred records per second; more only lengthens the history.
        let records = draw::log_uniform(rng, 1, 60).min(1 + pause_ms);
        Self { style, pause_ms, records }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::KINDS;

    fn plan(seed: u64) -> Plan {
        let until = Duration::from_secs(60);
        Plan::draw(&PlanOptions {
            seed,
            until,
            nodes: None,
            faults: FaultChoice::Swarm,
            workload: Workload::Mixed,
            mixed_versions: false,
            racks: false,
            without_segments: false,
        })
    }

    #[test]
    fn a_seed_gives_one_plan_and_another_seed_another() {
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));
    }

    #[test]
    fn a_hundred_seeds_meet_every_kind_of_fault_and_no_seed_meets_all() {
        let plans: Vec<Plan> = (0..100).map(plan).collect();
        for kind in KINDS.iter().filter(|kind| !kind.on_request) {
            let has =
                |plan: &&Plan| plan.faults.iter().any(|planned| planned.fault.name() == kind.name);
            let with = plans.iter().filter(has).count();
            assert!((20..=80).contains(&with), "{}: in {with} of 100 seeds", kind.name);
        }
    }

    #[test]
    fn a_plan_is_the_same_after_it_was_written_and_read() {
        let text = serde_json::to_string(&plan(7)).expect("plain data");
        assert_eq!(serde_json::from_str::<Plan>(&text).expect("as written"), plan(7));
    }

    #[test]
    fn members_of_groups_meet_the_same_faults_but_retention() {
        let until = Duration::from_secs(60);
        for seed in 0..50 {
            let workload = Workload::Groups;
            let faults = FaultChoice::Swarm;
            let groups = Plan::draw(&PlanOptions {
                seed,
                until,
                nodes: None,
                faults,
                workload,
                mixed_versions: false,
                racks: false,
                without_segments: false,
            });
            assert!(groups.groups.iter().all(|members| *members >= 2) && !groups.groups.is_empty());
            let mut mixed = plan(seed).faults;
            mixed.retain(|planned| planned.fault.name() != "retention");
            assert_eq!(groups.faults, mixed);
        }
    }

    #[test]
    fn a_quarter_of_the_seeds_has_two_releases_and_every_one_that_shall() {
        let mixed = (0..100).map(plan).filter(|plan| plan.versions.is_some()).count();
        assert!((20..=30).contains(&mixed), "{mixed} of 100");
        for (faults, mixed_versions) in [("upgrade", false), ("none", true)] {
            let plan = Plan::draw(&PlanOptions {
                seed: 7,
                until: Duration::from_secs(60),
                nodes: None,
                faults: FaultChoice::parse(faults).expect("both exist"),
                workload: Workload::Mixed,
                mixed_versions,
                racks: false,
                without_segments: false,
            });
            assert!(plan.versions.is_some() && !plan.faults.is_empty(), "{faults}");
        }
    }

    #[test]
    fn a_majority_never_stays_dead() {
        for plan in (0..200).map(plan) {
            assert!(2 * plan.stay_dead.len() < plan.nodes.len(), "seed {}", plan.seed);
        }
    }
}
