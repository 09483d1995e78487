//! A simulated host that runs the real node code on a disk that outlives the process.

mod empty_directory;

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use node::Node;
use node::config::{NodeConfig, Security, SecurityConfig, TableLogs};
use node::env::Env;
use node::http::Readiness;
use node::metrics::Metrics;
use node::probe::LiveReplica;
use node::storage::Space;
use node::storage::memory::MemoryEngine;
use node::version::Release;
use node_core::metadata::MetadataState;
use tokio::sync::{Notify, watch};
use turmoil::Sim;
use xxhash_rust::xxh3::Xxh3;

use self::empty_directory::EmptyStart;
use super::clock::SimulatedClock;
use super::disk::HostDisk;
use super::links::BarrierId;
use super::net::SimulatedNetwork;
use crate::checkers::levels_are_kept::is_too_old_error;
use crate::checkers::raft_safety::NodeProbe;
use crate::history::Recorder;
use crate::nemesis::Cut;
use crate::plan::NodePlan;
use crate::trace::Trace;

/// The gRPC port of every node.
const PORT: u16 = 9400;
const KAFKA_PORT: u16 = 9092;

/// A host that runs a node.
pub struct NodeHost {
    label: u64,
    name: String,
    disk: HostDisk,
    /// The directory on which a node runs while `disk` is not mounted. The host counts as down.
    empty: Option<HostDisk>,
    /// If set, the next start runs on an empty directory.
    empty_start: Rc<Cell<Option<EmptyStart>>>,
    /// The configuration for the next start.
    config: Rc<RefCell<NodeConfig>>,
    clock: SimulatedClock,
    /// The metrics of each run of the node, oldest first.
    metrics: Rc<RefCell<Vec<Metrics>>>,
    /// The node, while it runs.
    running: Rc<RefCell<Weak<Node>>>,
    up: bool,
    lost: bool,
    /// The node is not a member: it is a spare that never started, or it was removed.
    away: bool,
    exits: ExitFlags,
    /// The node is down because it exited after a disk failure.
    exited_on_disk_error: bool,
    /// The node is down after a graceful shutdown.
    is_shut_down: bool,
    disk_exits: u64,
    /// How often the node joined the running cluster; `removal_count` counts its removals.
    join_count: u64,
    removal_count: u64,
    /// The node was started to join, and is not a member yet.
    joins: bool,
    /// After a silent power cut, the barrier that keeps connection resets from reaching peers.
    pub(super) silence: Option<BarrierId>,
}

impl NodeHost {
    /// Adds a host to the simulation; its node starts with the next step.
    pub(super) fn start(
        sim: &mut Sim<'static>,
        plan: &NodePlan,
        disk: HostDisk,
        (release, table_logs): (Release, TableLogs),
        mode: Security,
        trace: &Trace,
        recorder: &Recorder,
    ) -> Self {
        let name = format!("node-{}", plan.label);
        let clock = SimulatedClock::new(plan.clock_offset_ms, plan.clock_drift_ppm)
            .with_poll(Duration::from_micros(plan.poll_us.into()));
        let env = Env {
            network: Arc::new(SimulatedNetwork::new(trace.clone())),
            clock: Arc::new(clock.clone()),
            disk: disk.for_node(Duration::from_millis(plan.sync_ms)),
        };
        let issuers = Vec::from_iter((mode != Security::Off).then(super::issuer::config));
        let security = SecurityConfig { mode, issuers, is_simulated: true, ..Default::default() };
        let config = NodeConfig {
            release,
            table_logs,
            security,
            rack: plan.rack.parse().ok(),
            ..config(plan.label, &name)
        };
        let config = Rc::new(RefCell::new(config));
        let starts_with = config.clone();
        let metrics: Rc<RefCell<Vec<Metrics>>> = Rc::default();
        let label = plan.label;
        let kept = metrics.clone();
        let recorder = recorder.clone();
        let running: Rc<RefCell<Weak<Node>>> = Rc::default();
        let exits = ExitFlags::default();
        let node_slot = running.clone();
        let task_exits = exits.clone();
        let empty_start: Rc<Cell<Option<EmptyStart>>> = Rc::default();
        let instead = empty_start.clone();
        sim.host(name.as_str(), move || {
            if let Some(empty) = instead.take() {
                return empty.run(env.clone()).boxed_local();
            }
            let counted = Metrics::new();
            kept.borrow_mut().push(counted.clone());
            let node = run(
                starts_with.borrow().clone(),
                env.clone(),
                counted,
                node_slot.clone(),
                task_exits.clone(),
            );
            let recorder = recorder.clone();
            // Record inside the task, because simulated time is not available outside.
            async move {
                recorder.started(label);
                node.await
            }
            .boxed_local()
        });
        Self {
            label,
            name,
            disk,
            empty: None,
            empty_start,
            config,
            clock,
            metrics,
            running,
            up: true,
            lost: false,
            away: false,
            exits,
            exited_on_disk_error: false,
            is_shut_down: false,
            disk_exits: 0,
            join_count: 0,
            removal_count: 0,
            joins: false,
            silence: None,
        }
    }

    /// The node id.
    pub fn label(&self) -> u64 {
        self.label
    }

    /// The host name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The node's gRPC "host:port".
    pub fn address(&self) -> String {
        format!("{}:{PORT}", self.name)
    }

    /// The node's Kafka "host:port".
    pub fn kafka_address(&self) -> String {
        format!("{}:{KAFKA_PORT}", self.name)
    }

    /// Whether the node is running.
    pub fn is_up(&self) -> bool {
        self.up
    }

    /// Whether the host has lost its disk in this run.
    pub fn was_lost(&self) -> bool {
        self.lost
    }

    /// Whether the node is not a member: it is a spare that never started, or it was removed.
    pub fn is_away(&self) -> bool {
        self.away
    }

    /// Whether a disk failure is being injected.
    pub fn disk_fails(&self) -> bool {
        self.exits.disk_fails.get()
    }

    pub(super) fn set_disk_fails(&self, fails: bool) {
        self.exits.disk_fails.set(fails);
    }

    /// Whether the node exited after a disk failure and has not restarted.
    pub fn exited_on_disk_error(&self) -> bool {
        self.exited_on_disk_error
    }

    /// How often the node exited after a disk failure.
    pub fn disk_exits(&self) -> u64 {
        self.disk_exits
    }

    /// Stops the host if its node has exited after a disk failure.
    pub(super) fn reap_after_disk_error(&mut self, sim: &mut Sim<'static>) {
        if self.exits.disk_exits.take() && self.up {
            self.kill(sim);
            self.exited_on_disk_error = true;
            self.disk_exits += 1;
        }
    }

    /// Starts a graceful shutdown, as SIGTERM does: the node transfers its leaderships first.
    pub(super) fn request_shutdown(&self) {
        self.exits.shutdown.notify_one();
    }

    /// Stops the host if its node has completed a graceful shutdown.
    pub(super) fn reap_after_shutdown(&mut self, sim: &mut Sim<'static>) {
        if self.exits.stopped.take() && self.up {
            self.kill(sim);
            self.is_shut_down = true;
        }
    }

    /// Whether the node shut down gracefully and has not restarted.
    pub fn is_shut_down(&self) -> bool {
        self.is_shut_down
    }

    /// Takes the node's error, if it exited because its release is too old.
    pub(super) fn take_too_old_error(&self) -> Option<String> {
        self.exits.refused.take().filter(|_| self.up)
    }

    /// Sets the release for the node's next start.
    pub(super) fn set_release(&self, release: Release) {
        self.config.borrow_mut().release = release;
    }

    /// How often the node joined the running cluster.
    pub fn join_count(&self) -> u64 {
        self.join_count
    }

    /// How often the node was removed from the cluster and exited.
    pub fn removal_count(&self) -> u64 {
        self.removal_count
    }

    /// The model of the disk, which checkers inspect and faults are injected into.
    pub fn disk(&self) -> &MemoryEngine {
        self.disk.model()
    }

    /// The disk, including the real store.
    pub(crate) fn store(&self) -> &HostDisk {
        &self.disk
    }

    pub fn clock(&self) -> &SimulatedClock {
        &self.clock
    }

    /// The in-memory Raft state of each open replica.
    pub fn live(&self) -> Vec<LiveReplica> {
        let node = self.running.borrow().upgrade();
        node.map(|node| node.probe()).unwrap_or_default()
    }

    /// The metadata that the node has applied.
    pub(super) fn metadata(&self) -> Option<Arc<MetadataState>> {
        self.running.borrow().upgrade()?.metadata()
    }

    /// How many times the node has started.
    pub fn run(&self) -> u64 {
        u64::try_from(self.metrics.borrow().len()).expect("a usize fits")
    }

    /// The node's current state, for the Raft safety checks.
    pub(super) fn observe(&self) -> NodeProbe<'_> {
        let live = self.live();
        NodeProbe { node: self.label, run: self.run(), live, disk: self.disk() }
    }

    /// The node's proposals that are not committed yet.
    pub fn proposals_in_flight(&self) -> u64 {
        let metrics = self.metrics.borrow();
        metrics.last().map_or(0, |metrics| metrics.raft.proposals_in_flight.get())
    }

    /// Sums a metric over all runs of the node.
    pub fn counted(&self, count: impl Fn(&Metrics) -> u64) -> u64 {
        self.metrics.borrow().iter().map(count).sum()
    }

    /// Stops the node abruptly and discards unsynced writes. Returns the number of lost writes.
    pub(super) fn cut_power(&mut self, sim: &mut Sim<'static>, cut: Cut) -> usize {
        self.stop(sim);
        self.disk.cut_power(cut.keep_percent)
    }

    pub fn is_in_rack(&self, rack: &str) -> bool {
        self.config.borrow().rack.as_ref().is_some_and(|own| own.as_str() == rack)
    }

    /// Stops the node abruptly. Its writes survive in the page cache.
    pub(super) fn kill(&mut self, sim: &mut Sim<'static>) {
        self.stop(sim);
        self.disk.restart_process();
    }

    /// Stops the node abruptly and wipes its disk. On restart it joins through nodes `1..=nodes`.
    pub(super) fn lose_disk(&mut self, sim: &mut Sim<'static>, nodes: u64) {
        self.stop(sim);
        self.disk.wipe();
        self.lost = true;
        self.config.borrow_mut().replace_after = Duration::ZERO;
        self.joins_at(nodes);
    }

    /// Keeps a spare node stopped until it joins.
    pub(super) fn keep_as_spare(&mut self, sim: &mut Sim<'static>) {
        self.stop(sim);
        self.away = true;
    }

    /// Stops the host if its node was removed from the cluster, and returns whether it was.
    pub(super) fn reap_after_removal(&mut self, sim: &mut Sim<'static>) -> bool {
        let removed = self.exits.removed.take() && self.up;
        if removed {
            self.kill(sim);
            self.away = true;
            self.removal_count += 1;
        }
        removed
    }

    /// Starts a spare or removed node with an empty disk. It joins through nodes `1..=nodes`.
    pub(super) fn join_cluster(&mut self, sim: &mut Sim<'static>, nodes: u64) {
        assert!(self.away, "only a node that is away can come");
        self.disk.wipe();
        self.joins_at(nodes);
        (self.away, self.joins) = (false, true);
        self.restart(sim);
    }

    /// Counts the join once the node has a replica.
    pub(super) fn note_joined(&mut self) {
        if self.joins && !self.live().is_empty() {
            self.joins = false;
            self.join_count += 1;
        }
    }

    fn joins_at(&self, nodes: u64) {
        let others = (1..=nodes).filter(|label| *label != self.label);
        self.config.borrow_mut().join = others.map(address).collect();
    }

    fn stop(&mut self, sim: &mut Sim<'static>) {
        assert!(self.up, "a node that is down can't be stopped");
        sim.crash(self.name.as_str());
        self.up = false;
    }

    /// Restarts the node with what its disk has kept.
    pub(super) fn restart(&mut self, sim: &mut Sim<'static>) {
        assert!(!self.up, "only a node that is down can be started");
        // Discard a shutdown request that was meant for the previous run.
        let _stale_request = self.exits.shutdown.notified().now_or_never();
        sim.bounce(self.name.as_str());
        (self.up, self.exited_on_disk_error, self.is_shut_down) = (true, false, false);
    }

    /// A hash of all keys and values on the disk.
    pub fn disk_hash(&self) -> u128 {
        let mut hash = Xxh3::new();
        self.disk().for_each_row(|space, key, value| {
            hash.update(&[u8::from(space == Space::Log)]);
            hash.update(key);
            hash.update(value);
        });
        hash.digest128()
    }
}

/// The most nodes that bootstrap the cluster; the others join it.
pub(super) const FOUNDERS: u64 = 5;

fn address<A: std::str::FromStr<Err: std::fmt::Debug>>(label: u64) -> A {
    format!("node-{label}:{PORT}").parse().expect("an address")
}

pub(super) fn config(label: u64, name: &str) -> NodeConfig {
    let listen = format!("0.0.0.0:{PORT}").parse().expect("an address");
    let advertise = format!("{name}:{PORT}").parse().expect("an address");
    let join = match label {
        ..=FOUNDERS => Vec::new(),
        _ => (1..=FOUNDERS).map(address).collect(),
    };
    let config = NodeConfig {
        node_id: label,
        // No folder, so a node keeps no keys of an issuer on the real disk.
        data_dir: "/dev/null".into(),
        listen,
        advertise,
        join,
        kafka_listen: Some(format!("0.0.0.0:{KAFKA_PORT}").parse().expect("an address")),
        kafka_advertise: Some(format!("{name}:{KAFKA_PORT}").parse().expect("an address")),
        // A few entries, so that reads by key keep missing and evicting.
        key_read_cache_bytes: 8 << 10,
        ..NodeConfig::default()
    };
    config.check().expect("valid like that of a quipud");
    config
}

/// Signals the node exits that do not fail the run. Clones share the flags.
#[derive(Clone, Default)]
struct ExitFlags {
    /// An exit after a disk failure is allowed.
    disk_fails: Rc<Cell<bool>>,
    /// The node exited after a disk failure.
    disk_exits: Rc<Cell<bool>>,
    /// The node was removed from the cluster.
    removed: Rc<Cell<bool>>,
    /// The error of a node whose release is too old for the cluster.
    refused: Rc<RefCell<Option<String>>>,
    /// Requests a graceful shutdown; `stopped` is set when it is complete.
    shutdown: Rc<Notify>,
    stopped: Rc<Cell<bool>>,
}

impl ExitFlags {
    /// Flags an allowed exit and waits for `World` to stop the host. Any other exit is an error.
    async fn on_exit(&self, label: u64, was_removed: bool, reason: String) -> turmoil::Result {
        if is_too_old_error(&reason) {
            self.refused.replace(Some(reason));
            return std::future::pending().await;
        }
        let end = match (was_removed, self.disk_fails.get()) {
            (true, _) => &self.removed,
            (false, true) => &self.disk_exits,
            (false, false) => return Err(format!("node {label}: {reason}").into()),
        };
        tracing::info!(label, reason, "the node has ended as it may; its host ends it");
        end.set(true);
        std::future::pending().await
    }
}

/// A host's main task. If it returns, the run fails: a node may stop only through a crash, a
/// shutdown request, a disk failure, or because the cluster rejects or removes it.
async fn run(
    config: NodeConfig,
    env: Env,
    metrics: Metrics,
    node_slot: Rc<RefCell<Weak<Node>>>,
    exits: ExitFlags,
) -> turmoil::Result {
    let label = config.node_id;
    tracing::info!(label, clock_ms = env.clock.now_ms(), "the host starts its node");
    let readiness = watch::Sender::new(Readiness::NotReady("starting".into()));
    let started = Node::start(config, env, metrics, readiness).await;
    let node = match started {
        Ok(node) => Rc::new(node),
        Err(error) => return exits.on_exit(label, false, error.to_string()).await,
    };
    node_slot.replace(Rc::downgrade(&node));
    let reason = tokio::select! {
        biased;
        reason = node.failed() => reason,
        () = exits.shutdown.notified() => {
            node.stop().await;
            exits.stopped.set(true);
            return std::future::pending().await;
        }
    };
    exits.on_exit(label, node.was_removed(), reason).await
}
