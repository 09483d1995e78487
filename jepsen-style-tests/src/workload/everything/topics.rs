//! Creates, alters, deletes and restores the topics, and tells the model of their lives.
//!
//! A step may be dropped at any await, and a request may arrive after its own retry. So
//! [`Session::settle`] goes by what the cluster describes, and can be called again.

use std::collections::{BTreeMap, VecDeque};

use anyhow::bail;
use quipu_client::{AdminError, Lineage, NewTopic, Outcome, RestoreRequest, Topic};

use super::{EverythingWorkload, NAMES, PARTITIONS, Session, TAGGED};
use crate::model::{Feature, Life, Restore, Span, Tick};
use crate::workload::backup::{Ending, ask, owned};

type Settings = &'static [(&'static str, &'static str)];

/// The settings that turn each feature on. A description is recognized by the first of them.
const SETTINGS: [(Feature, Settings); 10] = [
    (Feature::Keys, &[("keys", "indexed"), ("partitioner", "murmur2")]),
    (Feature::UniqueIds, &[("ids", "unique")]),
    (Feature::EventIndex, &[("events", "indexed")]),
    (Feature::Retention, &[("retention.bytes", "12000")]),
    (Feature::Proofs, &[("proofs", "on")]),
    (Feature::Tier, &[("local.retention.bytes", "3000"), ("remote.storage.enable", "true")]),
    (Feature::Tier, &[("local.retention.ms", "0"), ("remote.storage.enable", "true")]),
    (Feature::CompactionLag, &[("min.compaction.lag.ms", "86400000"), COMPACT]),
    (Feature::LongSegments, &[("segment.ms", "86400000"), ("segment.bytes", "100000000"), COMPACT]),
    (
        Feature::Compaction,
        &[
            ("max.compaction.lag.ms", "1000"),
            ("min.compaction.lag.ms", "0"),
            ("delete.retention.ms", "500"),
            ("segment.ms", "1000"),
            COMPACT,
        ],
    ),
];
const COMPACT: (&str, &str) = ("cleanup.policy", "compact,delete");

#[derive(Default)]
pub(super) struct TopicState {
    /// The current life's index in the model; `None` while the topic is being replaced.
    life: Option<usize>,
    /// The id of the last life.
    pub id: String,
    /// By partition.
    pub replicas: Vec<Vec<u64>>,
    /// The index in the model of each id so far.
    lives: BTreeMap<String, usize>,
    /// The moment that replaces the topic, and the tick before which it has all commits.
    restore: Option<(u64, Tick)>,
    /// The changes that the current life is yet to get, although the model may know them.
    changes: VecDeque<Settings>,
}

impl EverythingWorkload {
    /// Whether the topic exists, and has got this setting.
    pub(super) fn has(&self, topic: usize, setting: Feature) -> bool {
        let life = self.topics[topic].borrow().life;
        life.is_some_and(|life| self.model.borrow().lives[life].has(setting))
    }

    fn begin_life(&self, topic: usize, described: &Topic, lineage: &Lineage) {
        let (mut state, mut model) = (self.topics[topic].borrow_mut(), self.model.borrow_mut());
        let is_set = |it: &Settings| described.configs.get(it[0].0).is_some_and(|is| is == it[0].1);
        let settings = SETTINGS.iter().filter(|(_, it)| is_set(it)).map(|(it, _)| (*it, 0));
        let mut settings = BTreeMap::from_iter(settings);
        let requested = state.restore.take();
        let restore = lineage.ancestors.first().and_then(|ancestor| {
            let parent = *state.lives.get(&ancestor.topic_id)?;
            let requested = requested.filter(|(at_ms, _)| ancestor.as_of_ms == Some(*at_ms));
            let complete = requested.map_or(0, |(_, complete)| complete);
            Some(Restore { parent, shared_ends: ancestor.end_offsets.clone(), complete })
        });
        settings.extend(restore.iter().flat_map(|it| &model.lives[it.parent].settings));
        state.life = Some(model.lives.len());
        state.id.clone_from(&described.topic_id);
        state.changes.clear();
        state.lives.insert(described.topic_id.clone(), model.lives.len());
        model.lives.push(Life { topic, span: Span::since(self.tick()), settings, restore });
    }

    /// Ends the current life. If it was not seen until now, none of its calls is judged.
    fn end_life(&self, topic: usize, seen: Option<Tick>) {
        if let Some(life) = self.topics[topic].borrow_mut().life.take() {
            let span = &mut self.model.borrow_mut().lives[life].span;
            span.ended = seen.unwrap_or(span.began);
        }
    }
}

impl Session {
    /// Returns once the topic has a life that the model knows.
    pub(super) async fn settle(&mut self, topic: usize) {
        while let Err(error) = Box::pin(self.try_to_settle(topic)).await {
            tracing::debug!(topic, %error, "a topic is not settled");
            self.worker.pause(150).await;
        }
        Box::pin(self.send_changes(topic)).await;
    }

    /// Deletes the topic, and restores it or creates it again.
    pub(super) async fn replace(&mut self, topic: usize, restore: Option<(u64, Tick)>) {
        let seen = self.shared.tick();
        self.settle(topic).await;
        self.shared.end_life(topic, Some(seen));
        self.shared.topics[topic].borrow_mut().restore = restore;
        self.settle(topic).await;
    }

    /// Turns on a random setting that the plan has, or turns one off.
    pub(super) async fn alter_any(&mut self, topic: usize) {
        let is_compacted = self.shared.has(topic, Feature::Compaction);
        let possible = SETTINGS.into_iter().filter(|(it, _)| self.may_set(*it, is_compacted));
        let possible = possible.filter(|(it, _)| suits(*it, topic));
        let Some((feature, settings)) = self.worker.rng.choice(Vec::from_iter(possible)) else {
            return;
        };
        let off: Settings = match feature {
            Feature::Tier => &[("remote.storage.enable", "false")],
            Feature::Retention => &[("retention.bytes", "-1")],
            Feature::Compaction => &[("cleanup.policy", "delete")],
            _ => &[],
        };
        if self.shared.has(topic, feature) && !off.is_empty() && self.worker.rng.bool() {
            self.alter(topic, off).await;
        } else {
            self.turn_on(topic, feature, settings).await;
        }
    }

    pub(super) async fn compact_soon(&mut self, topic: usize) {
        let (feature, settings) = SETTINGS[SETTINGS.len() - 1];
        self.turn_on(topic, feature, settings).await;
    }

    fn may_set(&self, feature: Feature, is_compacted: bool) -> bool {
        let is_excluded = match feature {
            Feature::UniqueIds => true,
            Feature::LongSegments | Feature::CompactionLag => is_compacted,
            _ => false,
        };
        self.shared.plan.has(feature) && !is_excluded
    }

    async fn turn_on(&mut self, topic: usize, feature: Feature, settings: Settings) {
        let Some(life) = self.shared.topics[topic].borrow().life else { return };
        let since = self.shared.tick();
        self.shared.model.borrow_mut().lives[life].settings.entry(feature).or_insert(since);
        self.alter(topic, settings).await;
    }

    async fn alter(&mut self, topic: usize, settings: Settings) {
        self.shared.topics[topic].borrow_mut().changes.push_back(settings);
        self.send_changes(topic).await;
    }

    async fn send_changes(&mut self, topic: usize) {
        let shared = self.shared.clone();
        let first = || shared.topics[topic].borrow().changes.front().copied();
        while let Some(settings) = first() {
            self.send_change(topic, settings).await;
            shared.topics[topic].borrow_mut().changes.pop_front();
        }
    }

    async fn send_change(&mut self, topic: usize, settings: Settings) {
        let settings = || settings.iter().copied().map(owned);
        self.shared.note(format!("topic {topic} gets {:?}", Vec::from_iter(settings())));
        while let Err(error) = self.client.admin().alter_topic(NAMES[topic], settings()).await {
            if matches!(error, AdminError::UnknownTopic { .. }) {
                return;
            } else if error.outcome() == Outcome::Definite && !error.retriable() {
                let what = format!("{:?}: {error}", Vec::from_iter(settings()));
                return self.shared.report("setting-refused", what);
            }
            self.worker.pause(200).await;
        }
    }

    async fn try_to_settle(&mut self, topic: usize) -> anyhow::Result<()> {
        let (admin, name, shared) = (self.client.admin(), NAMES[topic], self.shared.clone());
        let described = match admin.describe_with_lineage(name).await {
            Err(AdminError::UnknownTopic { .. }) => None,
            described => Some(described?),
        };
        let id = described.as_ref().map(|(it, _)| &it.topic_id);
        if id != Some(&shared.topics[topic].borrow().id) {
            // A late request has deleted it at an unknown time.
            shared.end_life(topic, None);
        }
        let Some((described, lineage)) = described else {
            self.create(topic).await?;
            bail!("it was missing");
        };
        if !shared.topics[topic].borrow().lives.contains_key(&described.topic_id) {
            shared.begin_life(topic, &described, &lineage);
        }
        if shared.topics[topic].borrow().life.is_none() {
            admin.delete_topic(name).await?;
            bail!("it was the old one");
        }
        let replicas = described.partitions.into_iter().map(|it| it.replicas);
        shared.topics[topic].borrow_mut().replicas = replicas.collect();
        Ok(())
    }

    async fn create(&mut self, topic: usize) -> anyhow::Result<()> {
        let restore = self.shared.topics[topic].borrow().restore;
        if let Some((at_ms, _)) = restore {
            let (at_ms, name) = (Some(at_ms), NAMES[topic].to_owned());
            let request = RestoreRequest { at_ms, topic: name, ..RestoreRequest::default() };
            // The workload `backup` judges refusals.
            if let Ending::Refused(_) = ask(&self.client, &request).await? {
                self.shared.topics[topic].borrow_mut().restore = None;
            }
            return Ok(());
        }
        let mut new = NewTopic::new(NAMES[topic], partition_count(topic));
        new.configs.extend((topic == TAGGED).then(|| owned(("tags", "indexed"))));
        new.configs.extend([("checkpoint.bytes", "4096"), ("checkpoint.ms", "2000")].map(owned));
        for (feature, settings) in SETTINGS {
            let is_index = (Feature::Keys..=Feature::EventIndex).contains(&feature);
            let is_drawn = if is_index { !self.one_in(3) } else { self.one_in(4) };
            if is_drawn && self.shared.plan.has(feature) && suits(feature, topic) {
                new.configs.extend(settings.iter().copied().map(owned));
            }
        }
        self.client.admin().create_topic(new).await?;
        Ok(())
    }
}

pub(super) fn partition_count(topic: usize) -> u32 {
    if topic == TAGGED { 1 } else { PARTITIONS }
}

/// An index of keys forbids the erasure of a tag. With unique ids, the model may not know which of
/// several records with different tags was stored.
fn suits(setting: Feature, topic: usize) -> bool {
    topic != TAGGED || !matches!(setting, Feature::Keys | Feature::UniqueIds)
}
