//! `bench conditional`: one writer appends to one key, each time with its expected version.

use std::time::Duration;

use quipu_client::{AppendOptions, Client, KeyVersion, NewEvent, NewTopic};
use serde_json::json;
use tokio::time::Instant;

use super::figure;
use super::report::{Report, Run};
use super::target::Target;
use crate::args::{ConditionalBenchArgs, GlobalArgs};
use crate::latency::Latencies;

pub(super) async fn run(global: &GlobalArgs, args: &ConditionalBenchArgs) -> anyhow::Result<()> {
    let mut runs = Vec::new();
    for _ in 0..args.target.repeat {
        let target = Target::open(global, &args.target).await?;
        let client = target.client().await?;
        let mut topic = NewTopic::new(format!("bench-{:08x}", fastrand::u32(..)), 1);
        topic.configs.insert("keys".to_owned(), "indexed".to_owned());
        let topic = client.admin().create_topic(topic).await?.name;
        let run = Box::pin(measure(&client, &topic, Duration::from_secs(args.seconds))).await;
        client.admin().delete_topic(&topic).await?;
        runs.push(run?);
    }
    let settings = json!({ "seconds": args.seconds });
    Report { bench: "conditional", settings, runs }.finish(global, args.target.svg.as_deref())
}

async fn measure(client: &Client, topic: &str, duration: Duration) -> anyhow::Result<Run> {
    let (mut latencies, started) = (Latencies::new(), Instant::now());
    while started.elapsed() < duration {
        let begun = Instant::now();
        let event = NewEvent::new("/bench", "paid").subject("order").json(r#"{"amount":9}"#);
        let expect_versions = vec![KeyVersion::new("order", latencies.count())];
        let options = AppendOptions { expect_versions, ..AppendOptions::default() };
        client.append(topic, 0, vec![event.into()], options).await?;
        latencies.record(begun.elapsed());
    }
    let mut run = Run::default();
    run.set(figure::RECORDS_PER_S, latencies.count() as f64 / started.elapsed().as_secs_f64());
    run.set_latencies(&latencies);
    Ok(run)
}
