//! `bench read`: scans from the start, tails new appends, or polls the end of the log.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_client::{
    Client, Consumer, ConsumerConfig, FetchOptions, Position, ProducerConfig, ReadLevel, StartAt,
};
use quipu_command::args::{GlobalArgs, LevelArg};
use quipu_command::failure::usage;
use quipu_command::output::live::progress;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::append::payload_name;
use super::load::{Amount, Load, fill};
use super::meter::{Meter, Window};
use super::payload::{Payload, STAMP_BYTES, stamped_due_time};
use super::report::{Report, Run};
use super::target::Target;
use super::topic::BenchTopic;
use super::{figure, measure_cost};
use crate::args::{PayloadArg, ReadBenchArgs, ReadMode};

/// Readers must see every acknowledged record within this time after the last append.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

type SharedMeter = Arc<Mutex<Meter>>;

pub(super) async fn run(global: &GlobalArgs, args: &ReadBenchArgs) -> anyhow::Result<()> {
    let payload = Payload::new(&args.values)?;
    if args.mode == ReadMode::Tail
        && (args.values.payload == PayloadArg::Flights || payload.record_bytes() < STAMP_BYTES)
    {
        return usage(
            "a tail puts a time into each value: it needs random ones of 8 bytes or more",
        );
    }
    let mut runs = Vec::new();
    for number in 1..=args.target.repeat {
        let bar = progress(None);
        bar.set_message(format!("run {number} of {}", args.target.repeat));
        let target = Target::open(global, &args.target).await?;
        let read_run = ReadRun {
            topic: BenchTopic::open(&target.client().await?, &args.topic).await?,
            client: target.client().await?,
            target: &target,
            args,
            payload: &payload,
        };
        runs.push(match args.mode {
            ReadMode::Scan => read_run.scan().await?,
            ReadMode::Tail => read_run.tail().await?,
            ReadMode::Ends => read_run.ends().await?,
        });
        read_run.topic.end(&read_run.client, &target).await?;
        bar.finish_and_clear();
    }
    let settings = json!({
        "topic": args.topic.topic,
        "partitions": args.topic.partitions,
        "replicas": args.topic.replicas,
        "payload": payload_name(&args.values),
        "record_bytes": payload.record_bytes(),
        "mode": match args.mode {
            ReadMode::Scan => "scan",
            ReadMode::Tail => "tail",
            ReadMode::Ends => "ends",
        },
        "level": match args.level {
            LevelArg::Linearizable => "linearizable".to_owned(),
            LevelArg::Committed => "committed".to_owned(),
            LevelArg::Bounded(ms) => format!("bounded:{ms}"),
        },
        "readers": args.readers,
        "in_flight": args.in_flight,
        "records": args.records,
        "rate": args.rate,
        "fetch_bytes": args.fetch_bytes,
        "warmup_s": args.time.warmup,
        "seconds": args.time.seconds,
    });
    Report { bench: "read", settings, runs }.finish(global, args.target.svg.as_deref())
}

/// One run of the read benchmark.
struct ReadRun<'a> {
    topic: BenchTopic,
    client: Client,
    target: &'a Target,
    args: &'a ReadBenchArgs,
    payload: &'a Payload,
}

impl ReadRun<'_> {
    fn level(&self) -> ReadLevel {
        match self.args.level {
            LevelArg::Linearizable => ReadLevel::Linearizable,
            LevelArg::Committed => ReadLevel::Committed,
            LevelArg::Bounded(ms) => ReadLevel::Bounded(Duration::from_millis(ms.into())),
        }
    }

    fn window(&self) -> Window {
        let time = self.args.time;
        Window::after(Duration::from_secs(time.warmup), Duration::from_secs(time.seconds))
    }

    async fn consumer(&self, start: StartAt) -> anyhow::Result<Consumer> {
        let client = self.target.client().await?;
        let partitions = client.partition_count(&self.topic.name).await?;
        let config = ConsumerConfig {
            level: self.level(),
            fetch_bytes: self.args.fetch_bytes,
            ..ConsumerConfig::default()
        };
        let mut consumer = client.consumer(config)?;
        let join_readers =
            (0..partitions).map(|partition| (self.topic.name.clone(), partition, start));
        consumer.assign(join_readers.collect()).await?;
        Ok(consumer)
    }

    async fn fill(&self, records: u64) -> anyhow::Result<()> {
        let partitions = self.client.partition_count(&self.topic.name).await?;
        fill(&self.client, &self.topic.name, partitions, self.payload, records).await
    }

    /// How many records the topic holds.
    async fn count(&self) -> anyhow::Result<u64> {
        let mut count = 0;
        for partition in 0..self.client.partition_count(&self.topic.name).await? {
            let ends =
                self.client.list_offsets(&self.topic.name, partition, Position::Latest).await?;
            count += ends.high_watermark - ends.log_start_offset;
        }
        Ok(count)
    }

    async fn scan(&self) -> anyhow::Result<Run> {
        if self.topic.is_new {
            self.fill(self.args.records).await?;
        }
        let count = self.count().await?;
        if count == 0 {
            bail!("the topic {} is empty", self.topic.name);
        }
        let window = self.window();
        let meter = Arc::new(Mutex::new(Meter::new(window)));
        let mut readers = JoinSet::new();
        for _ in 0..self.args.readers {
            let consumer = self.consumer(StartAt::Earliest).await?;
            readers.spawn(scan_repeatedly(consumer, count, Arc::clone(&meter)));
        }
        let (cost, ()) =
            tokio::try_join!(measure_cost(self.target, window), join_readers(readers))?;
        let mut run = Run::default();
        let per_s = {
            let mut meter = meter.lock();
            run.set_reads(&mut meter);
            meter.records as f64 / window.length().as_secs_f64()
        };
        run.set_cost(&cost, per_s);
        Ok(run)
    }

    async fn tail(&self) -> anyhow::Result<Run> {
        let mut consumers = Vec::new();
        for _ in 0..self.args.readers {
            consumers.push(self.consumer(StartAt::Latest).await?);
        }
        let window = self.window();
        let origin = Instant::now();
        let appended = Arc::new(Mutex::new(Meter::new(window)));
        let read = Arc::new(Mutex::new(Meter::new(window)));
        let (total, total_known) = watch::channel(None);
        let mut readers = JoinSet::new();
        for consumer in consumers {
            readers.spawn(follow(consumer, origin, total_known.clone(), Arc::clone(&read)));
        }
        let load = Load {
            topic: self.topic.name.clone(),
            partitions: self.client.partition_count(&self.topic.name).await?,
            is_round_robin: false,
            payload: self.payload.clone(),
            config: ProducerConfig::default(),
            amount: Amount::Rate(self.args.rate),
            stamped_since: Some(origin),
            producers: 1,
        };
        let loading = async {
            load.run(std::slice::from_ref(&self.client), &appended).await?;
            total.send_replace(Some(appended.lock().acked));
            anyhow::Ok(())
        };
        let ((), cost, ()) =
            tokio::try_join!(loading, measure_cost(self.target, window), join_readers(readers))?;
        let mut run = Run::default();
        let mut read = read.lock();
        let appended = appended.lock();
        for error in &appended.failures {
            run.failed(error.to_string(), error.outcome());
        }
        read.unsent += appended.unsent;
        run.set_meter(&mut read);
        run.set_cost(&cost, read.records as f64 / window.length().as_secs_f64());
        Ok(run)
    }

    async fn ends(&self) -> anyhow::Result<Run> {
        let partitions = self.client.partition_count(&self.topic.name).await?;
        if self.topic.is_new {
            self.fill(u64::from(partitions)).await?;
        }
        let window = self.window();
        let meter = Arc::new(Mutex::new(Meter::new(window)));
        let mut readers = JoinSet::new();
        for (reader, partition) in (0..self.args.readers).zip((0..partitions).cycle()) {
            let client = self.target.client().await?;
            let topic = self.topic.name.clone();
            let found = client.list_offsets(&topic, partition, Position::Latest).await?;
            let poller = EndPoller { client, topic, partition, level: self.level() };
            let (meter, in_flight) = (Arc::clone(&meter), self.args.in_flight);
            readers.spawn(async move {
                let polls =
                    (0..in_flight).map(|_| poller.poll_repeatedly(found.high_watermark, &meter));
                let polled = FuturesUnordered::from_iter(polls).try_collect().await;
                polled.with_context(|| format!("reader {reader}"))
            });
        }
        let (cost, ()) =
            tokio::try_join!(measure_cost(self.target, window), join_readers(readers))?;
        let mut run = Run::default();
        let mut meter = meter.lock();
        let per_s = meter.records as f64 / window.length().as_secs_f64();
        run.set(figure::READS_PER_S, per_s);
        run.set_latencies(&meter.latencies);
        run.points = meter.points();
        run.set_cost(&cost, per_s);
        Ok(run)
    }
}

pub(super) async fn join_readers(mut running: JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(ended) = running.join_next().await {
        ended.context("a reader panicked")??;
    }
    Ok(())
}

fn value_bytes(value: Option<&Bytes>) -> u32 {
    value.map_or(0, |value| u32::try_from(value.len()).unwrap_or(u32::MAX))
}

/// Rescans the topic from the start until the window ends.
pub(super) async fn scan_repeatedly(
    mut consumer: Consumer,
    count: u64,
    meter: SharedMeter,
) -> anyhow::Result<()> {
    let end = meter.lock().window().end;
    let assigned: Vec<_> = consumer
        .assignment()
        .iter()
        .map(|assigned| (assigned.topic.clone(), assigned.partition, StartAt::Earliest))
        .collect();
    while Instant::now() < end {
        let mut seen = 0;
        while seen < count && Instant::now() < end {
            let Ok(next) = timeout_at(end, consumer.next_batch()).await else { return Ok(()) };
            let records = next.context("nothing is assigned")??;
            let bytes = records.iter().map(|record| value_bytes(record.value.as_ref()));
            let bytes = bytes.map(u64::from).sum();
            seen += u64::try_from(records.len())?;
            meter.lock().read(Instant::now(), u64::try_from(records.len())?, bytes);
        }
        consumer.assign(assigned.clone()).await?;
    }
    Ok(())
}

/// Tails the topic until it has seen `total` records, a number known once the producer is done.
async fn follow(
    mut consumer: Consumer,
    origin: Instant,
    mut total: watch::Receiver<Option<u64>>,
    meter: SharedMeter,
) -> anyhow::Result<()> {
    let mut seen = 0;
    let mut give_up = None;
    loop {
        let known = *total.borrow_and_update();
        if known.is_some_and(|total| seen >= total) {
            return Ok(());
        }
        let far_future = Instant::now() + Duration::from_secs(86_400);
        let give_up_at = match known {
            Some(_) => *give_up.get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT),
            None => far_future,
        };
        tokio::select! {
            next = timeout_at(give_up_at, consumer.next_batch()) => {
                let Ok(next) = next else { bail!("a reader has not seen every record appended") };
                let records = next.context("nothing is assigned")??;
                let at = Instant::now();
                let mut meter = meter.lock();
                for record in records {
                    let value = record.value.unwrap_or_default();
                    if let Some(due) = stamped_due_time(&value, origin) {
                        seen += 1;
                        meter.acked(due, at, value_bytes(Some(&value)));
                    }
                }
            }
            // The sender outlives the readers, so this never fails.
            _ = total.changed(), if known.is_none() => {}
        }
    }
}

/// A reader that polls the end of one partition.
struct EndPoller {
    client: Client,
    topic: String,
    partition: u32,
    level: ReadLevel,
}

impl EndPoller {
    /// Fetches at the end of the partition, one fetch after the other, until the window ends.
    async fn poll_repeatedly(&self, from: u64, meter: &Mutex<Meter>) -> anyhow::Result<()> {
        let end = meter.lock().window().end;
        let mut next = from;
        loop {
            let sent_at = Instant::now();
            if sent_at >= end {
                return Ok(());
            }
            let options = FetchOptions { level: self.level, ..FetchOptions::default() };
            let fetched = self.client.fetch(&self.topic, self.partition, next, options).await?;
            next = fetched.next_offset;
            meter.lock().acked(sent_at, Instant::now(), 0);
        }
    }
}
