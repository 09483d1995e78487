//! Extracts and checks the event ids of a batch, for topics with `ids=unique`.
//!
//! Each partition deduplicates on its own. So an event must go to the partition that every other
//! producer would choose for it: by its key, or by its id if it has no key.

use node_core::partition::{BatchIds, KeyHash};
use quipu_batch::Records;
use quipu_event::Attribute;

use super::error::ApiError;
use super::validate::Rules;
use node_core::topic_config::Partitioner;
use node_partition::EventRules;
use node_runtime::limits;

/// Returns the id hashes that are stored with the batch. `None` unless the topic has `ids=unique`.
pub(super) fn of_batch(rules: &Rules, all: &Records) -> Result<Option<BatchIds>, ApiError> {
    let Rules { name, config, .. } = rules;
    let settings = config.events;
    let Some(events) = rules.events.as_ref().filter(|_| settings.ids_unique) else {
        return Ok(None);
    };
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
    for (index, record) in all.views().flatten().enumerate() {
        let event = events.event(name.number, record);
        let id = event.attribute(Attribute::Id).filter(|id| !id.is_empty());
        let source = config.has_ids_by_source().then(|| event.attribute(Attribute::Source));
        if let Some(id) = EventRules::missing_schema(&event) {
            return Err(ApiError::needs_schema("an event's id", events, id));
        }
        let Some(id) = id.as_deref() else {
            let reason = event.error().map(|error| format!(": {error}")).unwrap_or_default();
            return Err(refused(&format!(
                "each record needs an event id: as a CloudEvent, or at the topic's \
                 event.id.path; record {index} of the batch has none{reason}"
            )));
        };
        let key = event.record.key.unwrap_or(id);
        let home = Partitioner::partition_of(config.partitioner, key, rules.partition_count);
        if home != name.number {
            return Err(refused(&format!(
                "an event goes to the partition of its key, or without one of its id, by the \
                 topic's partitioner or else murmur2; that is {home}, not {}, for event {:?}",
                name.number,
                String::from_utf8_lossy(id)
            )));
        }
        records.push(match source {
            Some(source) => hash_with_source(&source.unwrap_or_default(), id),
            None => KeyHash::of(id),
        });
    }
    Ok(Some(BatchIds { window_ms: settings.ids_window_ms, records }))
}

/// Begins with the source's length, so that no two pairs have the same bytes.
fn hash_with_source(source: &[u8], id: &[u8]) -> KeyHash {
    let length = u64::try_from(source.len()).expect("a usize fits 64 bits").to_be_bytes();
    KeyHash::of(&[&length, source, id].concat())
}
