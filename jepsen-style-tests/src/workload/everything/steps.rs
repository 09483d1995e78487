//! The operator's steps. After each, it asks every read path about every record of the topic.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use quipu_client::{GroupOffset, NewTopic, Position};
use tokio::time::timeout;

use super::followers::{FIRST_RULE_GROUP, HANDLER_GROUP, OTHER_TOPICS};
use super::read::SNAPSHOTS;
use super::tags::tag_of;
use super::topics::partition_count;
use super::{KEYS, NAMES, PARTITIONS, Session, TAGGED, TOPICS};
use crate::model::{Erasure, Feature, Span, Trim};
use crate::workload::backup::{back_up, owned};

/// Restores keep the identity of records from this feature level on.
const LEVEL: u32 = 10;
/// The longest wait for a look that a fault holds up.
const LOOKS_WITHIN: Duration = Duration::from_secs(1);

/// Each step with its weight. `None` changes a setting, and `Handler` retries the dead letters.
const STEPS: [(Option<Feature>, usize); 8] = [
    (Some(Feature::Erasure), 4),
    (Some(Feature::Trim), 3),
    (Some(Feature::Recreation), 3),
    (Some(Feature::Restore), 2),
    (Some(Feature::Seek), 2),
    (Some(Feature::Expiry), 1),
    (Some(Feature::Handler), 1),
    (None, 5),
];

impl Session {
    pub(super) async fn operate(mut self) {
        prepare(&mut self).boxed_local().await;
        loop {
            self.worker.pause(400).await;
            let topic = self.worker.rng.usize(..TOPICS.len());
            let steps =
                STEPS.into_iter().flat_map(|(step, weight)| std::iter::repeat_n(step, weight));
            let steps = steps.filter(|it| it.is_none_or(|it| self.shared.plan.has(it)));
            match self.worker.rng.choice(Vec::from_iter(steps)).flatten() {
                Some(Feature::Erasure) => self.erase(topic).boxed_local().await,
                Some(Feature::Trim) => trim(&mut self, topic).boxed_local().await,
                Some(Feature::Recreation) => self.replace(topic, None).boxed_local().await,
                Some(Feature::Restore) => restore(&mut self, topic).boxed_local().await,
                Some(Feature::Seek) => seek(&mut self, topic).boxed_local().await,
                Some(Feature::Expiry) => drop(self.delete_offsets().boxed_local().await),
                Some(_) => retry_letters(&self).boxed_local().await,
                None => self.alter_any(topic).boxed_local().await,
            }
            let (own, mut copier) = (self.clone(), self.fork());
            let looks = async {
                futures::join!(
                    own.audit(topic),
                    own.group_offsets(FIRST_RULE_GROUP),
                    copier.copy_by_kafka(topic)
                )
            };
            drop(timeout(LOOKS_WITHIN, looks.boxed_local()).await);
            self.ask_all(topic).boxed_local().await;
            self.settle(topic).await;
        }
    }

    /// Does to the group of the first rule what its expiry does, without the wait of a minute.
    pub(super) async fn delete_offsets(&self) -> anyhow::Result<()> {
        self.client.groups().delete(FIRST_RULE_GROUP).await?;
        self.shared.model.borrow_mut().expiries.push(self.shared.tick());
        Ok(())
    }

    /// Mostly erases the key of the newest record, whose transaction may still be open.
    pub(super) async fn erase(&mut self, topic: usize) {
        drop(timeout(LOOKS_WITHIN, self.note_copies(false)).await);
        let newest = self
            .shared
            .model
            .borrow()
            .records
            .iter()
            .rfind(|it| it.topic == topic)
            .map(|it| it.key);
        let key = newest.filter(|_| !self.one_in(3)).unwrap_or_else(|| self.worker.rng.u32(..KEYS));
        let (span, index) =
            (Span::since(self.shared.tick()), self.shared.model.borrow().erasures.len());
        self.shared.model.borrow_mut().erasures.push(Erasure { topic, key, span });
        let now = self.worker.rng.bool();
        let erased = match topic == TAGGED && !self.one_in(4) {
            true => self.client.admin().erase_tag(NAMES[topic], &tag_of(key), now).await,
            false => self.client.admin().erase(NAMES[topic], key.to_string(), now).await,
        };
        if erased.is_ok() {
            self.shared.model.borrow_mut().erasures[index].span.ended = self.shared.tick();
        }
    }
}

async fn prepare(session: &mut Session) {
    let admin = session.client.admin();
    let settings = [
        ("object.store.url", "s3://first"),
        ("backup.interval.ms", "2000"),
        ("backup.window.ms", "600000"),
        ("erase.within.ms", "12000"),
    ];
    while !admin.describe_features().await.is_ok_and(|it| it.level >= LEVEL)
        || admin.alter_cluster_settings(settings.map(owned)).await.is_err()
    {
        session.worker.pause(300).await;
    }
    let mut snapshots = NewTopic::new(SNAPSHOTS, 1);
    snapshots.configs.extend([owned(("keys", "indexed"))]);
    let others = OTHER_TOPICS.map(|it| NewTopic::new(it, 1)).into_iter().chain([snapshots]);
    join_all(others.map(|it| session.worker.create_topic(&session.client, it))).await;
    let mut other = session.fork();
    futures::join!(session.settle(0), other.settle(1));
    session.shared.is_ready.set(session.worker.is_working());
}

/// Trims all records, all but the last, or some.
pub(super) async fn trim(session: &mut Session, topic: usize) {
    let partition = session.worker.rng.u32(..partition_count(topic));
    let Ok(ends) = session.client.list_offsets(NAMES[topic], partition, Position::Latest).await
    else {
        return;
    };
    let end = ends.high_watermark;
    let before = match session.worker.rng.u8(..4) {
        0 => end,
        1 => end.saturating_sub(1),
        _ => session.worker.rng.u64(ends.log_start_offset.min(end)..=end),
    };
    let (span, index) =
        (Span::since(session.shared.tick()), session.shared.model.borrow().trims.len());
    session.shared.model.borrow_mut().trims.push(Trim { topic, partition, before, span });
    if session.client.admin().trim_partition(NAMES[topic], partition, Some(before)).await.is_ok() {
        session.shared.model.borrow_mut().trims[index].span.ended = session.shared.tick();
    }
}

/// Restores the topic under its own name. That loses what was written since the backup, but
/// not what was erased since.
pub(super) async fn restore(session: &mut Session, topic: usize) {
    let complete = session.shared.tick();
    let Ok(backed_up) = back_up(&session.client).await else { return };
    if session.shared.plan.has(Feature::Erasure) && session.one_in(3) {
        session.erase(topic).await;
    }
    session.worker.pause(500).await;
    session.replace(topic, Some((backed_up.at_ms, complete))).await;
}

/// Mends the handler, and has it handle a topic again: by a seek, or as a new group.
async fn seek(session: &mut Session, topic: usize) {
    let (groups, deletes) = (session.client.groups(), session.one_in(3));
    session.shared.is_handler_stopped.send_replace(true);
    for _ in 0..20 {
        session.worker.pause(300).await;
        let (began, starts) = (
            session.shared.tick(),
            (0..PARTITIONS).map(|it| GroupOffset::new(NAMES[topic], it, 0)),
        );
        let moved = match deletes {
            true => groups.delete(HANDLER_GROUP).await,
            false => groups.reset(HANDLER_GROUP, starts.collect()).await,
        };
        if moved.is_ok() {
            let topics = (0..TOPICS.len()).filter(|it| deletes || *it == topic);
            session.shared.model.borrow_mut().seeks.extend(topics.map(|it| (it, began)));
            break;
        }
    }
    mend_handler(session);
    session.shared.is_handler_stopped.send_replace(false);
}

async fn retry_letters(session: &Session) {
    mend_handler(session);
    let letters = session.client.dead_letters(HANDLER_GROUP);
    if let Ok(list) = letters.list().await {
        drop(letters.retry(&list.letters).await);
    }
}

fn mend_handler(session: &Session) {
    session.shared.mended_below.set(session.shared.model.borrow().records.len());
}
