//! A family's restores: chooses a life and a moment that the status offers, watches the new topic
//! appear, and repeats finished requests.

use std::time::Duration;

use anyhow::ensure;
use quipu_client::{BackupStatus, Client, FetchOptions, GroupOffset, RestoreRequest};
use tokio::time::sleep;

use super::{Family, REWOUND_GROUP, STEADY_GROUP, note};
use crate::checkers::lives_keep_their_records::{Life, Source};
use crate::checkers::restores_are_one_step::{Repeat, Sighting};
use crate::workload::Worker;
use crate::workload::backup::now_ms;
use crate::workload::backup::restores::{Begun, Ending, ask, target_of};

/// How often the watcher looks for a topic that is being restored.
const WATCH_EVERY: Duration = Duration::from_millis(25);

/// The restore that has not ended, or whose topic has not been found yet.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    begun: Begun,
    source: Source,
    is_done: bool,
    /// They count only if the restore succeeds.
    sightings: Vec<Sighting>,
}

/// A moment at which a life certainly existed.
#[derive(Debug, Clone, Copy)]
struct Choice {
    source: Source,
    at_ms: u64,
    /// Whether it is the last one of a deleted topic, which the request then leaves out.
    is_implied: bool,
}

impl Family {
    /// Begins a restore under a new name, unless the status offers no moment.
    pub async fn begin_audit(&self, client: &Client, worker: &mut Worker) {
        self.begin_restore(client, &self.new_name(), worker).await;
    }

    /// Returns `false` if the status offers no moment of any life.
    pub(super) async fn begin_restore(
        &self,
        client: &Client,
        target: &str,
        worker: &mut Worker,
    ) -> bool {
        let status = client.admin().backup_status().await.unwrap_or_default();
        let Some(Choice { source, at_ms, is_implied }) =
            self.choose(&status, target, &mut worker.rng)
        else {
            return false;
        };
        let topic = self.name_of(source.life);
        let request = RestoreRequest {
            at_ms: (!is_implied).then_some(at_ms),
            new_name: if topic == target { String::new() } else { target.to_owned() },
            topic,
            ..RestoreRequest::default()
        };
        note(worker, format!("{target} is restored from life {} at {at_ms}", source.life));
        let begun = self.restores.begin(request, at_ms, &status);
        self.pending.replace(Some(Pending {
            begun,
            source,
            is_done: false,
            sightings: Vec::new(),
        }));
        true
    }

    /// Asks for the pending restore once, if there is one. Fails unless it has ended.
    pub async fn drive(&self, client: &Client) -> anyhow::Result<()> {
        let Some(Pending { begun, source, is_done, .. }) = self.pending.borrow().clone() else {
            return Ok(());
        };
        let name = target_of(&begun.request);
        if !is_done {
            let ending = tokio::select! {
                biased;
                ending = self.restores.drive(client, &begun) => ending?,
                never = self.watch(client, name, source) => match never {},
            };
            if ending != Ending::Done {
                self.pending.take();
                self.give_up(name);
                return Ok(());
            }
            self.pending.borrow_mut().iter_mut().for_each(|it| it.is_done = true);
        }
        let topic_id = self.new_id_of(client, name).await?;
        self.sight(client, name, source, "was restored").await?;
        let life = self.open(name, Some(source), topic_id);
        self.details.borrow_mut().entry(life).or_default().restore = Some(begun);
        let sightings = self.pending.take().into_iter().flat_map(|it| it.sightings);
        self.steps.borrow_mut().sightings.extend(sightings);
        drop(self.read(client, life, |_| None).await);
        Ok(())
    }

    /// Sets a group back, and sends the request of a life's restore again.
    pub(super) async fn repeat(&self, client: &Client, life: usize, worker: &mut Worker) {
        let (name, details) = (self.name_of(life), self.details.borrow()[&life].clone());
        let Some(Begun { request, .. }) = &details.restore else { return };
        let (offsets, began_ms) = (vec![GroupOffset::new(&name, 0, 0)], now_ms());
        if client.groups().reset(REWOUND_GROUP, offsets).await.is_err() {
            return;
        }
        let refusal = loop {
            match ask(client, request).await {
                Ok(Ending::Done) => break None,
                Ok(Ending::Refused(why)) => break Some(why),
                Err(_) => worker.pause(200).await,
            }
        };
        let Ok(offset) = offset_of(client, REWOUND_GROUP, &name).await else { return };
        let has_same_id = self.new_id_of(client, &name).await.is_err();
        let refusal = refusal.filter(|_| !self.restores.has_loss_since(began_ms));
        let repeat = Repeat { topic: self.describe(life), refusal, has_same_id, offset };
        self.steps.borrow_mut().repeats.push(repeat);
    }

    /// Prefers the earlier lives of the target's name.
    fn choose(
        &self,
        status: &BackupStatus,
        target: &str,
        rng: &mut fastrand::Rng,
    ) -> Option<Choice> {
        let count = self.observed.borrow().lives.len();
        let mut choices =
            Vec::from_iter((0..count).flat_map(|life| self.choices_in(life, status, rng)));
        let is_own = |choice: &Choice| self.name_of(choice.source.life) == target;
        if choices.iter().any(is_own) && rng.bool() {
            choices.retain(is_own);
        }
        rng.choice(choices)
    }

    /// A moment that `back_up` has reached in a life, one just after its begin, any other, and the
    /// last one if it is deleted; each as far as the status offers it.
    fn choices_in(
        &self,
        life: usize,
        status: &BackupStatus,
        rng: &mut fastrand::Rng,
    ) -> Vec<Choice> {
        let Some((first_ms, last_ms)) = status.since_ms.zip(status.through_ms) else {
            return Vec::new();
        };
        let choice = |at_ms, complete_ms| Choice {
            source: Source { life, complete_ms },
            at_ms,
            is_implied: false,
        };
        let details = &self.details.borrow()[&life];
        let backed_up = rng.choice(&details.backups).map(|it| choice(it.at_ms, it.complete_ms));
        let mut choices = Vec::from_iter(backed_up);
        if let Some(skew_ms) = self.restores.skew_ms {
            let lives = &self.observed.borrow().lives;
            let Life { name, since_ms, until_ms, .. } = &lives[life];
            let start_ms = first_ms.max(since_ms + skew_ms);
            // The moment of the last round is left out: it may have a deletion that began after it.
            let end_ms = until_ms.map_or(last_ms, |ms| last_ms.min(ms - skew_ms));
            for end_ms in
                [end_ms.min(start_ms + 300), end_ms].into_iter().filter(|ms| start_ms < *ms)
            {
                let at_ms = rng.u64(start_ms..end_ms);
                choices.push(choice(at_ms, at_ms - skew_ms));
            }
            let is_deleted = until_ms.is_some()
                && self.names.borrow().contains(name)
                && lives[life + 1..].iter().all(|later| later.name != *name);
            let deleted = status.deleted.iter().rfind(|it| is_deleted && it.topic == *name);
            let at_ms = deleted.map(|it| it.through_ms).filter(|ms| *ms > since_ms + skew_ms);
            choices.extend(at_ms.map(|ms| Choice { is_implied: true, ..choice(ms, ms - skew_ms) }));
        }
        choices.retain(|it| (first_ms..=last_ms).contains(&it.at_ms));
        choices
    }

    /// Polls for the topic as an operator's tool and as a consumer would.
    async fn watch(&self, client: &Client, name: &str, source: Source) -> std::convert::Infallible {
        let describe = async {
            while self.new_id_of(client, name).await.is_err() {
                sleep(WATCH_EVERY).await;
            }
            self.sight(client, name, source, "was described during its restore").await
        };
        let read = async {
            while client.fetch(name, 0, 0, FetchOptions::default()).await.is_err() {
                sleep(WATCH_EVERY).await;
            }
            self.sight(client, name, source, "was read during its restore").await
        };
        drop(futures::join!(describe, read));
        std::future::pending().await
    }

    async fn sight(
        &self,
        client: &Client,
        name: &str,
        source: Source,
        how: &'static str,
    ) -> anyhow::Result<()> {
        let offset = offset_of(client, STEADY_GROUP, name).await?;
        let (observed, details) = (self.observed.borrow(), self.details.borrow());
        let is_offset_due = observed
            .lineage(source.life, source.complete_ms)
            .any(|it| details[&it.life].committed_ms.is_some_and(|ms| ms < it.complete_ms));
        let topic = format!("{name} from {}", observed.describe(source.life));
        if let Some(pending) = &mut *self.pending.borrow_mut() {
            pending.sightings.push(Sighting { topic, how, is_offset_due, offset });
        }
        Ok(())
    }

    /// Fails if the node describes a known life of that name, as one that lags does.
    async fn new_id_of(&self, client: &Client, name: &str) -> anyhow::Result<String> {
        let topic_id = client.admin().describe_topic(name).await?.topic_id;
        ensure!(!self.topic_ids.borrow().contains(&topic_id), "{name} is an earlier topic");
        Ok(topic_id)
    }
}

async fn offset_of(client: &Client, group: &str, topic: &str) -> anyhow::Result<Option<u64>> {
    let offsets = client.groups().fetch(group, &[]).await?;
    Ok(offsets.iter().find(|it| it.topic == topic).map(|it| it.offset))
}
