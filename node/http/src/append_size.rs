//! Counts what an append has BEFORE it becomes records, which take many times the memory of their
//! JSON. Counting builds nothing, and stops at the first limit that is passed.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::problem::{Problem, Reply};
use node_runtime::limits;

/// Memory for the records of all appends in progress. The largest append fits.
pub(crate) const RECORDS_MEMORY_BYTES: usize = 256 << 20;

/// Estimated: a record, the headers that the node adds to it, and its line of the answer.
const EVENT_BYTES: usize = 640;
/// Estimated: a header and its two allocations.
const ATTRIBUTE_BYTES: usize = 128;

/// Members of one CloudEvent.
const EVENT_ATTRIBUTES_MAX: usize = 10_000;
/// Members of all CloudEvents of an append: 15 for each of the most events.
const APPEND_ATTRIBUTES_MAX: usize = 15 * limits::API_EVENTS_MAX;

#[derive(Debug, Default)]
pub(crate) struct AppendSize {
    pub(crate) event_count: usize,
    attribute_count: usize,
    copied_bytes: usize,
}

/// Calls a function for each member of an object or array, and keeps its error.
struct Members<'v, F> {
    visit: F,
    refusal: &'v mut Option<Problem>,
}

impl AppendSize {
    pub(crate) fn add_event(&mut self) -> Reply<()> {
        self.event_count += 1;
        let most = limits::API_EVENTS_MAX;
        if self.event_count > most {
            return Err(Problem::too_large(format!("an append has at most {most} events")));
        }
        Ok(())
    }

    pub(crate) fn add_attributes(&mut self, cloud_event: &str) -> Reply<()> {
        let before = self.attribute_count;
        for_each_member(cloud_event, |name, value| {
            self.attribute_count += 1;
            if self.attribute_count > APPEND_ATTRIBUTES_MAX.min(before + EVENT_ATTRIBUTES_MAX) {
                return Err(Problem::too_large(format!(
                    "an event has at most {EVENT_ATTRIBUTES_MAX} attributes, and an append \
                     {APPEND_ATTRIBUTES_MAX}"
                )));
            }
            let is_parsed = matches!(name, "specversion" | "time" | "datacontenttype");
            check_quotable(name, if is_parsed { value } else { "" })
        })
    }

    /// Counts parameters that are copied into each of `count` records.
    pub(crate) fn add_copies(&mut self, bytes: usize, count: usize) -> Reply<()> {
        self.copied_bytes += bytes * count;
        if self.copied_bytes > limits::API_BODY_BYTES_MAX {
            return Err(Problem::invalid("key or type: is too long for so many events"));
        }
        Ok(())
    }

    /// What the records take besides a copy of the body.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.event_count * EVENT_BYTES + self.attribute_count * ATTRIBUTE_BYTES + self.copied_bytes
    }
}

/// Limits a member that an error may quote, which takes up to six times its size.
pub(crate) fn check_quotable(name: &str, value: &str) -> Reply<()> {
    let most = limits::API_JSON_BYTES_MAX;
    if name.len() + value.len() > most {
        return Err(Problem::invalid(format!("body: `{name:.40}` has more than {most} bytes")));
    }
    Ok(())
}

/// Visits the names and JSON texts in an object, or the texts in an array with empty names. Any
/// other value has no members.
pub(crate) fn for_each_member<'a>(
    json: &'a str,
    visit: impl FnMut(&str, &'a str) -> Reply<()>,
) -> Reply<()> {
    if !json.trim_start().starts_with(['{', '[']) {
        return Ok(());
    }
    let mut refusal = None;
    let members = Members { visit, refusal: &mut refusal };
    let visited = serde_json::Deserializer::from_str(json).deserialize_any(members);
    visited.map_err(|error| refusal.unwrap_or_else(|| Problem::invalid(format!("body: {error}"))))
}

impl<'a, F: FnMut(&str, &'a str) -> Reply<()>> Visitor<'a> for Members<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &'a RawValue>()? {
            *self.refusal = (self.visit)(&name, value.get()).err();
            if self.refusal.is_some() {
                return Err(A::Error::custom("refused"));
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut array: A) -> Result<(), A::Error> {
        while let Some(value) = array.next_element::<&'a RawValue>()? {
            *self.refusal = (self.visit)("", value.get()).err();
            if self.refusal.is_some() {
                return Err(A::Error::custom("refused"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(event: &str) -> String {
        format!("{:?}", AppendSize::default().add_attributes(event).unwrap_err())
    }

    #[test]
    fn counting_stops_at_the_limit_and_reads_no_further() {
        let members = |count| r#""a":1,"#.repeat(count);
        let mut size = AppendSize::default();
        size.add_attributes(&format!(r#"{{{}"b":1}}"#, members(EVENT_ATTRIBUTES_MAX - 1))).unwrap();
        assert_eq!(size.attribute_count, EVENT_ATTRIBUTES_MAX);
        let unfinished = format!("{{{}", members(EVENT_ATTRIBUTES_MAX + 1));
        assert!(refusal(&unfinished).contains("at most 10000 attributes"));

        size.attribute_count = APPEND_ATTRIBUTES_MAX - 1;
        size.add_attributes(r#"{"a":1}"#).unwrap();
        size.add_attributes(r#"{"a":1}"#).unwrap_err();
        size.event_count = limits::API_EVENTS_MAX;
        assert!(size.memory_bytes() <= RECORDS_MEMORY_BYTES);
        size.add_event().unwrap_err();
    }

    #[test]
    fn an_error_does_not_quote_a_long_member() {
        let long = "x".repeat(limits::API_JSON_BYTES_MAX + 1);
        for event in [format!(r#"{{"{long}":1}}"#), format!(r#"{{"time":"{long}"}}"#)] {
            assert!(refusal(&event).len() < 500);
        }
        AppendSize::default().add_attributes(&format!(r#"{{"data":"{long}"}}"#)).unwrap();
    }
}
