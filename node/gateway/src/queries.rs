//! Get, trace, state, history and diff, within a node's limits. `quipu_query` and the client
//! library compute them, as they do for the command line.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use quipu_cel::Fold;
use quipu_client::{ConsumedRecord, ErrorCode, Loaded, Moment};
use quipu_query::folded::{Change, FoldLimits, Folded};
use quipu_query::state::{Difference, KeyQuery, StateError};
use quipu_query::summary::EventSummary;
use quipu_query::trace::causal_order;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::error::Converted as _;
use crate::event::Event;
use crate::session::Session;
use node_runtime::limits;
use node_service::ApiResult;
use node_service::access::{self, Meter, Operation};
use node_service::error::ApiError;
use node_service::large::off_runtime;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchKind {
    Get,
    Trace,
}

pub struct Search {
    pub kind: SearchKind,
    pub id: String,
    /// Empty: all topics with `events=indexed` that the caller may read.
    pub topics: Vec<String>,
    pub limit: usize,
}

pub struct Found {
    pub events: Vec<Event>,
    pub is_truncated: bool,
}

/// A key, and how its events become a state.
pub struct KeyFold {
    pub topic: String,
    pub key: Bytes,
    /// `None` merges the events' data.
    pub rules: Option<String>,
}

#[derive(Default)]
pub struct FoldResult<T> {
    pub result: T,
    /// The last version that the result covers.
    pub version: u64,
    pub warnings: Vec<String>,
}

pub struct History {
    pub revisions: Vec<Revision>,
    pub has_more: bool,
}

/// What one event has changed.
pub struct Revision {
    pub version: u64,
    pub event: EventSummary,
    /// A list of [`Change`].
    pub changes: Box<RawValue>,
}

/// Resolves to `None` for a key that was never written.
type Folding<'a, T> = BoxFuture<'a, ApiResult<Option<FoldResult<T>>>>;

impl Session {
    pub fn search(&self, search: Search) -> BoxFuture<'_, ApiResult<Found>> {
        let query = async move {
            let Search { kind, id, topics, limit } = search;
            let topics = if topics.is_empty() { self.indexed_topics().await? } else { topics };
            for topic in &topics {
                self.topic(Operation::Read, topic).await?;
            }
            if id.is_empty() {
                return Err(ApiError::invalid("id: is empty"));
            }
            let index = self.client.events_in(&topics).boxed().await.converted()?;
            let index = index.with_bytes_max(limits::PAGE_BYTES_MAX);
            let found = match kind {
                SearchKind::Get => index.get_up_to(id, limit).boxed().await.converted()?,
                SearchKind::Trace => index.trace(id, limit).boxed().await.converted()?,
            };
            let mut events = self.decode(found.records().to_vec()).await?;
            if kind == SearchKind::Trace {
                sort_by_causes(&mut events, found.events());
            }
            Ok(Found { events, is_truncated: found.is_cut() })
        };
        self.limited(&self.gateway.searches, query.boxed())
    }

    pub fn state(&self, of: KeyFold, at: Moment) -> Folding<'_, Value> {
        let query = async move {
            let Some((query, loaded)) = self.load(of, at, Moment::Now).await? else {
                return Ok(None);
            };
            let warnings = query.warnings(&loaded);
            Ok(Some(FoldResult { result: loaded.state.json, version: loaded.version, warnings }))
        };
        self.limited(&self.gateway.folds, query.boxed())
    }

    /// The changes of up to `limit` events after `from`.
    pub fn history(
        &self,
        of: KeyFold,
        from: Moment,
        to: Moment,
        limit: u64,
    ) -> Folding<'_, History> {
        let query = async move {
            let Some((mut query, mut loaded)) = self.load(of, from, to).await? else {
                return Ok(None);
            };
            let end = match to {
                Moment::Now => query.version().boxed().await.converted()?,
                Moment::Version(version) => version,
                Moment::Time(_) => query.state(to).await.converted()?.version,
            };
            let (mut revisions, mut bytes) = (Vec::new(), 0);
            let mut each = |version, event: &EventSummary, changes: Vec<Change<'_>>| {
                if bytes < limits::PAGE_BYTES_MAX {
                    let changes = to_raw_value(&changes).expect("they are made of JSON");
                    bytes += changes.get().len() + event.text_bytes();
                    revisions.push(Revision { version, event: event.clone(), changes });
                }
            };
            let page_end = Moment::Version(end.min(loaded.version + limit));
            query.history(&mut loaded, page_end, &mut each).await.converted()?;
            let version = revisions.last().map_or(loaded.version, |last| last.version);
            let result = History { revisions, has_more: version < end };
            Ok(Some(FoldResult { result, version, warnings: query.warnings(&loaded) }))
        };
        self.limited(&self.gateway.folds, query.boxed())
    }

    pub fn diff(&self, of: KeyFold, from: Moment, to: Moment) -> Folding<'_, Vec<Difference>> {
        let query = async move {
            let Some((mut query, mut loaded)) = self.load(of, from, to).await? else {
                return Ok(None);
            };
            let (mut result, mut bytes) = (Vec::new(), 0);
            for difference in query.diff(&mut loaded, to).await.converted()? {
                bytes += difference.event.text_bytes();
                if bytes > limits::API_BODY_BYTES_MAX {
                    return Err(ApiError::invalid(
                        "the diff is too large for a node; use `quipu diff`",
                    ));
                }
                result.push(difference);
            }
            Ok(Some(FoldResult {
                result,
                version: loaded.version,
                warnings: query.warnings(&loaded),
            }))
        };
        self.limited(&self.gateway.folds, query.boxed())
    }

    /// Loads the state at `from`, which must not be later than `to`.
    async fn load(
        &self,
        of: KeyFold,
        from: Moment,
        to: Moment,
    ) -> ApiResult<Option<(KeyQuery, Loaded<Folded>)>> {
        // Half the time, so that a slow fold gets its own error, not one that invites a retry.
        let deadline = Instant::now() + limits::QUERY_WITHIN / 2;
        self.topic(Operation::Read, &of.topic).await?;
        let empty = Folded::new(of.rules.as_deref().map(compile).transpose()?.unwrap_or_default());
        let empty = empty.within(FoldLimits { values_max: limits::STATE_VALUES_MAX, deadline });
        let mut query = KeyQuery::new(&self.client, &of.topic, of.key, empty, None);
        match query.state(from).await {
            Err(StateError::UnknownKey { .. }) => Ok(None),
            Ok(loaded) if loaded.is_after(to) => Err(ApiError::invalid("from: is later than `to`")),
            loaded => Ok(Some((query, loaded.converted()?))),
        }
    }

    async fn indexed_topics(&self) -> ApiResult<Vec<String>> {
        let mut topics = Vec::new();
        for (name, topic) in self.fresh_metadata().await?.topics() {
            if topic.config.events.indexed && self.ctx.may(Operation::Read, access::topic(name))? {
                topics.push(name.to_string());
            }
        }
        if topics.is_empty() {
            return Err(ApiError::invalid(
                "no topic that you may read has the setting events=indexed",
            ));
        }
        Ok(topics)
    }

    /// Runs a query off the threads of Raft, within the limits on their number and time.
    fn limited<'a, T: Send + 'a>(
        &'a self,
        permits: &'a Semaphore,
        query: BoxFuture<'a, ApiResult<T>>,
    ) -> BoxFuture<'a, ApiResult<T>> {
        let admitted = async move {
            self.ctx.throttle(Meter::BytesOut, 0).await?;
            let _permit = permits.acquire().await;
            off_runtime(query, || true).await
        };
        let late = |_| Err(ApiError::new(ErrorCode::TimedOut, "the query took too long"));
        let in_time =
            timeout(limits::QUERY_WITHIN, admitted).map(move |it| it.unwrap_or_else(late));
        self.ctx.unless_stopped(in_time).boxed()
    }
}

fn compile(rules: &str) -> ApiResult<Fold> {
    if rules.lines().count() > limits::FOLD_LINES_MAX {
        return Err(ApiError::invalid(format!(
            "fold: has more than {} lines",
            limits::FOLD_LINES_MAX
        )));
    }
    Fold::new(rules).map_err(|error| ApiError::invalid(format!("fold: {}", error.shown_in(rules))))
}

/// Sorts `events`, whose links are those of `linked`, and sets their causes.
fn sort_by_causes(events: &mut [Event], linked: &[ConsumedRecord]) {
    let at = |record: &ConsumedRecord| (record.topic.clone(), record.partition, record.offset);
    let steps = causal_order(linked).into_iter().enumerate();
    let steps = BTreeMap::from_iter(steps.map(|(row, step)| (at(step.record), (row, step.cause))));
    events.sort_by_cached_key(|event| steps[&at(&event.record)].0);
    events.iter_mut().for_each(|event| event.cause = steps[&at(&event.record)].1);
}
