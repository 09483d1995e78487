//! Loads the demo's events: the built-in flights, or a file supplied by the user.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::FutureExt as _;
use jiff::Timestamp;
use quipu_query::cloudevents::{self, EventRecord};

use crate::input::json_values::JsonValues;
use crate::input::{Item, JSON_BYTES_MAX, scalar_at};

/// cluster/data/README.md describes these events and their source.
const FLIGHTS: &[u8] = include_bytes!("../../data/flights.ndjson.zst");

/// Fewer events would not reach every partition while a node is down.
const EVENTS_MIN: usize = 600;

/// More events than this would only make the verdict slow.
const EVENTS_MAX: usize = 1_000_000;

/// One event, as it is appended.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) id: String,
    /// The event's subject.
    pub(crate) key: Bytes,
    /// The event's time; for an event without one, when it was loaded.
    pub(crate) timestamp_ms: i64,
    pub(crate) record: EventRecord,
}

/// The built-in events, one a line.
pub(super) fn flights() -> anyhow::Result<Vec<u8>> {
    zstd::decode_all(FLIGHTS).context("the flights that are built in are damaged")
}

/// Reads the events of `file`, or the flights.
pub(crate) fn load(file: Option<&Path>) -> anyhow::Result<Vec<Event>> {
    let text = match file {
        None => flights()?,
        Some(file) => {
            std::fs::read(file).with_context(|| format!("can't read {}", file.display()))?
        }
    };
    let events = parse(&text)?;
    if events.len() < EVENTS_MIN {
        bail!("a demo needs {EVENTS_MIN} events or more, there are {}", events.len());
    }
    Ok(events)
}

/// Parses the events. Their ids must be unique, or the verdict could not detect duplicates.
fn parse(text: &[u8]) -> anyhow::Result<Vec<Event>> {
    let subject = ".subject".parse().expect("it is a path");
    let id_path = ".id".parse().expect("it is a path");
    let now_ms = Timestamp::now().as_millisecond();
    let mut events = Vec::new();
    let mut ids = BTreeSet::new();
    let mut values = JsonValues::new(text, JSON_BYTES_MAX);
    let mut next = || values.next().now_or_never().expect("memory is read without waiting");
    for number in 1.. {
        let Some(Item { bytes, .. }) = next()? else { break };
        let line = &bytes[..];
        if events.len() == EVENTS_MAX {
            bail!("more than {EVENTS_MAX} events are more than a demo needs");
        }
        let event = || -> anyhow::Result<Event> {
            let record = cloudevents::record_of_line(line)?;
            let key = Bytes::from(scalar_at(&subject, line, "key")?);
            let id = scalar_at(&id_path, line, "key")?;
            let timestamp_ms = record.timestamp_ms.unwrap_or(now_ms);
            Ok(Event { id, key, timestamp_ms, record })
        };
        let event = event().with_context(|| format!("event {number}"))?;
        if !ids.insert(event.id.clone()) {
            bail!("event {number} has the id {} of an earlier one", event.id);
        }
        events.push(event);
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flights_are_complete() {
        let events = load(None).unwrap();
        assert_eq!(events.len(), 12_134);
        let keys: BTreeSet<&Bytes> = events.iter().map(|event| &event.key).collect();
        assert_eq!(keys.len(), 2_048);
    }

    #[test]
    fn every_flights_event_comes_back_equal_to_its_line() {
        for line in String::from_utf8(flights().unwrap()).unwrap().lines() {
            let record = cloudevents::record_of_line(line.as_bytes()).unwrap();
            let back = cloudevents::line_of_record(&record.headers, record.value.as_deref());
            assert_eq!(back.unwrap(), line);
        }
    }

    #[test]
    fn events_of_one_id_are_refused() {
        let line = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","subject":"k"}"#;
        let error = parse(format!("{line}\n{line}\n").as_bytes()).unwrap_err().to_string();
        assert_eq!(error, "event 2 has the id 1 of an earlier one");
        let no_subject = r#"{"specversion":"1.0","id":"1","source":"s","type":"t"}"#;
        assert_eq!(parse(no_subject.as_bytes()).unwrap_err().to_string(), "event 1");
    }

    #[test]
    fn a_file_is_read_as_append_reads_it() {
        let line = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","subject":"k"}"#;
        let events = parse(format!("\u{feff}[{line}]\r\n\r\n").as_bytes()).unwrap();
        assert_eq!((events.len(), &events[0].key[..]), (1, &b"k"[..]));
    }
}
