//! The programs behind the topics: a handler that fails on some records, rules, and a copier.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use quipu_batch::Compression;
use quipu_client::{
    AfterFailure, CommitMode, ConsumedRecord, GroupConfig, HandlerConfig, HandlerError, ReadError,
};
use quipu_rules::{Rules, RunOptions};
use tokio::time::sleep;

use super::records::{batch, number_of, secret_in};
use super::write::is_refusal;
use super::{PARTITIONS, Session, TOPICS};
use crate::kafka::{Isolation, fetch_page};
use crate::model::{Audit, Copies, Feature, GroupOffset, HandlerCall, Outputs, Span};

pub(super) const HANDLER_GROUP: &str = "handlers";
pub(super) const FIRST_RULE_GROUP: &str = "all.first";
const MIRROR: &str = "mirror";
/// The plain topics that the followers write to.
pub(super) const OTHER_TOPICS: [&str; 3] = ["first", "second", MIRROR];
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
/// The handler fails on one record of so many.
const FAILS_EVERY: usize = 23;

/// A runner's further reports are dropped while so many wait.
const LINES_MAX: usize = 64;

/// The last two only make copies of events: as rejections, and in their state.
const RULES: &str = r#"
name = "all"

[rules.first]
from = ["all-0", "all-1"]
to = "first"

[rules.second]
from = "first"
by = "id"
once_per = "1h"
to = "second"
late = "second"
errors = "second"

[rules.failing]
from = ["all-0", "all-1"]
where = 'type == "t0"'
data = "data.missing"
to = "mirror"

[rules.waiting]
from = ["all-0", "all-1"]
after = "true"
expect = "false"
within = "7d"
to = "mirror"
"#;

impl Session {
    pub(super) async fn handle(mut self) {
        let shared = self.shared.clone();
        let handle = |record: ConsumedRecord| {
            let number = shared.identify_consumed(record).map_or(0, |seen| seen.number);
            let is_handled =
                !number.is_multiple_of(FAILS_EVERY) || number < shared.mended_below.get();
            let call = HandlerCall { number, at: shared.tick(), is_handled };
            shared.model.borrow_mut().handler_calls.push(call);
            std::future::ready(is_handled.then_some(()).ok_or(HandlerError::permanent("it fails")))
        };
        let after_failure =
            if shared.plan.letters_hold_keys { AfterFailure::Wait } else { AfterFailure::Continue };
        let mut is_stopped = shared.is_handler_stopped.subscribe();
        loop {
            drop(is_stopped.wait_for(|is_stopped| !is_stopped).await);
            let config = GroupConfig {
                session_timeout: SESSION_TIMEOUT,
                commit: CommitMode::AfterProcessing(Duration::from_millis(200)),
                ..GroupConfig::new(HANDLER_GROUP, TOPICS)
            };
            let mut member = self.client.group_consumer(config).expect("the settings are valid");
            let stop = is_stopped.wait_for(|is_stopped| *is_stopped).map(drop);
            let config = HandlerConfig { after_failure, ..HandlerConfig::default() };
            let ended = member.process_by_key(config, stop, handle).boxed_local().await;
            // The last commit of a handler that was told to stop may fail.
            if let Some(error) = ended.err().filter(|_| !*is_stopped.borrow()) {
                shared.report("handler-ended", error.to_string());
            }
            member.leave().boxed_local().await;
            self.worker.pause(200).await;
        }
    }

    /// Returns only if the runner has failed, or the plan has no rules.
    pub(super) async fn run_rules(self) {
        if !self.shared.plan.has(Feature::Rule) {
            return;
        }
        let rules = Arc::new(Rules::parse(RULES).expect("they are right"));
        let (sender, mut lines) = tokio::sync::mpsc::channel(LINES_MAX);
        let options = RunOptions {
            client: String::new(),
            instance_id: None,
            session_timeout: SESSION_TIMEOUT,
            report: Arc::new(move |line| drop(sender.try_send(line.to_owned()))),
        };
        let has_started = Cell::new(false);
        let run = async {
            loop {
                let (client, stop) = (self.client.clone(), std::future::pending());
                let run = quipu_rules::run(client, rules.clone(), options.clone(), stop);
                match run.boxed_local().await {
                    // It does not start while the operator replaces a topic.
                    Err(error)
                        if !has_started.get() && error.to_string().contains("no topic all-") =>
                    {
                        sleep(Duration::from_millis(300)).await;
                    }
                    ended => return ended,
                }
            }
        };
        let note_lines = async {
            while let Some(line) = lines.recv().await {
                has_started.set(has_started.get() || line.starts_with("running"));
                self.shared.note(line);
            }
        };
        let mut run = run.boxed_local();
        let ended = tokio::select! {
            biased;
            ended = &mut run => ended,
            () = note_lines => run.await,
        };
        if let Err(error) = ended {
            let what = format!("{:#}", anyhow::Error::from(error));
            let is_condition = what.contains("KEYS_NOT_INDEXED");
            self.shared
                .report(if is_condition { "condition-stops-rule" } else { "runner-ended" }, what);
        }
    }

    /// Produces some records to a plain topic as it has fetched them, like MirrorMaker.
    pub(super) async fn copy_by_kafka(&mut self, topic: usize) -> anyhow::Result<()> {
        let (mut source, partition) =
            (self.brokers(TOPICS[topic]), self.worker.rng.u32(..PARTITIONS).cast_signed());
        let offset = source.latest(partition).await?.saturating_sub(10);
        let page = fetch_page(&mut source, partition, offset, 100_000, Isolation::ReadCommitted);
        let records = Vec::from_iter(page.await?.records.into_iter().map(|it| it.record));
        if !records.is_empty()
            && let Err(error) =
                self.brokers(MIRROR).produce(0, batch(records, Compression::None, None)).await
            && is_refusal(&error)
        {
            let what = format!("a copy of {topic}/{partition} from offset {offset} gets {error}");
            self.shared.report("condition-stops-copy", what);
        }
        Ok(())
    }

    /// Notes a group's offsets in both topics, and returns them.
    pub(super) async fn group_offsets(&self, group: &str) -> anyhow::Result<Vec<GroupOffset>> {
        let (began, fetched) = (self.shared.tick(), self.client.groups().fetch(group, &[]).await?);
        let span = Span { began, ended: self.shared.tick() };
        let offsets = Vec::from_iter(fetched.into_iter().filter_map(|it| {
            let topic = TOPICS.iter().position(|name| *name == it.topic)?;
            let group = group.to_owned();
            Some(GroupOffset { group, topic, partition: it.partition, offset: it.offset, span })
        }));
        self.shared.model.borrow_mut().group_offsets.extend(offsets.iter().cloned());
        Ok(offsets)
    }

    /// Notes how far the handler has come in a topic, and returns that.
    pub(super) async fn audit(&self, topic: usize) -> anyhow::Result<Audit> {
        let began = self.shared.tick();
        let offsets = self.group_offsets(HANDLER_GROUP).await?.into_iter();
        let offsets = offsets.filter(|it| it.topic == topic);
        let letters = self.client.dead_letters(HANDLER_GROUP).list().await?.letters;
        let audit = Audit {
            topic,
            span: Span { began, ended: self.shared.tick() },
            offsets: offsets.map(|it| (it.partition, it.offset)).collect(),
            letters: letters.iter().filter_map(|it| number_of(&it.record.headers)).collect(),
        };
        self.shared.model.borrow_mut().audits.push(audit.clone());
        Ok(audit)
    }

    pub(super) async fn outputs(&self) -> anyhow::Result<Outputs> {
        let numbers = async |topics: &[&str]| {
            let records = self.read_topics(topics).await?;
            anyhow::Ok(Vec::from_iter(records.iter().filter_map(|it| number_of(&it.headers))))
        };
        let (sources, first) = (numbers(&TOPICS).await?, numbers(&["first"]).await?);
        let second = numbers(&["second"]).await?.into_iter().collect();
        Ok(Outputs { at: self.shared.tick(), sources, first, second })
    }

    /// Notes whose data is in the topics of dead letters, rejected events and states.
    pub(super) async fn note_copies(&self, is_after_erasures: bool) -> anyhow::Result<()> {
        let holders: [(Feature, &[&str]); 2] = [
            (Feature::Handler, &["handlers.dead-letters"]),
            (Feature::Rule, &["all.rejected", "all.state"]),
        ];
        for (holder, topics) in holders.into_iter().filter(|(it, _)| self.shared.plan.has(*it)) {
            let (began, records) = (self.shared.tick(), self.read_topics(topics).await?);
            let numbers = records.iter().filter_map(|it| secret_in(it.value.as_ref()?));
            let (span, numbers) =
                (Span { began, ended: self.shared.tick() }, BTreeSet::from_iter(numbers));
            let copies = Copies { holder, span, numbers, is_after_erasures };
            self.shared.model.borrow_mut().copies.push(copies);
        }
        Ok(())
    }

    pub(super) async fn read_topics(&self, topics: &[&str]) -> anyhow::Result<Vec<ConsumedRecord>> {
        let mut reads = Vec::new();
        for &topic in topics {
            let partitions = 0..self.client.partition_count(topic).await?;
            reads.extend(partitions.map(|it| self.read_partition(topic, it).boxed_local()));
        }
        let partitions = futures::future::try_join_all(reads).await?;
        Ok(partitions.into_iter().flatten().collect())
    }

    /// Reads the retained records, and fails at an open transaction.
    async fn read_partition(
        &self,
        topic: &str,
        partition: u32,
    ) -> anyhow::Result<Vec<ConsumedRecord>> {
        let (mut records, mut offset) = (Vec::new(), 0);
        loop {
            let next = match self.client.fetch(topic, partition, offset, Default::default()).await {
                Err(ReadError::OffsetOutOfRange { log_start_offset, .. }) => log_start_offset,
                fetched => {
                    let fetched = fetched?;
                    records.extend(fetched.records);
                    if fetched.next_offset >= fetched.high_watermark {
                        return Ok(records);
                    }
                    fetched.next_offset
                }
            };
            anyhow::ensure!(next > offset, "{topic}/{partition} stops at {offset}");
            offset = next;
        }
    }
}
