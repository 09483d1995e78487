//! The bulk work of `bench mixed`, and its rate.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use parking_lot::Mutex;
use quipu_client::{ConsumerConfig, ProducerConfig, StartAt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::args::{BulkArg, MixedBenchArgs};
use crate::args::{PayloadArg, ValueArgs};
use crate::load::{Amount, Load, fill};
use crate::meter::{Meter, Window};
use crate::operate::{add_node, remove_node};
use crate::payload::Payload;
use crate::read::{join_readers, scan_repeatedly};
use crate::report::Run;
use crate::target::Target;
use crate::topic::BenchTopic;

const VALUES: ValueArgs = ValueArgs { record_bytes: 1_024, payload: PayloadArg::Random };

const REPLAYS: usize = 4;

/// Enough for a fourth node to get several replicas, and so few that copying outweighs planning.
const MOVED_PARTITIONS: u32 = 8;

/// As in `bench append`.
const BUFFER_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Bulk {
    pub(super) topic: BenchTopic,
    kind: BulkArg,
    records: u64,
    producers: u64,
}

impl Bulk {
    /// Creates and fills the topic. The producers' is full too, so that retention works in both of
    /// their runs.
    pub(super) async fn prepare(
        target: &Target,
        kind: BulkArg,
        args: &MixedBenchArgs,
    ) -> anyhow::Result<Bulk> {
        let client = target.client().await?;
        let partitions = if kind == BulkArg::NewNode { MOVED_PARTITIONS } else { 1 };
        let topic = BenchTopic::create(&client, partitions, 3).await?;
        if kind == BulkArg::Producer {
            let bytes = args.records * u64::from(VALUES.record_bytes);
            topic.set(&client, "retention.bytes", bytes.to_string()).await?;
        }
        topic.wait_for_leaders(&client).await?;
        let records = args.records;
        fill(&client, &topic.name, partitions, &Payload::new(&VALUES)?, records).await?;
        Ok(Bulk { topic, kind, records, producers: args.producers.into() })
    }

    /// Works at least until `window` ends, and returns bytes per second. Failures go to `run`.
    pub(super) async fn run(
        &self,
        target: &mut Target,
        window: Window,
        run: &mut Run,
    ) -> anyhow::Result<f64> {
        let meter = Arc::new(Mutex::new(Meter::new(window)));
        match self.kind {
            BulkArg::Producer => self.produce(target, &meter).await?,
            BulkArg::Replays => self.replay(target, &meter).await?,
            BulkArg::NewNode => return add_nodes(target, window).await,
        }
        let meter = meter.lock();
        run.add_failures(&meter);
        Ok(meter.bytes as f64 / window.length().as_secs_f64())
    }

    async fn produce(&self, target: &Target, meter: &Arc<Mutex<Meter>>) -> anyhow::Result<()> {
        let clients = try_join_all((0..self.producers).map(|_| target.client())).await?;
        let load = Load {
            topic: self.topic.name.clone(),
            partitions: 1,
            is_round_robin: false,
            payload: Payload::new(&VALUES)?,
            config: ProducerConfig { buffer_bytes: BUFFER_BYTES, ..ProducerConfig::default() },
            amount: Amount::Unthrottled,
            stamped_since: None,
            producers: self.producers,
        };
        load.run(&clients, meter).await
    }

    async fn replay(&self, target: &Target, meter: &Arc<Mutex<Meter>>) -> anyhow::Result<()> {
        let mut readers = JoinSet::new();
        for _ in 0..REPLAYS {
            let mut consumer = target.client().await?.consumer(ConsumerConfig::default())?;
            consumer.assign(vec![(self.topic.name.clone(), 0, StartAt::Earliest)]).await?;
            readers.spawn(scan_repeatedly(consumer, self.records, Arc::clone(meter)));
        }
        join_readers(readers).await
    }
}

/// Keeps replicas moving for the whole window. The rate is that of the additions.
async fn add_nodes(target: &mut Target, window: Window) -> anyhow::Result<f64> {
    sleep_until(window.start).await;
    let (mut bytes, mut took) = (0, Duration::ZERO);
    while took.is_zero() || Instant::now() < window.end {
        let begun = Instant::now();
        let (node_id, moved) = add_node(target).await?;
        took += begun.elapsed();
        bytes += moved.bytes;
        remove_node(target, node_id).await?;
    }
    Ok(bytes as f64 / took.as_secs_f64())
}
