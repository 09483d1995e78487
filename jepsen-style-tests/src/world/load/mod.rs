//! Scenarios of overload (`quipu-sim load`): three nodes whose processors and disks take time.
//!
//! - `failover`: a node dies under many partitions, and comes back.
//! - `latency`: a topic with a target runs beside a bulk producer, on disks that change speed.

#![allow(clippy::print_stdout, reason = "a scenario prints what it measures")]

mod disk;
mod failover;
mod latency;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use node::Node;
use node::env::{Clock as _, Env};
use node::http::Readiness;
use node::metrics::Metrics;
use quipu_client::{
    AdminError, AppendError, AppendOptions, AppendRecord, Client, ClientConfig, Clock, NewTopic,
};
use tokio::sync::watch;
use tokio::time::sleep;

use self::disk::Speed;
use super::clock::{self, SimulatedClock};
use super::{TCP_SEGMENTS, hosts, net, process_clock};
use crate::trace::Trace;

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// What `quipu-sim load` runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// A node dies under many partitions, and comes back
    Failover,
    /// A latency target beside a bulk producer, on disks that change speed
    Latency,
}

/// What a scenario controls and sees.
#[derive(Clone, Default)]
struct Cluster {
    disks: Speed,
    is_last_node_down: Rc<Cell<bool>>,
    metrics: [Metrics; 3],
}

impl Scenario {
    /// Runs once in a process, whose clock it replaces. The error says which promise was broken.
    pub fn run(self, seed: u64) -> anyhow::Result<()> {
        process_clock::set(Duration::ZERO);
        node::env::seed_this_thread(seed);
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(clock::epoch())
            .simulation_duration(Duration::from_secs(600))
            .max_message_latency(Duration::from_millis(2))
            .tcp_capacity(TCP_SEGMENTS)
            .enable_random_order()
            .build();
        let (cluster, trace) = (Cluster::default(), Trace::new());
        let poll = if self == Self::Failover { failover::POLL } else { latency::POLL };
        let clock = SimulatedClock::new(0, 0).with_poll(poll);
        let mut addresses = Vec::new();
        for ((label, name), metrics) in (1..).zip(NODES).zip(cluster.metrics.clone()) {
            let network = Arc::new(net::SimulatedNetwork::new(trace.clone()));
            let env = Env { network, clock: Arc::new(clock.clone()), disk: cluster.disks.disk() };
            let config = hosts::config(label, name);
            addresses.push(config.advertise.to_string());
            sim.host(name, move || {
                let readiness = watch::Sender::new(Readiness::NotReady("starting".into()));
                let node = Node::start(config.clone(), env.clone(), metrics.clone(), readiness);
                async move { Err(node.await?.failed().await.to_string().into()) }
            });
        }
        let config = ClientConfig {
            connector: Some(net::connector(&trace)),
            seed: Some(seed),
            clock: Some(Clock::new(move || clock.now_ms().cast_signed())),
            ..ClientConfig::new(addresses.clone())
        };
        let is_down = cluster.is_last_node_down.clone();
        sim.client("client", async move {
            sleep(Duration::from_millis(100)).await;
            let client = Client::connect(config).await?;
            client.admin().init_cluster(&addresses).await?;
            Ok(match self {
                Self::Failover => failover::run(&cluster, &client).await,
                Self::Latency => Box::pin(latency::run(&cluster, &client)).await,
            }?)
        });
        while !sim.step().map_err(|error| anyhow!("{error}"))? {
            process_clock::set(sim.elapsed());
            match (is_down.get(), sim.is_host_running(NODES[2])) {
                (true, true) => sim.crash(NODES[2]),
                (false, false) => sim.bounce(NODES[2]),
                _ => {}
            }
        }
        Ok(())
    }
}

async fn create(
    client: &Client,
    name: &str,
    partitions: u32,
    settings: &[(&str, &str)],
) -> anyhow::Result<()> {
    let configs = settings.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    let topic = NewTopic { configs: configs.collect(), ..NewTopic::new(name, partitions) };
    for _ in 0..10 {
        match client.admin().create_topic(topic.clone()).await {
            Ok(_) | Err(AdminError::TopicExists { .. }) => return Ok(()),
            Err(_) => sleep(Duration::from_secs(1)).await,
        }
    }
    bail!("topic {name} was not created")
}

async fn append(
    client: &Client,
    topic: &str,
    partition: u32,
    bytes: usize,
) -> Result<(), AppendError> {
    let records = vec![AppendRecord::new(vec![0; bytes])];
    client.append(topic, partition, records, AppendOptions::default()).await.map(drop)
}
