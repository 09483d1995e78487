//! `bench tags`: a decision over two tags. Each client reads the events of a random course and of a
//! random student, ten on average, and appends one with both tags unless another has come.

use std::time::Duration;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _};
use quipu_client::{
    AppendOptions, AppendRecord, Client, FetchOptions, Header, NewTopic, TagCondition, TagOptions,
    TagQuery,
};
use quipu_command::args::GlobalArgs;
use quipu_command::latency::Latencies;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::report::{Report, Run};
use super::sample::Sample;
use super::target::Target;
use crate::args::TagsBenchArgs;

/// The events of each tag, halfway through the first round.
const EVENTS_PER_TAG: u64 = 5;
const VALUE: &[u8] = &[b'x'; 100];
/// A read of an event reads its whole entry, so the topic is filled in entries like those of
/// commands, but faster.
const FILLERS: usize = 16;
const FILL_EVENTS: u64 = 4;
const INDEXED_WITHIN: Duration = Duration::from_secs(3_600);

pub(super) async fn run(global: &GlobalArgs, args: &TagsBenchArgs) -> anyhow::Result<()> {
    let target = Target::open(global, &args.target).await?;
    let client = target.client().await?;
    let tag_count = ((args.events + args.commands / 2) / EVENTS_PER_TAG).max(1);
    let load = Load { client, topic: args.topic.clone(), tag_count };
    Box::pin(load.fill(args.events)).await?;
    Box::pin(load.read_all(args.events)).await?;
    let mut runs = Vec::new();
    for round in 0..args.warmup_rounds + u64::from(args.target.repeat) {
        let before = Sample::take(&target).await?;
        let begun = Instant::now();
        let latencies = load.send_commands(args, round).await?;
        let (took, cost) = (begun.elapsed(), Sample::take(&target).await?.since(&before));
        if round >= args.warmup_rounds {
            runs.push_mut(Run::default()).set_operations(&latencies, took, &cost);
        }
    }
    let settings = json!({
        "events": args.events,
        "commands": args.commands,
        "clients": args.clients,
        "warmup_rounds": args.warmup_rounds,
    });
    Report { bench: "tags", settings, runs }.finish(global, args.target.svg.as_deref())
}

#[derive(Clone)]
struct Load {
    client: Client,
    topic: String,
    /// The number of courses, and of students.
    tag_count: u64,
}

impl Load {
    /// Creates the topic with its events, and waits until the leader has indexed them.
    async fn fill(&self, event_count: u64) -> anyhow::Result<()> {
        let Load { client, topic, .. } = self;
        let mut new = NewTopic::new(topic, 1);
        new.configs.insert("tags".to_owned(), "indexed".to_owned());
        client
            .admin()
            .create_topic(new)
            .await
            .context(format!("can't create the topic {topic}"))?;
        let mut rng = fastrand::Rng::with_seed(u64::MAX);
        let fills = (0..event_count.div_ceil(FILL_EVENTS)).map(|number| {
            let count = FILL_EVENTS.min(event_count - number * FILL_EVENTS);
            let records = (0..count).map(|_| event(&self.tags(&mut rng))).collect();
            client.append(topic, 0, records, AppendOptions::default())
        });
        let fills = futures::stream::iter(fills).buffer_unordered(FILLERS);
        fills.try_for_each(async |_| Ok(())).await?;
        let deadline = Instant::now() + INDEXED_WITHIN;
        loop {
            match client.query_tags(topic, &TagQuery::tagged(["none"]), TagOptions::default()).await
            {
                Err(error) if error.retriable() && Instant::now() < deadline => {}
                page => return Ok(page.map(drop)?),
            }
        }
    }

    /// Brings the log into the page cache, from which a node evicts what it has only written.
    async fn read_all(&self, event_count: u64) -> anyhow::Result<()> {
        let mut offset = 0;
        while offset < event_count {
            let fetched =
                self.client.fetch(&self.topic, 0, offset, FetchOptions::default()).await?;
            anyhow::ensure!(fetched.next_offset > offset, "the topic ends at offset {offset}");
            offset = fetched.next_offset;
        }
        Ok(())
    }

    async fn send_commands(&self, args: &TagsBenchArgs, round: u64) -> anyhow::Result<Latencies> {
        let mut clients = JoinSet::new();
        for number in 0..args.clients {
            let (load, count) = (self.clone(), (args.commands + number) / args.clients);
            let mut rng = fastrand::Rng::with_seed(round * args.clients + number);
            clients.spawn(async move {
                let mut took = Vec::new();
                for _ in 0..count {
                    let (begun, tags) = (Instant::now(), load.tags(&mut rng));
                    while !load.read_and_append(&tags).await? {}
                    took.push(begun.elapsed());
                }
                anyhow::Ok(took)
            });
        }
        let mut latencies = Latencies::default();
        while let Some(took) = clients.join_next().await {
            took??.into_iter().for_each(|took| latencies.record(took));
        }
        Ok(latencies)
    }

    /// Makes the calls of `Decider::execute`. Returns `false` after a conflict.
    async fn read_and_append(&self, tags: &[String; 2]) -> anyhow::Result<bool> {
        let query = TagQuery::tagged([&tags[0]]).or_tagged([&tags[1]]);
        let options = TagOptions { speculative: true, ..TagOptions::default() };
        let page = self.client.query_tags(&self.topic, &query, options).await?;
        anyhow::ensure!(!page.more, "the events of {tags:?} need a second page");
        let condition =
            TagCondition { query, from_offset: page.next_offset, token: Some(page.token) };
        let (records, options) = (vec![event(tags)], AppendOptions::default());
        match self.client.append_if(&self.topic, records, &condition, options).await {
            Err(error) if error.is_tag_conflict() => Ok(false),
            appended => Ok(appended.map(|_| true)?),
        }
    }

    fn tags(&self, rng: &mut fastrand::Rng) -> [String; 2] {
        ["course", "student"].map(|kind| format!("{kind}:{}", rng.u64(..self.tag_count)))
    }
}

fn event(tags: &[String; 2]) -> AppendRecord {
    let headers =
        vec![Header::new("ce_type", "subscribed"), Header::new("ce_tags", tags.join(","))];
    AppendRecord { headers, ..AppendRecord::new(VALUE) }
}
