//! Plays rules over events without writing anything. Outputs go on to the rules that read them.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quipu_client::{AdminError, Client, ConsumedRecord, EventReader, GroupOffset, Position};
use quipu_event::{Attribute, Event};

use crate::engine::output::Input;
use crate::engine::{Counts, Engine, Limits, Progress, checked_time};
use crate::error::RunError;
use crate::inputs::{Inputs, Order};
use crate::rule::{Kind, Rules};

/// One event may lead to this many outputs; more are taken for rules that feed each other for ever.
const OUTPUTS_MAX: usize = 100_000;

pub struct DryRun<'a> {
    rules: &'a Rules,
    engines: Vec<Engine>,
    now_ms: i64,
    /// How many outputs each topic has got, which numbers them.
    offsets: BTreeMap<String, u64>,
    /// What the rules would emit, until the caller takes it.
    pub outputs: Vec<ConsumedRecord>,
}

/// Reads the rules' topics from their start, merged by event time.
pub struct History {
    inputs: Inputs,
    ends: Vec<u64>,
}

impl<'a> DryRun<'a> {
    #[must_use]
    pub fn new(rules: &'a Rules, now_ms: i64) -> Self {
        let limits = Limits { record_bytes_max: usize::MAX, needs_key: false };
        let engines = (0..).zip(&rules.rules);
        let engines = engines
            .map(|(seed, rule)| Engine::new(rule.clone(), Progress::default(), limits, seed));
        DryRun {
            rules,
            engines: engines.collect(),
            now_ms,
            offsets: BTreeMap::new(),
            outputs: Vec::new(),
        }
    }

    /// Plays one event, unless these rules have emitted it: they emit it again.
    ///
    /// # Errors
    /// If rules feed each other without an end.
    pub fn play(&mut self, record: &ConsumedRecord, reader: &EventReader) -> Result<(), RunError> {
        let event = || reader.event(record);
        self.play_at(&record.topic, &event, checked_time(&event(), self.now_ms))
    }

    fn play_at<'e>(
        &mut self,
        topic: &str,
        event: &dyn Fn() -> Event<'e>,
        reached_ms: Option<i64>,
    ) -> Result<(), RunError> {
        let source = event().attribute(Attribute::Source).map(Cow::into_owned);
        if self.rules.rules.iter().any(|rule| source.as_deref() == Some(rule.source.as_bytes())) {
            return Ok(());
        }
        let reached_ms = reached_ms.map(|ms| ms.min(self.now_ms));
        if let Some(time_ms) = reached_ms {
            self.fire_until(time_ms)?;
        }
        self.offer(topic, event, reached_ms);
        self.pass_outputs_on()
    }

    /// Lets all time pass, as it does if no further event comes.
    ///
    /// # Errors
    /// As [`DryRun::play`].
    pub fn finish(&mut self) -> Result<(), RunError> {
        // An output may set a timer in the next rule, and so on for ever if rules form a cycle.
        for _ in 0..self.engines.len() {
            let last_ms =
                self.engines.iter().filter_map(|engine| engine.store.last_timer_ms()).max();
            let Some(time_ms) = last_ms else { break };
            self.now_ms = self.now_ms.max(time_ms);
            self.fire_until(time_ms)?;
        }
        Ok(())
    }

    /// Returns each rule's name and counts, and the lines of its fold that skipped every event.
    pub fn summary(&self) -> impl Iterator<Item = (&str, Counts, Vec<String>)> {
        self.engines.iter().map(|Engine { rule, progress, applied, .. }| {
            let unapplied = match &rule.kind {
                Kind::Window { fold, .. } | Kind::Threshold { fold, .. } => fold.unapplied(applied),
                _ => Vec::new(),
            };
            (&*rule.name, progress.counts, unapplied)
        })
    }

    /// Fires the timers of all rules in the order of their times.
    fn fire_until(&mut self, time_ms: i64) -> Result<(), RunError> {
        loop {
            let timers = self
                .engines
                .iter_mut()
                .filter_map(|engine| Some((engine.store.next_timer()?.0, engine)));
            match timers.min_by_key(|(due_ms, _)| *due_ms) {
                Some((due_ms, engine)) if due_ms <= time_ms => engine.fire_next(due_ms),
                _ => return Ok(()),
            };
            self.pass_outputs_on()?;
        }
    }

    fn offer<'e>(&mut self, topic: &str, event: &dyn Fn() -> Event<'e>, reached_ms: Option<i64>) {
        let engines = self.engines.iter_mut();
        for engine in engines.filter(|engine| engine.rule.from.iter().any(|input| input == topic)) {
            // Each rule gets its own, since an event remembers what could not be read.
            let time_ms = checked_time(&event(), self.now_ms);
            engine.advance(reached_ms);
            while engine.fire_next(i64::MIN) {}
            // Offsets are not unique here: outputs don't follow the records that their topic has.
            let topic_id = &engine.progress.counts.read.to_string();
            engine.apply(Input { topic, topic_id, event: &event() }, time_ms);
            engine.store.take_changes(|_, _, _| {});
        }
    }

    fn pass_outputs_on(&mut self) -> Result<(), RunError> {
        let mut queue = VecDeque::new();
        for _ in 0..OUTPUTS_MAX {
            queue.extend(self.engines.iter_mut().flat_map(|engine| engine.outputs.drain(..)));
            let Some(output) = queue.pop_front() else { return Ok(()) };
            let count = self.offsets.entry(output.topic.clone()).or_default();
            *count += 1;
            let record = ConsumedRecord {
                topic: output.topic,
                partition: 0,
                offset: *count - 1,
                timestamp_ms: output.timestamp_ms.unwrap_or_default(),
                key: output.key,
                value: output.value,
                headers: output.headers,
                leader_epoch: 0,
            };
            // An output is never ahead of the event or timer that it stems from.
            let reached_ms = self.engines.iter().filter_map(|engine| engine.progress.time_ms).max();
            self.offer(
                &record.topic,
                &|| Event::new(0, record.view()),
                reached_ms.min(Some(record.timestamp_ms)),
            );
            self.outputs.push(record);
        }
        let busiest = self.engines.iter().max_by_key(|engine| engine.progress.counts.emitted);
        let rule = &busiest.expect("a file has a rule").rule;
        Err(rule.error("it and other rules feed each other without an end").into())
    }
}

impl History {
    /// Notes where the topics end now. One that only a rule fills need not exist.
    ///
    /// # Errors
    /// If another topic is missing, or the cluster does not answer.
    pub async fn open(client: &Client, rules: &Rules) -> Result<History, RunError> {
        let mut starts = Vec::new();
        let mut ends = Vec::new();
        for name in rules.inputs() {
            let topic = match client.admin().describe_topic(name).await {
                Err(AdminError::UnknownTopic { .. }) if rules.writes(name) => continue,
                described => described?,
            };
            for partition in topic.partitions.iter().map(|described| described.partition) {
                let offsets = client.list_offsets(name, partition, Position::Earliest).await?;
                let start = GroupOffset::new(name, partition, offsets.offset);
                starts.push((topic.topic_id.clone(), start));
                ends.push(offsets.high_watermark);
            }
        }
        let merged = rules.rules.iter().filter(|rule| rule.is_merged());
        let lateness_ms = merged.map(|rule| rule.lateness_ms).min().unwrap_or(0);
        Ok(History {
            inputs: Inputs::new(
                client.clone(),
                starts,
                Order::ByTime { lateness_ms, waits: false },
            ),
            ends,
        })
    }

    /// Plays some more events. Returns `false` after the last.
    ///
    /// # Errors
    /// If a read fails, or as [`DryRun::play`].
    pub async fn play(&mut self, run: &mut DryRun<'_>) -> Result<bool, RunError> {
        self.inputs.fetch(Duration::from_millis(10), run.now_ms).await?;
        while let Some((at, topic, next)) = self.inputs.peek() {
            if next.record().offset < self.ends[at] {
                run.play_at(topic, &|| next.event(), next.times().reached_ms)?;
            }
            self.inputs.pop(at);
        }
        Ok(self
            .inputs
            .positions()
            .iter()
            .zip(&self.ends)
            .any(|(position, end)| position.offset < *end))
    }
}
