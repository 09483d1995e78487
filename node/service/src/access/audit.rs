//! The audit log: logins, denials and administrative actions, as CloudEvents in the topic `_audit`.
//!
//! Each event is written to the node's own log at once, and queued in memory until the topic's
//! leader has stored it. The topic deduplicates by event id, so resending is harmless.

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use node_core::access::{AUDIT_ID, AUDIT_TOPIC};
use node_core::ids::TopicName;
use parking_lot::Mutex;
use quipu_batch::{BatchBuilder, Compression, Record};
use serde_json::json;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use super::{Operation, Resource};
use crate::error::ApiError;
use crate::{RequestContext, system_topic};
use node_runtime::config::Security;
use node_runtime::env::ConnectionInfo;
use node_runtime::limits;

/// The queue of audit events that are not stored yet.
#[derive(Default)]
pub(super) struct Audit {
    queue: Mutex<Queue>,
    pub(super) has_events: Notify,
}

#[derive(Default)]
struct Queue {
    /// Each event's sender is dropped once the event is stored, which wakes a waiting caller.
    events: VecDeque<(Record, oneshot::Sender<()>)>,
    /// The rate limit's window: when the current second began, and its count of logins and denials
    /// for authenticated and for anonymous callers.
    second: Option<(Instant, [u32; 2])>,
    /// The number of events dropped by the rate limit or because the queue was full.
    dropped: u64,
}

pub(super) fn topic_name() -> TopicName {
    AUDIT_TOPIC.parse().expect("it is a valid name")
}

impl RequestContext {
    /// Authorizes an administrative action, runs it, and records its outcome in the audit log.
    pub async fn run_audited<T>(
        &self,
        operation: Operation,
        resource: Resource<'_>,
        what: impl Display,
        action: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        self.allow(operation, resource)?;
        if self.security_mode() == Security::Off {
            return action.await;
        }
        let mut begun = ActionGuard { ctx: self, what: Some(format!("{resource}: {what}")) };
        let ended = action.await;
        let outcome = ended.as_ref().map_or_else(|error| error.code.as_str_name(), |_| "ok");
        if let Some(stored) = begun.end(outcome) {
            drop(timeout(limits::AUDIT_STORED_WITHIN, stored).await);
        }
        ended
    }

    /// Records a rejected connection in the audit log.
    pub fn record_rejected_connection(&self, connection: &ConnectionInfo, why: &str) {
        self.for_connection(connection, b"", false).record_limited("refusal", why, "denied");
    }

    /// Records a login or a denial, subject to the rate limit.
    pub(super) fn record_limited(&self, kind: &str, what: &str, outcome: &str) {
        let is_allowed = self
            .access_state
            .audit
            .queue
            .lock()
            .admit_limited(self.caller.who == super::Principal::Anonymous);
        if is_allowed {
            self.record(kind, what, outcome);
        }
    }

    /// Records how many events were dropped, if any were.
    pub(super) fn record_dropped(&self) {
        let mut queue = self.access_state.audit.queue.lock();
        if queue.dropped > 0 && queue.events.len() < limits::AUDIT_WAITING_MAX {
            let what = format!("{} events", std::mem::take(&mut queue.dropped));
            drop(queue);
            self.record("gap", &what, "not recorded");
        }
    }

    /// Returns whether the operation would modify the audit topic, which no caller may do.
    pub(super) fn modifies_audit(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let read_only = [Operation::Read, Operation::Describe, Operation::DescribeConfigs];
        resource == Resource::AUDIT && !read_only.contains(&operation) && {
            let metadata = self.bootstrap.cluster_node().map(|node| node.metadata());
            let id = metadata.and_then(|metadata| Some(metadata.topics().get(&topic_name())?.id));
            id.map_or(self.security_mode() > Security::Off, |id| id == AUDIT_ID)
        }
    }

    fn record(&self, kind: &str, what: &str, outcome: &str) -> oneshot::Receiver<()> {
        let who = self.caller.to_string();
        let from = &self.caller.host;
        let client = &self.caller.client;
        let what = &what[..what.floor_char_boundary(limits::AUDIT_TEXT_BYTES_MAX)];
        tracing::info!(kind, who, from, what, outcome, "audit");
        let data =
            json!({ "who": who, "from": from, "client": client, "what": what, "outcome": outcome });
        let event = system_topic::event(self, format!("quipu.audit.{kind}"), who, &data);
        let mut queue = self.access_state.audit.queue.lock();
        let (sender, stored) = oneshot::channel();
        if queue.events.len() >= limits::AUDIT_WAITING_MAX {
            queue.dropped += 1;
        } else if self.security_mode() > Security::Off {
            queue.events.push_back((event, sender));
            self.access_state.audit.has_events.notify_one();
        }
        stored
    }
}

/// An action in progress. Dropping it records the outcome as unknown, so the action is audited even
/// if its caller disconnects.
struct ActionGuard<'a> {
    ctx: &'a RequestContext,
    what: Option<String>,
}

impl ActionGuard<'_> {
    fn end(&mut self, outcome: &str) -> Option<oneshot::Receiver<()>> {
        Some(self.ctx.record("act", &self.what.take()?, outcome))
    }
}

impl Drop for ActionGuard<'_> {
    fn drop(&mut self) {
        self.end("unknown");
    }
}

impl Audit {
    /// Returns the oldest events as one batch, and their number.
    pub(super) fn oldest(&self) -> Option<(Bytes, usize)> {
        let mut batch = BatchBuilder::new(Compression::Lz4, 3 << 20);
        let count = self
            .queue
            .lock()
            .events
            .iter()
            .take_while(|event| batch.push(&event.0).is_ok())
            .count();
        Some((batch.build(None).ok()?, count))
    }

    pub(super) fn stored(&self, count: usize) {
        self.queue.lock().events.drain(..count);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.lock().events.is_empty()
    }
}

impl Queue {
    /// Counts a login or denial, and returns whether it may be queued. Half of the queue is
    /// reserved for administrative actions.
    fn admit_limited(&mut self, is_unauthenticated: bool) -> bool {
        self.second.take_if(|(begun, _)| begun.elapsed() >= Duration::from_secs(1));
        let (_, counts) = self.second.get_or_insert((Instant::now(), [0; 2]));
        let count = &mut counts[usize::from(is_unauthenticated)];
        *count = count.saturating_add(1);
        let is_allowed = *count <= limits::AUDIT_NOTES_PER_S_MAX
            && self.events.len() < limits::AUDIT_WAITING_MAX / 2;
        self.dropped += u64::from(!is_allowed);
        is_allowed
    }
}
