//! Queries by types and tags, and appends on condition that such a query finds nothing new.
//! [`crate::Decider`] runs whole commands with them.

use std::time::Duration;

use quipu_event::{TagItem, TagQuery};
use quipu_proto::v1::command_stream_request::Call;
use quipu_proto::v1::command_stream_response::Result as Answer;
use quipu_proto::v1::tags_client::TagsClient;
use quipu_proto::{MESSAGE_BYTES_MAX, status_of_error, v1};
use tonic::{Response, Status};

use crate::append::{AppendOptions, conflict_or};
use crate::calls::{CallPolicy, Target};
use crate::client::Client;
use crate::command_stream::appended;
use crate::connections::{Channel, Connection};
use crate::error::{AppendError, ErrorCode, Outcome, ReadError};
use crate::events::records_of;
use crate::key::LoadToken;
use crate::read::out_of_range_or;
use crate::record::{AppendRecord, ConsumedRecord};

/// Options for [`Client::query_tags`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TagOptions {
    /// The first offset to look at.
    pub from_offset: u64,
    /// The first offset not to look at. Default: the end of the topic.
    pub before_offset: Option<u64>,
    /// Return the newest events first.
    pub backward: bool,
    /// The most events of a page. 0: the node's limit.
    pub limit: u32,
    /// How long a forward query waits while no event matches.
    pub wait: Duration,
    /// Ask this node instead of the leader.
    pub node: Option<u64>,
    /// Save the leader a round trip to a majority. The page may then be stale, and counts only once
    /// an append with its token has succeeded.
    pub speculative: bool,
    /// That of the page whose offsets this query continues. The query then fails with
    /// `OFFSET_OUT_OF_RANGE` if the topic was created again or restored since.
    pub token: Option<LoadToken>,
}

/// All matching events from `start_offset` up to `next_offset`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TagPage {
    /// In the order of the query.
    pub records: Vec<ConsumedRecord>,
    /// The `before_offset` of the next page of a backward query.
    pub start_offset: u64,
    /// The `from_offset` of the next page of a forward query, and of a condition.
    pub next_offset: u64,
    /// Whether the query has further offsets to look at.
    pub more: bool,
    /// Retention has deleted the events before this offset.
    pub log_start_offset: u64,
    /// For [`TagOptions::token`] and [`TagCondition::token`].
    pub token: LoadToken,
}

/// No event from `from_offset` on may match `query`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TagCondition {
    /// Usually the query whose events the decision has seen.
    pub query: TagQuery,
    /// The greatest `next_offset` of its pages; 0 if no matching event may exist at all.
    pub from_offset: u64,
    /// That of its first page. The condition then also fails if the topic was created again or
    /// restored, or if the leader of a speculative query has changed.
    pub token: Option<LoadToken>,
}

impl Client {
    /// Reads one page of the events that match a query, in a topic with `tags=indexed`.
    ///
    /// # Errors
    /// [`ReadError::OffsetOutOfRange`] if `from_offset` is beyond the end.
    pub async fn query_tags(
        &self,
        topic: &str,
        query: &TagQuery,
        options: TagOptions,
    ) -> Result<TagPage, ReadError> {
        let TagOptions {
            from_offset, before_offset, backward, limit, wait, node, speculative, ..
        } = options;
        let request = &v1::QueryTagsRequest {
            topic: topic.to_owned(),
            query: to_wire(query),
            from_offset,
            before_offset,
            backward,
            limit,
            max_wait_ms: wait.as_millis().try_into().unwrap_or(u32::MAX),
            speculative,
            token: options.token.map(|token| token.to_string()).unwrap_or_default(),
        };
        let target = node.map_or_else(|| Target::Leader(topic.to_owned(), 0), Target::Node);
        let usual = self.shared.call_policy(true);
        let policy = CallPolicy { deadline: usual.deadline + wait, may_wait: wait, ..usual };
        let page = self.shared.call(&target, policy, |connection| connection.query_tags(request));
        let mut page = page.await.map_err(|error| out_of_range_or(error, from_offset))?;
        if backward {
            page.events.reverse();
        }
        let mut records = records_of(topic, 0, page.start_offset..page.next_offset, page.events)?;
        if backward {
            records.reverse();
        }
        Ok(TagPage {
            records,
            start_offset: page.start_offset,
            next_offset: page.next_offset,
            more: page.more,
            log_start_offset: page.log_start_offset,
            token: page.token.into(),
        })
    }

    /// Like [`Client::append_raw`], if the condition holds. With [`AppendOptions::identity`], the
    /// append is retried after any failure, and is stored once.
    ///
    /// # Errors
    /// As [`Client::append`]. [`AppendError::is_tag_conflict`] tells that the condition has failed.
    pub async fn append_if(
        &self,
        topic: &str,
        records: Vec<AppendRecord>,
        condition: &TagCondition,
        options: AppendOptions,
    ) -> Result<v1::AppendResponse, AppendError> {
        let request = &v1::AppendIfRequest {
            append: Some(self.append_request(topic, 0, records, &options)?),
            condition: Some(v1::TagCondition {
                from_offset: condition.from_offset,
                query: to_wire(&condition.query),
                token: condition.token.as_ref().map(ToString::to_string).unwrap_or_default(),
            }),
        };
        let target = Target::Leader(topic.to_owned(), 0);
        let policy = self.shared.call_policy(options.identity.is_some());
        let appended =
            self.shared.call(&target, policy, |connection| connection.append_if(request));
        appended.await.map_err(|mut error| {
            // A partition recognises a retry BEFORE it reports a conflict.
            if error.is(ErrorCode::EndOffsetConflict) {
                error.outcome = Outcome::Definite;
            }
            conflict_or(error, None)
        })
    }
}

impl AppendError {
    /// Whether the condition of [`Client::append_if`] has failed. Nothing was appended.
    #[must_use]
    pub fn is_tag_conflict(&self) -> bool {
        matches!(self, Self::Call(error) if error.is(ErrorCode::EndOffsetConflict))
    }
}

impl Connection {
    async fn query_tags(
        self,
        request: &v1::QueryTagsRequest,
    ) -> Result<Response<v1::QueryTagsResponse>, Status> {
        if request.is_small() {
            match self.on_command_stream(|| Call::QueryTags(request.clone())).await {
                Some(Ok(Answer::Tagged(page))) => return Ok(Response::new(page)),
                Some(Ok(Answer::Error(error))) => return Err(status_of_error(&error)),
                // A query is idempotent, so it is sent again if the stream ends.
                _ => {}
            }
        }
        Box::pin(tags_client(self.channel).query(request.clone())).await
    }

    async fn append_if(
        self,
        request: &v1::AppendIfRequest,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        if request.is_small()
            && let Some(reply) = self.on_command_stream(|| Call::AppendIf(request.clone())).await
        {
            return appended(reply?);
        }
        Box::pin(tags_client(self.channel).append_if(request.clone())).await
    }
}

pub(crate) fn tags_client(channel: Channel) -> TagsClient<Channel> {
    TagsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn to_wire(query: &TagQuery) -> Vec<v1::TagItem> {
    let items = query.items.iter().cloned();
    items.map(|TagItem { types, tags }| v1::TagItem { types, tags }).collect()
}
