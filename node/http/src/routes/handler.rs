//! The calls with which a member's handler keeps dead letters (docs/handlers.md). The client
//! libraries make them; `letters` has the calls for operators.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::FutureExt as _;
use node_gateway::{Handler, Step};
use quipu_client::letter_index::{Backlog, Begun, Sequence, record_of_event};
use quipu_client::{ConsumedRecord, DeadLetter, ErrorCode, TopicPartition};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::Caller;
use crate::extract::{GroupPath, Json, Path};
use crate::outgoing::{Event, Key};
use crate::problem::{Problem, Reply};
use node_runtime::limits;
use node_service::error::ApiError;

/// A page of sequences ends with the key that reaches this size.
const KEYS_BYTES: usize = 1 << 20;

/// The topic that a member reads.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct HandledTopic {
    #[schema(example = "flights")]
    name: String,
    /// If the topic has another id by now, the call gets UNKNOWN_TOPIC.
    id: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PartitionPosition {
    partition: u32,
    /// The next offset that the member reads.
    position: u64,
}

/// The events of one key in one partition, or the one event without a key at `offset`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EventSequence {
    partition: u32,
    key: Option<String>,
    /// Instead of `key`, if that is not UTF-8.
    key_base64: Option<String>,
    /// 0 if there is a key.
    offset: u64,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HandlerPartitions {
    topic: HandledTopic,
    partitions: Vec<PartitionPosition>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct HandlerStart {
    /// The partitions whose last owner has crashed without any progress. Mark each call there until
    /// the committed offset has moved.
    stuck: Vec<u32>,
    crashes: Vec<EventCrashes>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EventCrashes {
    partition: u32,
    offset: u64,
    /// The marked calls for this event that have not returned.
    count: u32,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HandlerMark {
    topic: HandledTopic,
    crashes: EventCrashes,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SequencesQuery {
    topic: HandledTopic,
    partitions: Vec<PartitionPosition>,
    /// Whether events wait behind the dead letters of their key.
    in_order: bool,
    /// Only the sequences that have a letter to handle.
    due: bool,
    /// The last sequence of the previous page.
    after: Option<EventSequence>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct SequencePage {
    sequences: Vec<EventSequence>,
    more: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StepQuery {
    topic: HandledTopic,
    sequence: EventSequence,
    /// Its first events that the member has read and not finished, ascending; at most 10,000.
    offsets: Vec<u64>,
    /// The next offset that the member reads in the partition.
    position: u64,
    in_order: bool,
    /// The first event as it was read. Send it after OFFSET_OUT_OF_RANGE: retention has deleted it.
    #[schema(value_type = Option<Object>)]
    event: Option<Box<RawValue>>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct HandlerStep {
    /// `event`: handle the first of `offsets`. `letter`: handle the letter's event. `stored`: ask
    /// again. `wait`: there is nothing to do.
    action: &'static str,
    /// So many of `offsets` are finished: they now wait as dead letters.
    stored: usize,
    /// The letter of the event to handle, if it has one.
    letter: Option<DueLetter>,
    /// Whether the sequence has letters. If not, its events need no further step.
    held: bool,
}

#[derive(Serialize, ToSchema)]
struct DueLetter {
    origin: String,
    attempts: u32,
    crashes: u32,
    /// Only with the action `letter`.
    event: Option<Event>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct HandlerResult {
    topic: HandledTopic,
    partition: u32,
    offset: u64,
    /// The event's letter, if a step has named one.
    origin: Option<String>,
    /// Without it the event is handled, and its letter is removed.
    failure: Option<HandlerFailure>,
    /// The event as it was read. Send it after OFFSET_OUT_OF_RANGE: retention has deleted it.
    #[schema(value_type = Option<Object>)]
    event: Option<Box<RawValue>>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct HandlerFailure {
    /// With those that its letter had.
    attempts: u32,
    error: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct FailedLetter {
    /// `null` if the event is handled, compacted or erased, or its letter was dropped.
    origin: Option<String>,
}

/// Begin to handle partitions. Creates the topic of the dead letters.
#[utoipa::path(post, path = "/v1/groups/{group}/handler/begin", tag = "handlers",
    params(GroupPath), request_body = HandlerPartitions,
    responses((status = 200, body = HandlerStart)))]
pub(super) async fn begin_handling(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(HandlerPartitions { topic, partitions }): Json<HandlerPartitions>,
) -> Reply<Json<HandlerStart>> {
    let handler = session.handler(&path.group, (&topic.name, &topic.id), true).boxed().await?;
    let starts = positions(&handler, &partitions)?;
    let mut start = HandlerStart { stuck: Vec::new(), crashes: Vec::new() };
    for ((it, _), begun) in starts.iter().zip(handler.index.begin(&starts).boxed().await) {
        let (partition, Some(Begun { is_stuck, crashes })) = (it.partition, begun) else {
            let message = format!(
                "{}.dead-letters has not stored that its letters are to be handled again",
                path.group
            );
            return Err(ApiError::new(ErrorCode::TimedOut, message).into());
        };
        start.stuck.extend(is_stuck.then_some(partition));
        let counts = crashes.into_iter();
        start.crashes.extend(counts.map(|(offset, count)| EventCrashes {
            partition,
            offset,
            count,
        }));
    }
    Ok(Json(start))
}

/// Say that no call of the handler runs for these partitions any more.
#[utoipa::path(post, path = "/v1/groups/{group}/handler/end", tag = "handlers",
    params(GroupPath), request_body = HandlerPartitions, responses((status = 204)))]
pub(super) async fn end_handling(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(HandlerPartitions { topic, partitions }): Json<HandlerPartitions>,
) -> Reply<StatusCode> {
    let handler = topic.handler(&session, &path).await?;
    let partitions = positions(&handler, &partitions)?.into_iter().map(|(it, _)| it);
    handler.index.end(&Vec::from_iter(partitions)).boxed().await;
    Ok(StatusCode::NO_CONTENT)
}

/// Set an event's count of crashes: one higher before a call, and to 0 when that has returned.
#[utoipa::path(post, path = "/v1/groups/{group}/handler/mark", tag = "handlers",
    params(GroupPath), request_body = HandlerMark, responses((status = 204)))]
pub(super) async fn mark_call(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(HandlerMark { topic, crashes }): Json<HandlerMark>,
) -> Reply<StatusCode> {
    let handler = topic.handler(&session, &path).await?;
    let partition = handler.partition(crashes.partition)?;
    handler.index.set_crashes(&partition, crashes.offset, crashes.count).boxed().await;
    Ok(StatusCode::NO_CONTENT)
}

/// List the sequences that have dead letters. The events of all others need no step.
#[utoipa::path(post, path = "/v1/groups/{group}/handler/sequences", tag = "handlers",
    params(GroupPath), request_body = SequencesQuery,
    responses((status = 200, body = SequencePage)))]
pub(super) async fn list_sequences(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(query): Json<SequencesQuery>,
) -> Reply<Json<SequencePage>> {
    let handler = query.topic.handler(&session, &path).await?;
    let after = query.after.map(|it| it.of(&handler)).transpose()?;
    let partitions = positions(&handler, &query.partitions)?;
    let (mut sequences, mut bytes) = (Vec::new(), 0);
    let limit = limits::PAGE_ITEMS_MAX as usize;
    for (partition, position) in partitions {
        let first = match &after {
            Some(after) if after.topic_partition > partition => continue,
            Some(after) if after.topic_partition == partition => after.clone(),
            _ => Sequence::new(partition, None, 0),
        };
        let idle = Backlog { position, in_order: query.in_order, ..Backlog::default() };
        // Two more: `after` is left out, and one shows that there are more.
        for sequence in handler.index.sequences(&first, query.due.then_some(idle), limit + 2) {
            if sequences.len() == limit || bytes >= KEYS_BYTES {
                return Ok(Json(SequencePage { sequences, more: true }));
            } else if after.as_ref() != Some(&sequence) {
                bytes += sequence.key.as_ref().map_or(0, |key| key.len());
                let Key { key, key_base64 } = Key::of(sequence.key.as_deref());
                let (partition, offset) = (sequence.topic_partition.partition, sequence.offset);
                sequences.push(EventSequence { partition, key, key_base64, offset });
            }
        }
    }
    Ok(Json(SequencePage { sequences, more: false }))
}

/// Ask what follows in a sequence that has dead letters. Stores the events that must wait.
#[utoipa::path(post, path = "/v1/groups/{group}/handler/step", tag = "handlers",
    params(GroupPath), request_body = StepQuery, responses((status = 200, body = HandlerStep)))]
pub(super) async fn next_step(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(StepQuery { topic, sequence, offsets, position, in_order, event }): Json<StepQuery>,
) -> Reply<Json<HandlerStep>> {
    let most = limits::PAGE_ITEMS_MAX;
    if offsets.len() > most as usize || !offsets.is_sorted_by(|one, next| one < next) {
        return Err(Problem::invalid(format!("offsets: must ascend, and be at most {most}")));
    }
    let mut handler = topic.handler(&session, &path).await?;
    handler.copy = copy_of(event.as_deref())?;
    let (index, sequence) = (&handler.index, sequence.of(&handler)?);
    let backlog =
        Backlog { first: offsets.first().copied(), count: offsets.len(), position, in_order };
    let due = |letter: &DeadLetter, event| DueLetter {
        origin: letter.origin(),
        attempts: letter.attempts,
        crashes: index.crashes(&sequence.topic_partition, letter.record.offset),
        event,
    };
    let (action, stored, letter) = match handler.step(&sequence, backlog, &offsets).boxed().await? {
        Step::Event(letter) => ("event", 0, letter.map(|letter| due(&letter, None))),
        Step::Letter(letter) => {
            let letters = [letter];
            let event = session.letter_events(index, &letters).boxed().await?.pop().flatten();
            ("letter", 0, Some(due(&letters[0], event.as_ref().map(Event::of))))
        }
        Step::Stored(count) => ("stored", count, None),
        Step::Wait => ("wait", 0, None),
    };
    Ok(Json(HandlerStep { action, stored, letter, held: stored > 0 || index.holds(&sequence) }))
}

/// Report that the handler has given up on an event, or has handled one that had a letter.
#[utoipa::path(post, path = "/v1/groups/{group}/handler/result", tag = "handlers",
    params(GroupPath), request_body = HandlerResult,
    responses((status = 200, body = FailedLetter)))]
pub(super) async fn report_result(
    session: Caller,
    Path(path): Path<GroupPath>,
    Json(result): Json<HandlerResult>,
) -> Reply<Json<FailedLetter>> {
    let mut handler = result.topic.handler(&session, &path).await?;
    handler.copy = copy_of(result.event.as_deref())?;
    let origin = match (result.failure, result.origin) {
        (Some(HandlerFailure { attempts, error }), origin) => {
            let place = (result.partition, result.offset);
            handler.fail(place, origin.as_deref(), (attempts, error)).boxed().await?
        }
        (None, Some(origin)) => {
            let letter = handler.index.get(&origin).boxed().await?;
            handler.index.topic.remove(letter.as_slice()).boxed().await.map(|()| None)?
        }
        (None, None) => return Err(Problem::invalid("body: needs `origin` or `failure`")),
    };
    Ok(Json(FailedLetter { origin }))
}

impl HandledTopic {
    async fn handler(&self, session: &Caller, path: &GroupPath) -> Reply<Handler> {
        Ok(session.handler(&path.group, (&self.name, &self.id), false).boxed().await?)
    }
}

impl EventSequence {
    fn of(self, handler: &Handler) -> Reply<Sequence> {
        let decoded = self.key_base64.map(|text| BASE64.decode(text)).transpose();
        let decoded = decoded.map_err(|error| Problem::invalid(format!("key_base64: {error}")))?;
        let key = decoded.or(self.key.map(String::into_bytes));
        Ok(Sequence::new(handler.partition(self.partition)?, key.as_deref(), self.offset))
    }
}

fn copy_of(event: Option<&RawValue>) -> Reply<Option<ConsumedRecord>> {
    let invalid = || Problem::invalid("event: is not an event as the API returns it");
    event.map(|json| record_of_event(json.get()).ok_or_else(invalid)).transpose()
}

/// Sorts them by partition.
fn positions(handler: &Handler, all: &[PartitionPosition]) -> Reply<Vec<(TopicPartition, u64)>> {
    let mut positions = BTreeMap::new();
    for &PartitionPosition { partition, position } in all {
        if positions.insert(handler.partition(partition)?, position).is_some() {
            return Err(Problem::invalid(format!("partitions: {partition} is there twice")));
        }
    }
    Ok(positions.into_iter().collect())
}
