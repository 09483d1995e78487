//! Sends the requests of restores, and collects their refusals with all that may explain one.
//!
//! The cluster runs one restore at a time, so the workload's clients wait for each other here.

use std::cell::RefCell;
use std::rc::Rc;

use anyhow::{bail, ensure};
use quipu_client::{AdminError, BackupGap, BackupStatus, Client, Code, ErrorCode, RestoreRequest};

use super::now_ms;
use super::store::StoreOperator;
use crate::checkers::offered_moments_are_restored::{self, Gap, Observed, Refusal, Span, overlap};
use crate::nemesis::FaultCounts;
use crate::violation::Violation;

pub(super) struct Restores {
    pub store: Rc<StoreOperator>,
    /// How far any clock is from the truth; `None` if clocks jump.
    pub skew_ms: Option<u64>,
    observed: RefCell<Observed>,
}

/// A restore of a moment that a status has offered.
#[derive(Debug, Clone)]
pub(super) struct Begun {
    pub request: RestoreRequest,
    pub began_ms: u64,
    /// That of the request, or the one that the status has named for a deleted topic.
    at_ms: u64,
    gaps: Vec<Gap>,
    /// Its index in [`Observed::changes`].
    change: usize,
}

/// How a restore has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::workload) enum Ending {
    Done,
    Refused(String),
}

impl Restores {
    pub(super) fn new(store: Rc<StoreOperator>, skew_ms: Option<u64>) -> Self {
        let observed = Observed { window_ms: store.plan.window_ms, skew_ms, ..Observed::default() };
        Self { store, skew_ms, observed: RefCell::new(observed) }
    }

    /// `at_ms` is between the ends that `status` offers. It may be in one of its gaps, so that
    /// those must have causes.
    pub(super) fn begin(
        &self,
        request: RestoreRequest,
        at_ms: u64,
        status: &BackupStatus,
    ) -> Begun {
        let change = self.begin_change(target_of(&request));
        Begun { request, began_ms: now_ms(), at_ms, gaps: gaps_of(status), change }
    }

    /// Asks once. Fails if the restore has not ended.
    pub(super) async fn drive(&self, client: &Client, begun: &Begun) -> anyhow::Result<Ending> {
        let ending = ask(client, &begun.request).await?;
        if let Ending::Refused(why) = &ending
            && !self.may_have_met_a_late_request(begun, why)
        {
            let (asked, status) =
                (begun.began_ms..=now_ms(), client.admin().backup_status().await?);
            self.observed.borrow_mut().refusals.push(Refusal {
                topic: begun.request.topic.clone(),
                at_ms: begun.at_ms,
                asked,
                why: why.clone(),
                // A deleted topic that has left the window is simply unknown.
                is_called_too_old: begun.request.at_ms.is_none()
                    || says_too_old(why)
                    || status.since_ms > Some(begun.at_ms),
                gaps: [begun.gaps.clone(), gaps_of(&status)].concat(),
            });
        }
        self.end_change(begun.change);
        Ok(ending)
    }

    /// Deletes a topic, and notes that its last records may be missing from the backup.
    pub(super) async fn delete(&self, client: &Client, topic: &str) -> Result<(), AdminError> {
        let change = self.begin_change(topic);
        client.admin().delete_topic(topic).await?;
        self.end_change(change);
        Ok(())
    }

    /// Whether the store has lacked an object since that time.
    pub(super) fn has_loss_since(&self, since_ms: u64) -> bool {
        self.store.losses().iter().any(|loss| overlap(loss, &(since_ms..=now_ms())))
    }

    pub(super) fn note_purge(&self, span: Span) {
        self.observed.borrow_mut().purges.push(span);
    }

    pub(super) fn check(&self, faults: &mut FaultCounts) -> Vec<Violation> {
        let observed = Observed { losses: self.store.losses(), ..self.observed.take() };
        faults.count("restores refused", observed.refusals.len() as u64);
        offered_moments_are_restored::check(&observed)
    }

    /// A retry of an earlier restore may arrive after its topic's deletion, and make it again.
    fn may_have_met_a_late_request(&self, begun: &Begun, why: &str) -> bool {
        let target = target_of(&begun.request);
        let changes = &self.observed.borrow().changes[..begun.change];
        // One of them is the deletion.
        says_exists(why) && changes.iter().filter(|(topic, _)| topic == target).count() > 1
    }

    fn begin_change(&self, topic: &str) -> usize {
        let changes = &mut self.observed.borrow_mut().changes;
        changes.push((topic.to_owned(), now_ms()..=u64::MAX));
        changes.len() - 1
    }

    fn end_change(&self, change: usize) {
        let (_, span) = &mut self.observed.borrow_mut().changes[change];
        *span = *span.start()..=now_ms();
    }
}

/// Sends a request once. Fails if its restore has not ended, or not begun.
pub(in crate::workload) async fn ask(
    client: &Client,
    request: &RestoreRequest,
) -> anyhow::Result<Ending> {
    let target = target_of(request);
    match client.admin().restore(request).await {
        Ok(progress) => ensure!(progress.done, "the restore of {target} is at {progress:?}"),
        Err(error) if is_refusal(&error) => return Ok(Ending::Refused(error.to_string())),
        Err(error) => bail!("the restore of {target} has got: {error}"),
    }
    Ok(Ending::Done)
}

/// The name of the topic that a request makes.
pub(super) fn target_of(request: &RestoreRequest) -> &str {
    if request.new_name.is_empty() { &request.topic } else { &request.new_name }
}

fn is_refusal(error: &AdminError) -> bool {
    error.code() == Code::Server(ErrorCode::InvalidArgument)
        && !error.to_string().contains("another restore is running")
}

fn says_too_old(refusal: &str) -> bool {
    refusal.contains("the backup begins at")
}

fn says_exists(refusal: &str) -> bool {
    refusal.contains(" exists")
}

fn gaps_of(status: &BackupStatus) -> Vec<Gap> {
    let gap = |it: &BackupGap| Gap {
        topic: it.topic.clone(),
        after_ms: it.after_ms,
        before_ms: it.before_ms,
    };
    status.gaps.iter().map(gap).collect()
}
