//! `bench handlers`: a handler that sleeps gets the events of one partition by key, first all
//! healthy and then with one key on which it always fails.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

use quipu_client::{
    AppendOptions, AppendRecord, Client, ConsumedRecord, DeadLetters, GroupConfig, HandlerConfig,
    NewTopic,
};
use quipu_command::args::GlobalArgs;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::figure;
use super::report::{Report, Run};
use super::target::Target;
use crate::args::HandlersBenchArgs;

const KEYS: u32 = 1_000;
const AT_ONCE: usize = 200;
const HANDLER_TIME: Duration = Duration::from_millis(10);

pub(super) async fn run(global: &GlobalArgs, args: &HandlersBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let target = Target::open(global, &args.target).await?;
        let client = target.client().await?;
        let topic = NewTopic::new(format!("bench-{:08x}", fastrand::u32(..)), 1);
        let topic = client.admin().create_topic(topic).await?.name;
        let run = Box::pin(measure(&client, &topic, args.events_per_key)).await;
        client.admin().delete_topic(&topic).await?;
        runs.push(run?);
    }
    let settings = json!({ "events_per_key": args.events_per_key });
    Report { bench: "handlers", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn measure(client: &Client, topic: &str, events_per_key: u32) -> anyhow::Result<Run> {
    for _ in 0..events_per_key {
        let record = |key: u32| AppendRecord {
            key: Some(key.to_string().into()),
            ..AppendRecord::new(vec![b'x'; 100])
        };
        client.append(topic, 0, (0..KEYS).map(record).collect(), AppendOptions::default()).await?;
    }
    let healthy = rate(client, topic, KEYS * events_per_key, None).await?;
    let poisoned = rate(client, topic, (KEYS - 1) * events_per_key, Some(b"7")).await?;
    let mut run = Run::default();
    run.set(figure::RECORDS_PER_S, healthy);
    run.set(figure::POISONED_RATIO, poisoned / healthy);
    Ok(run)
}

/// Returns the events a second, from the handler's first call until it has handled `count`.
async fn rate(
    client: &Client,
    topic: &str,
    count: u32,
    poison: Option<&[u8]>,
) -> anyhow::Result<f64> {
    let (began, took, handled) = (OnceCell::new(), Cell::new(Duration::ZERO), Cell::new(0));
    let done = Notify::new();
    let handle = async |record: ConsumedRecord| {
        let began = began.get_or_init(Instant::now);
        sleep(HANDLER_TIME).await;
        if record.key.as_deref() == poison {
            return Err("it is poisoned");
        }
        if handled.replace(handled.get() + 1) + 1 == count {
            took.set(began.elapsed());
            done.notify_one();
        }
        Ok(())
    };
    let mut consumer = client.group_consumer(GroupConfig::new(topic, [topic]))?;
    let config = HandlerConfig { at_once: AT_ONCE, ..HandlerConfig::default() };
    Box::pin(consumer.process_by_key(config, done.notified(), handle)).await?;
    consumer.leave().await;
    client.groups().delete(topic).await?;
    client.admin().delete_topic(&format!("{topic}{}", DeadLetters::TOPIC_SUFFIX)).await?;
    Ok(f64::from(count) / took.get().as_secs_f64())
}
