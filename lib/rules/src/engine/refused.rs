//! Sends a record that its topic refuses to the rule's topic for errors, so that the rule goes on.
//! What an engine can foresee, such as a size, it rejects before it emits.

use bytes::Bytes;
use quipu_batch::{Header, names};
use quipu_client::ProduceRecord;
use quipu_event::rfc3339;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Engine;

const REJECTED: &str = "ce_rejected";
/// What a stripped record keeps.
const ESSENTIAL: [&str; 7] = [
    "ce_specversion",
    names::SOURCE,
    names::TYPE,
    names::CAUSE,
    names::CORRELATION,
    "ce_origin",
    REJECTED,
];
const REASON_BYTES_MAX: usize = 500;
const HEADER_BYTES_MAX: usize = 600;

/// Whether an output is a rejected event, or is made of one.
pub(crate) fn is_rejection(output: &ProduceRecord) -> bool {
    output.headers.iter().any(|header| header.name == REJECTED)
}

impl Engine {
    /// Makes an output a rejected event. That, or a record that is one already, gets the timestamp
    /// of its append, and keeps its time in the attribute.
    pub(crate) fn divert(&mut self, record: &mut ProduceRecord, refusal: &str) {
        let rule = &self.rule;
        let is_rejected =
            [&rule.late_topic, &rule.error_topic].contains(&&record.topic) && is_rejection(record);
        if !is_rejected {
            let mut reason = format!("topic {} refuses its output: {refusal}", record.topic);
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            record.topic.clone_from(&rule.error_topic);
            record.headers.retain(|header| header.name != REJECTED);
            record.headers.push(Header::new(REJECTED, reason.clone()));
            self.name_original(record, false);
            record.key = record.key.take().or_else(|| header(record, names::ID));
            let counts = &mut self.progress.counts;
            counts.emitted = counts.emitted.saturating_sub(1);
            counts.errors += 1;
            self.last_error = Some(reason);
        }
        if let Some(time_ms) = record.timestamp_ms.take()
            && header(record, "ce_time").is_none()
        {
            record.headers.push(Header::new("ce_time", rfc3339(time_ms)));
        }
    }

    /// Leaves only the links and the reason of a diverted record that was refused too. Its id may
    /// be the cause, so it gets a new one, which differs for each `seed`.
    pub(crate) fn strip(&self, record: &mut ProduceRecord, seed: u64) {
        let id = xxh3_128_with_seed(&header(record, names::ID).unwrap_or_default(), seed);
        let id = uuid::Builder::from_custom_bytes(id.to_be_bytes()).into_uuid().to_string();
        let kept = ESSENTIAL.into_iter().filter_map(|name| {
            let value = header(record, name).filter(|value| value.len() <= HEADER_BYTES_MAX)?;
            Some(Header::new(name, value))
        });
        record.headers = kept.chain([Header::new(names::ID, id.clone())]).collect();
        record.topic.clone_from(&self.rule.error_topic);
        (record.key, record.value) = (Some(id.into()), Some("null".into()));
    }
}

pub(super) fn header(record: &ProduceRecord, name: &str) -> Option<Bytes> {
    record.headers.iter().rfind(|header| header.name == name)?.value.clone()
}

#[cfg(test)]
mod tests {
    use quipu_batch::RecordView;
    use quipu_event::Event;

    use super::super::output::Input;
    use super::super::{Limits, Progress};
    use super::*;
    use crate::Rules;

    #[test]
    fn a_refused_output_counts_as_one_error_and_keeps_its_cause_and_time() {
        let rules = Rules::parse("name='t'\n[rules.r]\nfrom='in'\nto='out'").unwrap();
        let limits = Limits { record_bytes_max: 1_000, needs_key: false };
        let mut engine = Engine::new(rules.rules[0].clone(), Progress::default(), limits, 0);
        let view = RecordView { value: Some(b"1"), timestamp_ms: 7, ..Default::default() };
        engine.apply(Input { topic: "in", topic_id: "a", event: &Event::new(0, view) }, None);
        let mut record = engine.outputs.pop().unwrap();
        let id = header(&record, names::ID);

        engine.divert(&mut record, "too old");
        engine.divert(&mut record, "again");
        assert_eq!((engine.progress.counts.emitted, engine.progress.counts.errors), (0, 1));
        assert_eq!((&*record.topic, record.timestamp_ms, &record.key), ("t.rejected", None, &id));
        assert_eq!(header(&record, "ce_time").unwrap(), "1970-01-01T00:00:00.007Z");
        assert_eq!(record.value.as_deref(), Some(&b"1"[..]));

        engine.strip(&mut record, 1);
        assert_eq!(header(&record, REJECTED).unwrap(), "topic out refuses its output: too old");
        assert_eq!(header(&record, names::CAUSE).unwrap(), "in/0:0");
        assert_eq!(record.value.as_deref(), Some(&b"null"[..]));
        assert_ne!(header(&record, names::ID), id);
    }
}
