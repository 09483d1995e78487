//! The end of a run, without faults or writers: everything must answer, catch up and complete.
//!
//! The edges that need an idle partition are here too. A demand that fails is reported, and the
//! others still follow.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use super::followers::FIRST_RULE_GROUP;
use super::{KEYS, PARTITIONS, Session, TAGGED, TOPICS};
use crate::kafka::Isolation;
use crate::model::Feature;
use crate::workload::backup::owned;

const DONE_WITHIN: Duration = Duration::from_secs(25);
const RETRY_BACKOFF: Duration = Duration::from_millis(400);
/// The shortest `offsets.retention.minutes`, and the coordinator's pause between two looks.
const EXPIRES_WITHIN: Duration = Duration::from_secs(90);
/// Enough for the pass that finds a tombstone, and the one that removes it.
const COMPACTS_WITHIN: Duration = Duration::from_secs(5);
/// An open transaction may slow the quickest of several questions by less than this.
const END_OFFSET_DELAY_MAX: Duration = Duration::from_millis(120);

impl Session {
    pub(super) async fn finish(mut self) {
        for topic in (0..TOPICS.len()).chain(self.shared.plan.has_tags.then_some(TAGGED)) {
            let mut own = self.fork();
            let settle = async move || own.settle(topic).map(Ok).await;
            if !require(&self, "topic-not-replaced", DONE_WITHIN * 2, settle).await {
                return;
            }
        }
        self.shared.is_handler_stopped.send_replace(false);
        let (handler, rules) = (self.fork().handle(), self.fork().run_rules().boxed_local());
        let follow = async {
            tokio::select! {
                biased;
                () = rules => {}
                () = await_rules(self.fork()).boxed_local() => {}
            }
            try_edges(&mut self).boxed_local().await;
        };
        tokio::select! {
            biased;
            () = follow => {}
            () = handler.boxed_local() => {}
        }
    }
}

async fn try_edges(session: &mut Session) {
    ask_until_answered(session).await;
    for topic in 0..TOPICS.len() {
        require(session, "handler-stalled", DONE_WITHIN, async || {
            await_handler(session, topic).await
        })
        .await;
    }
    let topic = session.worker.rng.usize(..TOPICS.len());
    time_end_offset(session, topic).boxed_local().await;
    if session.shared.plan.has(Feature::Erasure) {
        // Its key is most likely that of the partition's last record.
        session.erase(1 - topic).boxed_local().await;
    }
    if session.shared.plan.has(Feature::Compaction) {
        session.compact_soon(topic).await;
        let key = session.worker.rng.u32(..KEYS);
        session.append_one(topic, key, true).await;
        sleep(COMPACTS_WITHIN).await;
    }
    if !session.shared.model.borrow().erasures.is_empty() {
        let complete = async || {
            let erasures = session.client.admin().integrity().await?.erasures;
            let open = erasures.iter().find(|it| it.done_ms.is_none());
            ensure!(open.is_none(), "{open:?}");
            Ok(())
        };
        if require(session, "erasure-not-complete", DONE_WITHIN * 2, complete).await {
            drop(session.note_copies(true).boxed_local().await);
        }
    }
    ask_until_answered(session).await;
    for topic in 0..TOPICS.len() {
        session.settle(topic).await;
    }
}

async fn ask_until_answered(session: &mut Session) {
    let mut questions = Vec::new();
    for topic in 0..TOPICS.len() {
        session.settle(topic).await;
        for (path, it) in
            Feature::paths().flat_map(|path| (0..PARTITIONS).map(move |it| (path, it)))
        {
            questions.push((session.fork(), path, (topic, it)));
        }
    }
    let answers = join_all(questions.into_iter().map(|(mut own, path, place)| {
        let answer = retry(DONE_WITHIN, async move || own.fork().ask(path, place).await);
        answer
            .map(move |it| it.err().map(|it| format!("{path:?} of {place:?}: {it:#}")))
            .boxed_local()
    }));
    let failures = Vec::from_iter(answers.await.into_iter().flatten());
    if !failures.is_empty() {
        session.shared.report("read-path-fails", failures.join("; "));
    }
    if session.shared.plan.has_tags {
        session.settle(TAGGED).await;
        let mut own = session.fork();
        require(session, "read-path-fails", DONE_WITHIN, async || own.ask_tagged().await).await;
        session.settle(TAGGED).await;
    }
}

async fn await_handler(session: &Session, topic: usize) -> anyhow::Result<()> {
    let (records, audit) =
        (session.read_topics(&[TOPICS[topic]]).await?, session.audit(topic).await?);
    let next = records.iter().find(|it| audit.offsets.get(&it.partition) <= Some(&it.offset));
    let next = next.map(|it| (it.partition, it.offset));
    ensure!(next.is_none(), "in topic {topic} the group has {:?}, before {next:?}", audit.offsets);
    Ok(())
}

/// The rules must catch up, and go on when their offsets are gone and one partition is written.
async fn await_rules(mut session: Session) {
    if !note_outputs(&session).await || !session.shared.plan.has(Feature::Expiry) {
        return;
    }
    if session.shared.plan.waits_for_expiry {
        let (admin, groups) = (session.client.admin(), session.client.groups());
        let expire = async || {
            admin.alter_cluster_settings([owned(("offsets.retention.minutes", "1"))]).await?;
            sleep(Duration::from_secs(5)).await;
            // The group of a rule that runs need not expire.
            ensure!(groups.fetch(FIRST_RULE_GROUP, &[]).await?.is_empty(), "it has offsets");
            Ok(())
        };
        drop(retry(EXPIRES_WITHIN, expire).await);
        session.shared.model.borrow_mut().expiries.push(session.shared.tick());
    } else {
        drop(session.delete_offsets().await);
    }
    for _ in 0..2 {
        sleep(Duration::from_secs(1)).await;
        session.append_one(0, 0, false).await;
    }
    note_outputs(&session).await;
}

/// Returns whether the outputs have become complete.
async fn note_outputs(session: &Session) -> bool {
    let mut last = None;
    let complete = async || {
        let missing = last.insert(session.outputs().await?).missing();
        ensure!(missing.is_none(), "{missing:?}");
        Ok(())
    };
    let result = retry(DONE_WITHIN, complete).await;
    if let (Err(error), None) = (&result, &last) {
        session.shared.report("outputs-not-read", format!("the outputs of rules: {error}"));
    }
    session.shared.model.borrow_mut().outputs.extend(last);
    drop(session.group_offsets(FIRST_RULE_GROUP).await);
    result.is_ok()
}

/// Compares the time that each isolation level takes to learn the end of an open transaction.
async fn time_end_offset(session: &mut Session, topic: usize) -> Option<()> {
    let draft = session.draft_one(topic, 0, Feature::KafkaTransaction, false);
    let mut producer = session.init(topic, "timer".to_owned()).await?;
    session.send(&mut producer, &draft).await?;
    let (mut brokers, partition) = (session.brokers(TOPICS[topic]), super::partition_of(0));
    let mut quickest = [Duration::MAX; 2];
    for _ in 0..4 {
        let levels = [Isolation::ReadUncommitted, Isolation::ReadCommitted];
        for (quickest, isolation) in quickest.iter_mut().zip(levels) {
            let began = Instant::now();
            brokers.end_for(partition.cast_signed(), isolation).await.ok()?;
            *quickest = began.elapsed().min(*quickest);
        }
    }
    if quickest[1] > quickest[0] + END_OFFSET_DELAY_MAX {
        let [uncommitted, committed] = quickest;
        let what = format!("read_committed takes {committed:?}, and the other {uncommitted:?}");
        session.shared.report("end-offset-waits", what);
    }
    producer.end(false).await.ok()
}

/// Reports the last error unless an attempt succeeds in time.
async fn require(
    session: &Session,
    kind: &'static str,
    within: Duration,
    attempt: impl AsyncFnMut() -> anyhow::Result<()>,
) -> bool {
    let result = retry(within, attempt).await;
    result.map_err(|error| session.shared.report(kind, format!("{error:#}"))).is_ok()
}

async fn retry(
    within: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (deadline, mut last) = (Instant::now() + within, anyhow!("no answer in time"));
    while Instant::now() < deadline {
        match timeout_at(deadline, Box::pin(attempt())).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => last = error,
            Err(_) => break,
        }
        sleep(RETRY_BACKOFF).await;
    }
    Err(last)
}
