//! Keeps a webhook from posting events that were erased after it fetched them.
//!
//! A key's digest does not tell its erased events from its later ones. So the member ends at the
//! first event of an erased key, and the next member fetches what is left. A member that must end
//! for this reason is *stale*.

use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use quipu_client::{ConsumedRecord, DeadLetters, HandlerError};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::erased::Erased;
use crate::rule::Rule;
use crate::runner::Context;

const ASK_EVERY: Duration = Duration::from_secs(1);
/// The first member begins after this time even if the cluster has not answered.
const BEGIN_WITHIN: Duration = Duration::from_secs(2);
/// Limits the digests in memory. A new member needs none of them.
const KEYS_MAX: usize = 100_000;

/// The erasures since the current member has begun.
pub(super) struct ErasureWatch<'a> {
    context: &'a Context,
    rule: &'a Rule,
    erased: Mutex<Erased>,
    stale: Notify,
}

impl<'a> ErasureWatch<'a> {
    /// Call it BEFORE the first fetch.
    pub(super) async fn begin(context: &'a Context, rule: &'a Rule) -> Self {
        let watch = ErasureWatch { context, rule, erased: Mutex::default(), stale: Notify::new() };
        drop(timeout(BEGIN_WITHIN, watch.ask()).await);
        watch.forget();
        watch
    }

    /// Call it when no fetched event is left.
    pub(super) fn forget(&self) {
        self.erased.lock().clear();
        self.stale.notified().now_or_never();
    }

    /// Follows the erasures, and returns when the member must end.
    pub(super) async fn until_stale(&self) {
        let follow = async {
            while self.erased.lock().key_count() <= KEYS_MAX {
                sleep(ASK_EVERY).await;
                self.ask().await;
            }
        };
        tokio::select! {
            biased;
            () = self.stale.notified() => {}
            () = follow => {}
        }
    }

    /// Postpones an event that may be erased, and has the member end.
    pub(super) fn check(&self, record: &ConsumedRecord) -> Result<(), HandlerError> {
        if self.erased.lock().may_have(&record.topic, &record.view()) {
            self.stale.notify_one();
            return Err(HandlerError::postponed(ASK_EVERY));
        }
        Ok(())
    }

    /// Fetches new erasures. Deliveries continue if the cluster can't list them.
    async fn ask(&self) {
        let Self { context, rule, .. } = self;
        let letters = format!("{}{}", rule.group, DeadLetters::TOPIC_SUFFIX);
        let topics = Vec::from_iter(rule.from.iter().chain([&letters]).map(String::as_str));
        let after_id = self.erased.lock().id_last;
        match Erased::after(&context.client, &topics, after_id).await {
            Ok(Some(later)) => self.erased.lock().extend(later),
            Ok(None) => {}
            Err(error) => context.warn(rule, &format!("it may post erased events: {error}")),
        }
    }
}
