//! Filtered reads. The node evaluates the filter.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_proto::v1;

use super::{data_client, events_client, records_of};
use crate::calls::{CallPolicy, Target};
use crate::client::Client;
use crate::connections::Connection;
use crate::consumer::{Consumer, ConsumerConfig};
use crate::error::{CallError, ConnectError, ErrorCode, ReadError};
use crate::group::{GroupConfig, GroupConsumer};
use crate::read::{FetchOptions, Fetched, TopicPartitionRef, out_of_range_or};

const UNPOISONED: &str = "no panic while the lock is held";

/// The events of one filtered read for which the filter was neither true nor false.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeftOut {
    /// The topic that was read.
    pub topic: String,
    /// The partition that was read.
    pub partition: u32,
    /// Events whose data or time can't be read, or on which a function of the filter failed.
    pub unreadable_count: u64,
    /// The offset of the first of them, and why it can't be read.
    pub first_unreadable: Option<(u64, String)>,
    /// Other events, which lack a field that the filter names, or have it with another type.
    pub undecided_count: u64,
}

type Listener = Arc<dyn Fn(&LeftOut) + Send + Sync>;

/// The function of [`Client::on_left_out`].
#[derive(Default)]
pub(crate) struct LeftOutListener(Mutex<Option<Listener>>);

impl Client {
    /// Calls `listener` after each filtered read of this client, its clones and its consumers that
    /// left events out. Without a listener, unreadable events are logged as a warning.
    pub fn on_left_out(&self, listener: impl Fn(&LeftOut) + Send + Sync + 'static) {
        *self.shared.left_out.0.lock().expect(UNPOISONED) = Some(Arc::new(listener));
    }

    /// Like [`Client::fetch`], but returns only the records that match `filter`, a CEL expression
    /// such as `type == "order.paid" && data.amount > 100`.
    ///
    /// The next offset moves past all other records, so an empty response does not mean the end.
    ///
    /// # Errors
    /// As [`Client::fetch`], and `INVALID_ARGUMENT` with the location of an error in the filter.
    pub async fn fetch_where(
        &self,
        (topic, partition): (&str, u32),
        offset: u64,
        filter: &str,
        options: FetchOptions,
    ) -> Result<Fetched, ReadError> {
        let topic_partition =
            TopicPartitionRef { topic, topic_id: "", partition, filter: Some(filter) };
        self.fetch_at(topic_partition, offset, &options).await
    }

    /// Like [`Client::consumer`], with a [filter](Client::fetch_where). The position also moves
    /// past the records that don't match.
    ///
    /// # Errors
    /// [`ConnectError::InvalidConfig`]. An invalid filter is reported by the first read.
    pub fn consumer_where(
        &self,
        filter: &str,
        config: ConsumerConfig,
    ) -> Result<Consumer, ConnectError> {
        Ok(self.consumer(config)?.with_filter(Some(filter)))
    }

    /// Like [`Client::group_consumer`], with a [filter](Client::fetch_where). The group's offsets
    /// also move past the records that don't match, so all members need the same filter.
    ///
    /// # Errors
    /// As [`Client::consumer_where`].
    pub fn group_consumer_where(
        &self,
        filter: &str,
        config: GroupConfig,
    ) -> Result<GroupConsumer, ConnectError> {
        GroupConsumer::start(self.clone(), config, Some(filter))
    }

    pub(crate) async fn select(
        &self,
        target: &Target,
        policy: CallPolicy,
        fetch: v1::FetchRequest,
        filter: &str,
    ) -> Result<Fetched, ReadError> {
        let response = self.shared.call(target, policy, |connection| {
            let request = v1::SelectRequest { fetch: Some(fetch.clone()), filter: filter.into() };
            scan(connection, request)
        });
        let mut scanned = response.await.map_err(|error| {
            if error.is(ErrorCode::BatchCorrupt) {
                ReadError::Corrupt { offset: fetch.offset, reason: error.message }
            } else {
                out_of_range_or(error, fetch.offset)
            }
        })?;
        let response = scanned.selected.take().ok_or_else(CallError::wrong_response_kind)?;
        self.shared.left_out.report(&fetch, scanned);
        let offsets = fetch.offset..response.next_offset;
        Ok(Fetched {
            records: records_of(&fetch.topic, fetch.partition, offsets, response.events)?,
            next_offset: response.next_offset,
            log_start_offset: response.log_start_offset,
            high_watermark: response.high_watermark,
            staleness: response.staleness_ms.map(|ms| Duration::from_millis(ms.into())),
            served_by: response.served_by,
        })
    }
}

/// Falls back to the call that older nodes have, which counts nothing.
async fn scan(
    connection: Connection,
    request: v1::SelectRequest,
) -> Result<tonic::Response<v1::ScanResponse>, tonic::Status> {
    match data_client(connection.clone()).scan(request.clone()).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            let response = Box::pin(events_client(connection).select(request)).await?;
            let scanned =
                |selected| v1::ScanResponse { selected: Some(selected), ..Default::default() };
            Ok(response.map(scanned))
        }
        scanned => scanned,
    }
}

impl LeftOutListener {
    fn report(&self, fetch: &v1::FetchRequest, scanned: v1::ScanResponse) {
        let v1::ScanResponse { unreadable_count, undecided_count, .. } = scanned;
        if unreadable_count == 0 && undecided_count == 0 {
            return;
        }
        let first = (scanned.unreadable_offset, scanned.unreadable_reason);
        let left_out = LeftOut {
            topic: fetch.topic.clone(),
            partition: fetch.partition,
            unreadable_count,
            first_unreadable: (unreadable_count > 0).then_some(first),
            undecided_count,
        };
        let listener = self.0.lock().expect(UNPOISONED).clone();
        match listener {
            Some(listener) => listener(&left_out),
            None if unreadable_count > 0 => tracing::warn!(?left_out, "a filter can't read events"),
            None => {}
        }
    }
}

impl fmt::Debug for LeftOutListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LeftOutListener")
    }
}
