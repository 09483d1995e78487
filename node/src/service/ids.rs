//! What an append says of the ids of its events, where the topic takes each id once.
//!
//! Each partition decides for itself. So an event must go to the one partition that any other
//! sender would choose for it: that of its key, or without a key that of its id.

use bytes::Bytes;
use node_core::partition::{BatchIds, KeyHash};
use quipu_batch::{BATCH_BYTES_MAX, Envelope, partition_of_key};

use super::names::PartitionName;
use super::refusal::Refusal;
use crate::limits;
use crate::member::Member;
use crate::partition::Partition;

/// What goes into the log beside a batch that was checked. `None` where the topic takes any id.
pub(super) fn of_batch(
    member: &Member,
    partition: &Partition,
    name: &PartitionName,
    batch: &Bytes,
) -> Result<Option<BatchIds>, Refusal> {
    let settings = partition.config().events;
    if !settings.ids_unique {
        return Ok(None);
    }
    let topic = &name.topic;
    let refused = |why: &str| Refusal::invalid(format!("topic {topic} has ids=unique, so {why}"));
    let count = member.metadata().topics().get(topic).map(|topic| topic.partitions.len());
    let count = count.and_then(|count| u32::try_from(count).ok());
    let count = count.ok_or_else(|| Refusal::unknown_topic(topic.as_str()))?;
    let all = quipu_batch::records(batch.clone()).map_err(|error| Refusal::of_batch(&error))?;
    // Readers may get it without some records, and then without compression.
    let most = limits::UNIQUE_RECORDS_MAX;
    if all.plain_bytes() > BATCH_BYTES_MAX || all.header().record_count > most {
        return Err(refused(&format!("a batch has at most {most} events and 8 MiB uncompressed")));
    }
    let mut records = Vec::new();
    for record in all {
        let record = record.map_err(|error| Refusal::of_batch(&error))?.record;
        let id = Envelope::of(record.headers[..].into()).id;
        let id = id.ok_or_else(|| refused("each record needs an event id, in its header ce_id"))?;
        let home = partition_of_key(record.key.as_deref().unwrap_or(id), count);
        if home != name.number {
            return Err(refused(&format!(
                "an event goes to the partition of its key, or without one of its id, by Kafka's \
                 murmur2; that is {home}, not {}, for event {:?}",
                name.number,
                String::from_utf8_lossy(id)
            )));
        }
        records.push(KeyHash::of(id));
    }
    Ok(Some(BatchIds { window_ms: settings.ids_window_ms, records }))
}
