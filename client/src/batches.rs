//! Fetches records without decoding them, for programs that scan a log and keep little of it.

use quipu_batch::{BatchError, RecordView, Records};

use crate::calls::CallPolicy;
use crate::client::Client;
use crate::error::ReadError;
use crate::read::{FetchOptions, TopicPartitionRef};

/// The result of [`Client::fetch_batches`].
#[derive(Debug, Clone)]
pub struct FetchedBatches {
    offset: u64,
    batches: Vec<Records>,
    /// The offset for the next fetch.
    pub next_offset: u64,
    /// The first offset that is still retained.
    pub log_start_offset: u64,
    /// The end offset (exclusive) of the records that the replica may serve.
    pub high_watermark: u64,
}

impl Client {
    /// Like [`Client::fetch`], but copies no record out of its batch.
    ///
    /// # Errors
    /// As [`Client::fetch`]. A malformed record is reported by [`FetchedBatches::records`].
    pub async fn fetch_batches(
        &self,
        topic_partition: (&str, u32),
        offset: u64,
        options: FetchOptions,
    ) -> Result<FetchedBatches, ReadError> {
        self.fetch_batches_of("", topic_partition, offset, options).await
    }

    /// Like [`Client::fetch_batches`], but returns only records of the topic with this id. An empty
    /// id matches any.
    ///
    /// # Errors
    /// Also [`ReadError::OffsetOutOfRange`] if the topic was created again or restored, and would
    /// return other records. Its [`Lineage`](crate::Lineage) says where to go on.
    pub async fn fetch_batches_of(
        &self,
        topic_id: &str,
        (topic, partition): (&str, u32),
        offset: u64,
        options: FetchOptions,
    ) -> Result<FetchedBatches, ReadError> {
        let source = TopicPartitionRef { topic, topic_id, partition, filter: None };
        let (target, request) = source.request(offset, &options);
        let policy = CallPolicy { may_wait: options.max_wait, ..self.fetch_policy(&options) };
        let response = self.call_fetch(&target, policy, request).await?;
        let mut fetched = FetchedBatches {
            offset,
            batches: Vec::new(),
            next_offset: offset,
            log_start_offset: response.log_start_offset,
            high_watermark: response.high_watermark,
        };
        for batch in quipu_batch::split(response.record_set) {
            let batch = match batch.and_then(quipu_batch::records) {
                Ok(batch) => batch,
                Err(error) if fetched.batches.is_empty() => return Err(corrupt(offset, &error)),
                // The next fetch fails there.
                Err(_) => return Ok(fetched),
            };
            let (first, last) = (batch.header().base_offset, batch.header().last_offset());
            let expected = fetched.next_offset;
            if first != expected
                && !(fetched.batches.is_empty() && (first..=last).contains(&offset))
            {
                return Err(ReadError::Gap { expected, found: first });
            }
            fetched.next_offset = last + 1;
            fetched.batches.push(batch);
        }
        if fetched.next_offset != response.next_offset {
            let expected = fetched.next_offset;
            return Err(ReadError::Gap { expected, found: response.next_offset });
        }
        Ok(fetched)
    }
}

impl FetchedBatches {
    /// Returns the records from the requested offset up to `end_offset` (exclusive), in order.
    ///
    /// # Errors
    /// [`ReadError::Corrupt`] if one of them is malformed, which older nodes accepted.
    pub fn records(&self, end_offset: u64) -> Result<Vec<RecordView<'_>>, ReadError> {
        let mut records = Vec::new();
        for batch in &self.batches {
            let mut next_offset = batch.header().base_offset;
            for record in batch.views() {
                let record = match record {
                    Ok(record) if record.offset < end_offset => record,
                    Err(error) if next_offset < end_offset => {
                        return Err(corrupt(next_offset.max(self.offset), &error));
                    }
                    _ => return Ok(records),
                };
                next_offset = record.offset + 1;
                if record.offset >= self.offset {
                    records.push(record);
                }
            }
        }
        Ok(records)
    }
}

fn corrupt(offset: u64, error: &BatchError) -> ReadError {
    ReadError::Corrupt { offset, reason: error.to_string() }
}
