//! Extracts and checks the event ids of a batch, for topics with `ids=unique`.
//!
//! Each partition deduplicates on its own. So an event must go to the partition that every other
//! producer would choose for it: by its key, or by its id if it has no key.

use node_core::partition::{BatchIds, KeyHash};
use quipu_batch::{Envelope, Records};

use super::error::ApiError;
use super::validate::Rules;
use node_replica::partition::Partition;
use node_runtime::limits;

/// Returns the id hashes that are stored with the batch. `None` unless the topic has `ids=unique`.
pub(super) fn of_batch(rules: &Rules, all: &Records) -> Result<Option<BatchIds>, ApiError> {
    let Rules { name, config, .. } = rules;
    let settings = config.events;
    if !settings.ids_unique {
        return Ok(None);
    }
    let topic = &name.topic;
    let refused = |why: &str| ApiError::invalid(format!("topic {topic} has ids=unique, so {why}"));
    // The plain size is bounded because readers may get the batch without its duplicates, and then
    // uncompressed.
    let most = limits::UNIQUE_RECORDS_MAX;
    let bytes_max = usize::try_from(config.max_batch_bytes).unwrap_or(0);
    let bytes_max = bytes_max.max(limits::UNIQUE_PLAIN_BYTES_MAX);
    if all.plain_bytes() > bytes_max || all.header().record_count > most {
        let mib = bytes_max >> 20;
        return Err(refused(&format!(
            "a batch has at most {most} events and {mib} MiB uncompressed"
        )));
    }
    let mut records = Vec::new();
    for record in all.views().flatten() {
        let id = Envelope::of(record.headers).id;
        let id = id.ok_or_else(|| refused("each record needs an event id, in its header ce_id"))?;
        let home =
            Partition::of_key(config.partitioner, record.key.unwrap_or(id), rules.partition_count);
        if home != name.number {
            return Err(refused(&format!(
                "an event goes to the partition of its key, or without one of its id, by the \
                 topic's partitioner or else murmur2; that is {home}, not {}, for event {:?}",
                name.number,
                String::from_utf8_lossy(id)
            )));
        }
        records.push(KeyHash::of(id));
    }
    Ok(Some(BatchIds { window_ms: settings.ids_window_ms, records }))
}
