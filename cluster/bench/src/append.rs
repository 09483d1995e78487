//! `bench append` (concurrent producers) and `bench latency` (one record in flight).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::{Client, ConsumerConfig, ProduceRecord, Producer, ProducerConfig, StartAt};
use quipu_command::args::GlobalArgs;
use quipu_command::output::live::progress;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::chunk::Completion;
use super::load::{Amount, Load, producer_config};
use super::meter::{Meter, Window};
use super::payload::Payload;
use super::read::{join_readers, scan_repeatedly};
use super::report::{Report, Run};
use super::target::Target;
use super::topic::BenchTopic;
use super::{figure, measure_cost};
use crate::args::{AppendBenchArgs, LatencyBenchArgs, PayloadArg, TimeArgs, ValueArgs};

pub(super) async fn run(global: &GlobalArgs, args: &AppendBenchArgs) -> anyhow::Result<()> {
    let payload = Payload::new(&args.values)?;
    let config = producer_config(&args.batches, &payload)?;
    let mut runs = Vec::new();
    for number in 1..=args.target.repeat {
        let bar = progress(None);
        bar.set_message(format!("run {number} of {}: starting", args.target.repeat));
        let target = Target::open(global, &args.target).await?;
        bar.set_message(format!("run {number} of {}: appending", args.target.repeat));
        runs.push(run_once(&target, args, &payload, &config).await?);
        bar.finish_and_clear();
    }
    let settings = json!({
        "topic": args.topic.topic,
        "partitions": args.topic.partitions,
        "replicas": args.topic.replicas,
        "payload": payload_name(&args.values),
        "record_bytes": payload.record_bytes(),
        "producers": args.producers,
        "clients": args.clients.unwrap_or(args.producers),
        "batch_bytes": config.batch_bytes,
        "linger_ms": args.batches.linger_ms,
        "in_flight": config.in_flight,
        "buffer_bytes": config.buffer_bytes,
        "compression": config.compression.to_string(),
        "rate": args.rate,
        "readers": args.readers,
        "round_robin": args.round_robin,
        "warmup_s": args.time.warmup,
        "seconds": args.time.seconds,
    });
    Report { bench: "append", settings, runs }.finish(global, args.target.svg.as_deref())
}

pub(super) async fn run_once(
    target: &Target,
    args: &AppendBenchArgs,
    payload: &Payload,
    config: &ProducerConfig,
) -> anyhow::Result<Run> {
    let mut clients: Vec<Client> = Vec::new();
    for _ in 0..args.clients.unwrap_or(args.producers) {
        clients.push(target.client().await?);
    }
    let topic = BenchTopic::open(&clients[0], &args.topic).await?;
    let described = topic.wait_for_leaders(&clients[0]).await?;
    let mut consumers = Vec::new();
    for _ in 0..args.readers {
        let mut consumer = target.client().await?.consumer(ConsumerConfig::default())?;
        let ends = described
            .partitions
            .iter()
            .map(|one| (topic.name.clone(), one.partition, StartAt::Latest));
        consumer.assign(ends.collect()).await?;
        consumers.push(consumer);
    }
    let window = window(args.time);
    let read = Arc::new(Mutex::new(Meter::new(window)));
    let follow = |consumer| scan_repeatedly(consumer, u64::MAX, Arc::clone(&read));
    let readers: JoinSet<_> = consumers.into_iter().map(follow).collect();
    let meter = Arc::new(Mutex::new(Meter::new(window)));
    let load = Load {
        topic: topic.name.clone(),
        partitions: u32::try_from(described.partitions.len())?,
        is_round_robin: args.round_robin,
        payload: payload.clone(),
        config: config.clone(),
        amount: args.rate.map_or(Amount::Unthrottled, Amount::Rate),
        stamped_since: None,
        producers: args.producers.into(),
    };
    let ((), cost) = tokio::try_join!(load.run(&clients, &meter), measure_cost(target, window))?;
    let mut run = Run::default();
    run.set_meter(&mut meter.lock());
    join_readers(readers).await?;
    if args.readers > 0 {
        run.set(figure::READ_RECORDS_PER_S, rate(&read.lock()));
    }
    let per_s = rate(&meter.lock());
    run.set_cost(&cost, per_s);
    run.set_disk(&cost, args.topic.replicas);
    topic.end(&clients[0], target).await?;
    Ok(run)
}

/// Runs `bench latency`, which waits for each acknowledgement before the next append.
pub(super) async fn run_latency(
    global: &GlobalArgs,
    args: &LatencyBenchArgs,
) -> anyhow::Result<()> {
    let payload = Payload::new(&args.values)?;
    let mut runs = Vec::new();
    for number in 1..=args.target.repeat {
        let bar = progress(None);
        bar.set_message(format!("run {number} of {}", args.target.repeat));
        let target = Target::open(global, &args.target).await?;
        runs.push(latency_once(&target, args, &payload).await?);
        bar.finish_and_clear();
    }
    let settings = json!({
        "topic": args.topic.topic,
        "partitions": args.topic.partitions,
        "replicas": args.topic.replicas,
        "payload": payload_name(&args.values),
        "record_bytes": payload.record_bytes(),
        "warmup_s": args.time.warmup,
        "seconds": args.time.seconds,
    });
    Report { bench: "latency", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn latency_once(
    target: &Target,
    args: &LatencyBenchArgs,
    payload: &Payload,
) -> anyhow::Result<Run> {
    let client = target.client().await?;
    let topic = BenchTopic::open(&client, &args.topic).await?;
    topic.wait_for_leaders(&client).await?;
    let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
    let producer = client.producer(config)?;
    let window = window(args.time);
    let mut meter = Meter::new(window);
    let one_by_one = append_one_by_one(&producer, &topic.name, payload, &mut meter);
    let ((), cost) = tokio::try_join!(one_by_one, measure_cost(target, window))?;
    let mut run = Run::default();
    run.set_meter(&mut meter);
    run.set_cost(&cost, rate(&meter));
    run.set_disk(&cost, args.topic.replicas);
    topic.end(&client, target).await?;
    Ok(run)
}

async fn append_one_by_one(
    producer: &Producer,
    topic: &str,
    payload: &Payload,
    meter: &mut Meter,
) -> anyhow::Result<()> {
    let mut rng = fastrand::Rng::with_seed(0);
    loop {
        let due = Instant::now();
        if due >= meter.window().end {
            return Ok(());
        }
        let value = payload.value(&mut rng);
        let bytes = u32::try_from(value.len())?;
        let delivery = producer.send(ProduceRecord::new(topic, value)).await;
        let result = delivery.await.map(|_| ());
        meter.add(Completion { due, at: Instant::now(), bytes, result });
    }
}

fn window(time: TimeArgs) -> Window {
    Window::after(Duration::from_secs(time.warmup), Duration::from_secs(time.seconds))
}

fn rate(meter: &Meter) -> f64 {
    meter.records as f64 / meter.window().length().as_secs_f64()
}

/// Returns the value of `--payload`.
pub(super) fn payload_name(values: &ValueArgs) -> &'static str {
    match values.payload {
        PayloadArg::Random => "random",
        PayloadArg::Flights => "flights",
    }
}
