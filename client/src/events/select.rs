//! Filtered reads. The node evaluates the filter.

use std::time::Duration;

use quipu_proto::v1;

use super::{events_client, records_of};
use crate::calls::{CallPolicy, Target};
use crate::client::Client;
use crate::consumer::{Consumer, ConsumerConfig};
use crate::error::{ConnectError, ErrorCode, ReadError};
use crate::group::{GroupConfig, GroupConsumer};
use crate::read::{FetchOptions, Fetched, TopicPartitionRef, out_of_range_or};

impl Client {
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
            async move { events_client(connection).select(request).await }
        });
        let response = response.await.map_err(|error| {
            if error.is(ErrorCode::BatchCorrupt) {
                ReadError::Corrupt { offset: fetch.offset, reason: error.message }
            } else {
                out_of_range_or(error, fetch.offset)
            }
        })?;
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
