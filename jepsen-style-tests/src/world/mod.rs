//! The simulated world: hosts with the real node code, clients, a network, disks and clocks.
//!
//! This module advances time, and has the operations that the nemesis uses. `hosts` runs a node on
//! its disk, `net` has the sockets, `links` the partitions, and `clock` the wall clocks.
//!
//! A process can have only one world. The node's randomness comes from one generator per thread,
//! and dependencies (the `select!` of futures-util) keep such state too.

mod clock;
mod disk;
mod hosts;
pub mod issuer;
mod links;
pub mod load;
mod net;
mod objects;
mod panics;
mod process_clock;
mod versions;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use node::config::{Security, TableLogs};
use node::env::Clock as _;
use node::version::Release;
use quipu_client::{ClientConfig, Clock};
use turmoil::Sim;

use crate::checkers::metadata_agrees::MetadataWatch;
use crate::checkers::raft_safety::RaftWatch;
use crate::history::Recorder;
use crate::log_lines::LogObserver;
use crate::nemesis::Cut;
use crate::plan::Plan;
use crate::trace::Trace;
use crate::violation::Violation;
use crate::workload::KafkaEndpoints;
pub use clock::SimulatedClock;
pub use hosts::NodeHost;
use links::Links;
pub use links::{Barrier, BarrierId, Loss, Names};
pub(crate) use net::hex;
pub use objects::SimulatedStore;

/// The most TCP segments in flight on a connection.
const TCP_SEGMENTS: usize = 65_536;
/// The interval between checks of the nodes' internal invariants.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than any run, because the run loop enforces its own limit.
const FOR_EVER: Duration = Duration::from_secs(1_000_000);

/// A simulated world.
pub struct World {
    sim: Sim<'static>,
    nodes: Vec<NodeHost>,
    clients: Names,
    links: Links,
    trace: Trace,
    seed: u64,
    latency_max: Duration,
    raft: RaftWatch,
    metadata: MetadataWatch,
    /// Set in a mixed-version run.
    mixed: Option<versions::Mixed>,
    next_check: Duration,
    running_nodes: RunningNodes,
    notes: LogObserver,
}

/// The ids of the running members, as of the last invariant check. Clones share the sets.
#[derive(Clone, Default)]
pub struct RunningNodes {
    running: Rc<RefCell<BTreeSet<u64>>>,
    too_old: Rc<RefCell<BTreeSet<u64>>>,
}

impl RunningNodes {
    pub fn labels(&self) -> BTreeSet<u64> {
        self.running.borrow().clone()
    }

    /// The running nodes that do not support the finalized feature level, and must exit.
    pub fn too_old(&self) -> BTreeSet<u64> {
        self.too_old.borrow().clone()
    }
}

/// A handle to resume a paused node.
#[derive(Debug, Clone, Copy)]
pub struct Paused {
    label: u64,
    barrier: BarrierId,
}

impl World {
    /// Builds a plan's world at time zero, and seeds all randomness on this thread.
    pub fn new(plan: &Plan, trace: Trace, recorder: &Recorder) -> Self {
        panics::remember();
        process_clock::set(Duration::ZERO);
        node::env::seed_this_thread(plan.seed);
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .epoch(clock::epoch())
            .simulation_duration(FOR_EVER)
            .tick_duration(Duration::from_millis(plan.tick_ms))
            .min_message_latency(Duration::from_millis(plan.latency_min_ms))
            .max_message_latency(Duration::from_millis(plan.latency_max_ms))
            // turmoil never frees the port of a refused connection, and a retry storm makes many.
            .ephemeral_ports(10_000..=65_535)
            .tcp_capacity(TCP_SEGMENTS)
            .enable_random_order()
            .build();
        let mut links = Links::default();
        let mut nodes = Vec::new();
        let mut mixed = plan.versions.as_ref().map(versions::Mixed::new);
        let mode = if plan.guests > 0 { Security::Offer } else { Security::Off };
        let mut identity = |label| match &mut mixed {
            Some(mixed) => (mixed.next(label), mixed.table_logs()),
            None => (Release::default(), TableLogs::default()),
        };
        let new_disk = || disk::HostDisk::new(plan.without_segments);
        for node in &plan.nodes {
            let host = NodeHost::start(
                &mut sim,
                node,
                new_disk(),
                identity(node.label),
                mode,
                &trace,
                recorder,
            );
            links.add(host.name());
            nodes.push(host);
        }
        for node in &plan.spares {
            let mut host = NodeHost::start(
                &mut sim,
                node,
                new_disk(),
                identity(node.label),
                mode,
                &trace,
                recorder,
            );
            links.add(host.name());
            host.keep_as_spare(&mut sim);
            nodes.push(host);
        }
        let latency_max = Duration::from_millis(plan.latency_max_ms);
        Self {
            sim,
            nodes,
            clients: Names::new(),
            links,
            trace,
            seed: plan.seed,
            latency_max,
            raft: RaftWatch::default(),
            metadata: MetadataWatch::default(),
            mixed,
            next_check: Duration::ZERO,
            running_nodes: RunningNodes::default(),
            notes: recorder.notes().clone(),
        }
    }

    /// Adds a host that runs `client` to its end.
    pub fn add_client(&mut self, name: &str, client: impl Future<Output = ()> + 'static) {
        self.links.add(name);
        self.clients.insert(name.to_owned());
        self.sim.client(name, async move {
            client.await;
            Ok(())
        });
    }

    /// The configuration of the `number`th client.
    pub fn client_config(&self, number: u64) -> ClientConfig {
        let clock = SimulatedClock::new(0, 0);
        let now_ms = move || i64::try_from(clock.now_ms()).unwrap_or(i64::MAX);
        ClientConfig {
            connect_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(2),
            retry_timeout: Duration::from_secs(8),
            connector: Some(net::connector(&self.trace)),
            seed: Some(self.seed.wrapping_mul(1_000).wrapping_add(number)),
            clock: Some(Clock::new(now_ms)),
            ..ClientConfig::new(self.addresses())
        }
    }

    /// The network and the addresses for Kafka clients.
    pub fn kafka_endpoints(&self) -> KafkaEndpoints {
        let network = Arc::new(net::SimulatedNetwork::new(self.trace.clone()));
        KafkaEndpoints {
            network,
            addresses: self.nodes.iter().map(NodeHost::kafka_address).collect(),
        }
    }

    /// "host:port" of the nodes that form the cluster. Others join it.
    pub fn founders(&self) -> Vec<String> {
        let inside = self.nodes.iter().filter(|host| !host.is_away());
        let founders = inside.filter(|host| host.label() <= hosts::FOUNDERS);
        founders.map(NodeHost::address).collect()
    }

    /// "host:port" of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(NodeHost::address).collect()
    }

    /// Advances one tick, and returns whether all clients have finished. Fails if a node exited
    /// unexpectedly, code panicked, or an internal invariant was violated.
    pub fn step(&mut self) -> Result<bool, Violation> {
        let sim = &mut self.sim;
        let stepped = catch_unwind(AssertUnwindSafe(|| sim.step()));
        self.trace.set_outside_now(self.sim.elapsed());
        process_clock::set(self.sim.elapsed());
        match stepped {
            Ok(Ok(ended)) => {
                for host in &mut self.nodes {
                    host.reap_after_removal(&mut self.sim);
                    host.reap_after_disk_error(&mut self.sim);
                    host.reap_after_shutdown(&mut self.sim);
                }
                self.follow_levels()?;
                self.observe().map(|()| ended)
            }
            Ok(Err(error)) => Err(Violation::NodeStopped { reason: error.to_string() }),
            Err(_) => Err(Violation::Panicked { what: panics::first() }),
        }
    }

    /// Checks Raft safety and metadata agreement, if the next check is due.
    fn observe(&mut self) -> Result<(), Violation> {
        if self.sim.elapsed() < self.next_check {
            return Ok(());
        }
        self.next_check = self.sim.elapsed() + CHECK_INTERVAL;
        self.update_running_nodes();
        self.count_batches();
        for host in &self.nodes {
            if let Some(metadata) = host.metadata() {
                self.metadata.observe(host.label(), &metadata)?;
            }
        }
        let mut probes: Vec<_> = self.nodes.iter().map(NodeHost::observe).collect();
        probes.extend(self.nodes.iter().filter_map(NodeHost::probe_empty_directory));
        self.raft.observe(&probes).map_err(Violation::Raft)
    }

    fn update_running_nodes(&mut self) {
        for host in &mut self.nodes {
            host.note_joined();
        }
        let running = self.nodes.iter().filter(|host| host.is_up() && !host.is_away());
        let running: BTreeSet<u64> = running.map(NodeHost::label).collect();
        let too_old =
            |label: &&u64| self.mixed.as_ref().is_some_and(|mixed| mixed.is_too_old(**label));
        self.running_nodes.too_old.replace(running.iter().filter(too_old).copied().collect());
        self.running_nodes.running.replace(running);
    }

    /// Disables the periodic invariant checks for the rest of the run.
    pub fn disable_checks(&mut self) {
        self.next_check = Duration::MAX;
    }

    /// Simulated time since the beginning.
    pub fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Milliseconds since 1970, by the true clock.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.sim.since_epoch().as_millis()).unwrap_or(u64::MAX)
    }

    /// The hosts, in order of node id.
    pub fn nodes(&self) -> &[NodeHost] {
        &self.nodes
    }

    /// Names of these nodes in the network.
    pub fn names(&self, labels: &BTreeSet<u64>) -> Names {
        let wanted = self.nodes.iter().filter(|host| labels.contains(&host.label()));
        wanted.map(|host| host.name().to_owned()).collect()
    }

    /// Names of all nodes in the network.
    pub fn node_names(&self) -> Names {
        self.nodes.iter().map(|host| host.name().to_owned()).collect()
    }

    /// Names of all clients in the network.
    pub fn client_names(&self) -> Names {
        self.clients.clone()
    }

    /// Cuts the power of a running node. Returns the number of lost writes.
    pub fn cut_power(&mut self, label: u64, cut: Cut) -> usize {
        if cut.silent {
            let from = self.names(&[label].into());
            let to = self.node_names().union(&self.clients).cloned().collect();
            let barrier = Barrier { from, to, one_way: false, loss: Loss::Never };
            let silence = self.raise(barrier);
            self.host_mut(label).silence = Some(silence);
        }
        let index = self.index(label);
        self.nodes[index].cut_power(&mut self.sim, cut)
    }

    /// Kills the process of a running node.
    pub fn kill(&mut self, label: u64) {
        let index = self.index(label);
        self.nodes[index].kill(&mut self.sim);
    }

    /// Kills a running node and wipes its disk.
    pub fn lose_disk(&mut self, label: u64) {
        let index = self.index(label);
        let nodes = self.labels_end();
        self.nodes[index].lose_disk(&mut self.sim, nodes);
        self.raft.disk_lost(label);
    }

    /// Starts a spare or removed node with an empty disk, so that it joins.
    pub fn take_in(&mut self, label: u64) {
        let index = self.index(label);
        let nodes = self.labels_end();
        self.raft.disk_lost(label);
        self.metadata.restarted(label);
        self.assign_release(index);
        self.nodes[index].join_cluster(&mut self.sim, nodes);
    }

    /// Sets whether a node's disk is failing, in which case it may log errors and exit.
    pub fn set_disk_fails(&mut self, label: u64, fails: bool) {
        let index = self.index(label);
        self.nodes[index].set_disk_fails(fails);
        self.notes.excuse(self.nodes[index].name(), fails);
    }

    /// A handle to the set of running members, which the world keeps up to date.
    pub fn running_nodes(&self) -> RunningNodes {
        self.running_nodes.clone()
    }

    /// The highest node id.
    fn labels_end(&self) -> u64 {
        self.nodes.last().map_or(0, NodeHost::label)
    }

    /// Starts a node that is down.
    pub fn restart(&mut self, label: u64) {
        let index = self.index(label);
        if let Some(silence) = self.nodes[index].silence.take() {
            self.lower(silence);
        }
        self.metadata.restarted(label);
        self.assign_release(index);
        self.nodes[index].restart(&mut self.sim);
    }

    /// Starts a graceful shutdown, which transfers leaderships first. The caller must schedule the
    /// restart.
    pub fn request_shutdown(&self, label: u64) {
        self.host(label).request_shutdown();
    }

    /// Pauses a node; `lasts_ms` is the delay of its syncs.
    pub fn pause(&mut self, label: u64, lasts_ms: u64) -> Paused {
        let from = self.names(&[label].into());
        let to = self.node_names().union(&self.clients).cloned().collect();
        let barrier = self.raise(Barrier { from, to, one_way: false, loss: Loss::Late });
        let host = self.host_mut(label);
        host.clock().set_frozen(true);
        host.disk().set_sync_delay(Duration::from_millis(lasts_ms));
        Paused { label, barrier }
    }

    /// Resumes a paused node.
    pub fn resume(&mut self, paused: Paused) {
        let host = self.host_mut(paused.label);
        host.clock().set_frozen(false);
        host.disk().set_sync_delay(Duration::ZERO);
        self.lower(paused.barrier);
    }

    /// Activates a new network partition.
    pub fn raise(&mut self, barrier: Barrier) -> BarrierId {
        let id = self.links.reserve(barrier);
        self.links.raise(&self.sim, id);
        id
    }

    /// Registers a partition for later activation.
    pub fn reserve(&mut self, barrier: Barrier) -> BarrierId {
        self.links.reserve(barrier)
    }

    /// Activates a registered partition, unless it has been removed.
    pub fn raise_reserved(&mut self, barrier: BarrierId) {
        self.links.raise(&self.sim, barrier);
    }

    /// Heals a partition.
    pub fn lower(&mut self, barrier: BarrierId) {
        self.links.lower(&self.sim, barrier);
    }

    /// New gRPC connections to the name of node `label` reach node `to`.
    pub fn resolve(&self, label: u64, to: u64) {
        net::resolve(self.host(label).address(), self.host(to).address());
    }

    /// Sets the maximum latency between two nodes; `None` restores the plan's value.
    pub fn set_latency_max(&mut self, one: u64, other: u64, ms: Option<u64>) {
        let latency = ms.map_or(self.latency_max, Duration::from_millis);
        let [one, other] = [one, other].map(|label| self.nodes[self.index(label)].name());
        self.sim.set_link_max_message_latency(one, other, latency);
    }

    /// Sets the maximum latency between a client host and every node.
    pub fn set_client_latency(&mut self, client: &str, latency_max: Duration) {
        for node in &self.nodes {
            self.sim.set_link_max_message_latency(client, node.name(), latency_max);
        }
    }

    /// The wall clock of a node.
    pub fn clock(&self, label: u64) -> &SimulatedClock {
        self.nodes[self.index(label)].clock()
    }

    pub fn host(&self, label: u64) -> &NodeHost {
        &self.nodes[self.index(label)]
    }

    fn host_mut(&mut self, label: u64) -> &mut NodeHost {
        let index = self.index(label);
        &mut self.nodes[index]
    }

    fn index(&self, label: u64) -> usize {
        let index = self.nodes.iter().position(|host| host.label() == label);
        index.expect("plans and descriptions of the cluster name its nodes")
    }
}
