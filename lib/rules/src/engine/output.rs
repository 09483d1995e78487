//! Builds the events that a rule emits: CloudEvents in binary mode that name their cause.

use bytes::Bytes;
use quipu_batch::conditions::{PREVIOUS_VERSION, is_condition};
use quipu_batch::{Header, Record, names};
use quipu_cel::Expression;
use quipu_client::ProduceRecord;
use quipu_event::{Event, rfc3339};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::rule::Rule;

/// The headers that an output sets anew. A copy keeps all others.
const OWN_HEADERS: [&str; 6] = [
    "ce_specversion",
    names::ID,
    names::SOURCE,
    names::CAUSE,
    names::CORRELATION,
    names::TRACE_PARENT,
];

/// An event and its topic.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a, 'e> {
    pub(crate) topic: &'a str,
    /// The id of the topic to which the event was first appended. A restore does not change it.
    pub(crate) topic_id: &'a str,
    pub(crate) event: &'a Event<'e>,
}

/// An event's id, its correlation id if that differs, and its W3C trace. A million open deadlines
/// store one each, so it is a list in JSON.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Cause(String, Option<String>, Option<String>);

/// An output without its id and links.
pub(crate) struct Draft {
    pub(crate) record: Record,
    pub(crate) cause: Cause,
}

impl Input<'_, '_> {
    pub(crate) fn origin(&self) -> String {
        format!("{}/{}:{}", self.topic, self.event.partition, self.event.record.offset)
    }
}

impl Cause {
    /// An event without an id is named by its position.
    pub(crate) fn of(input: Input<'_, '_>) -> Cause {
        let links = input.event.links();
        let links = links.envelope();
        // The strict check is several times faster than the lossy one.
        let text = |bytes: &[u8]| {
            str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into(), Into::into)
        };
        let correlation = links.correlation.filter(|id| Some(*id) != links.id).map(text);
        Cause(
            links.id.map_or_else(|| input.origin(), text),
            correlation,
            links.trace_parent.map(text),
        )
    }

    pub(crate) fn into_correlation(self) -> String {
        self.1.unwrap_or(self.0)
    }
}

impl Draft {
    /// The event as it is.
    pub(crate) fn copy(input: Input<'_, '_>) -> Draft {
        let mut record = input.event.to_record();
        record.headers.retain(|header| OWN_HEADERS.iter().all(|own| header.name != own));
        // This lists attributes that the original lacks, and that the output may have.
        record.headers.retain(|header| header.name != "quipu_ce_null");
        // These are about the key's version in the input's topic.
        record
            .headers
            .retain(|header| !is_condition(&header.name) && header.name != PREVIOUS_VERSION);
        Draft { record, cause: Cause::of(input) }
    }

    /// An event about `key`, with JSON as its data.
    pub(crate) fn new(key: Option<Bytes>, data: Vec<u8>, time_ms: i64, cause: Cause) -> Draft {
        let mut headers = Vec::with_capacity(10);
        headers.push(Header::new("content-type", "application/json"));
        headers.push(Header::new("ce_time", rfc3339(time_ms)));
        let subject = key.clone().filter(|key| !key.is_empty() && str::from_utf8(key).is_ok());
        headers.extend(subject.map(|subject| Header::new(names::SUBJECT, subject)));
        Draft {
            record: Record { timestamp_ms: time_ms, key, value: Some(data.into()), headers },
            cause,
        }
    }

    /// Shapes an event as the rule's `key` and `data` say; without `data` it is a copy.
    pub(crate) fn reshaped(rule: &Rule, input: Input<'_, '_>) -> Result<Draft, String> {
        let event = input.event;
        let output = &rule.output;
        let key = own_key(rule, event, &Json::Null)?.map(Bytes::from);
        let key = key.or_else(|| event.record.key.map(Bytes::copy_from_slice));
        let mut draft = match &output.data {
            Some(data) => {
                let data = json_bytes(&value_of("data", data, event, &Json::Null)?);
                Draft::new(key.clone(), data, event.time_ms(), Cause::of(input))
            }
            None => Draft::copy(input),
        };
        if draft.record.key != key {
            // The HTTP API would take the old key from it.
            draft.record.headers.retain(|header| header.name != "ce_partitionkey");
        }
        draft.record.key = key;
        event.error().map_or(Ok(draft), |unreadable| Err(unreadable.to_string()))
    }

    /// Shapes a state as the rule's `key` and `data` say; by default the state is the data.
    pub(crate) fn of_state(
        rule: &Rule,
        (key, state): (&[u8], &Json),
        event: &Event<'_>,
        cause: Cause,
    ) -> Result<Draft, String> {
        let key = own_key(rule, event, state)?.map_or_else(|| key.to_vec(), String::into_bytes);
        let data = match &rule.output.data {
            Some(data) => json_bytes(&value_of("data", data, event, state)?),
            None => json_bytes(state),
        };
        Ok(Draft::new(Some(key.into()), data, event.time_ms(), cause))
    }

    pub(crate) fn set(&mut self, name: &'static str, value: impl Into<Bytes>) {
        self.record.headers.retain(|header| header.name != name);
        self.record.headers.push(Header::new(name, value));
    }

    /// Completes the event. Its type is `event_type`, else that of a copy, else the rule's name.
    pub(crate) fn finish(
        mut self,
        rule: &Rule,
        event_type: Option<&String>,
        id: u128,
        topic: &str,
    ) -> ProduceRecord {
        let default_type = self.record.header(names::TYPE).is_none().then_some(&rule.name);
        if let Some(event_type) = event_type.or(default_type) {
            self.set(names::TYPE, event_type.clone());
        }
        let Record { timestamp_ms, key, value, mut headers } = self.record;
        let Cause(cause, correlation, trace) = self.cause;
        let cause = Bytes::from(cause);
        let id = uuid::Builder::from_custom_bytes(id.to_be_bytes()).into_uuid();
        headers.extend([
            Header::new("ce_specversion", "1.0"),
            Header::new(names::ID, id.to_string()),
            Header::new(names::SOURCE, rule.source.clone()),
            Header::new(names::CORRELATION, correlation.map_or_else(|| cause.clone(), Bytes::from)),
            Header::new(names::CAUSE, cause),
        ]);
        headers.extend(trace.map(|trace| Header::new(names::TRACE_PARENT, trace)));
        let topic = topic.to_owned();
        let timestamp_ms = Some(timestamp_ms);
        ProduceRecord { topic, partition: None, key, value, headers, timestamp_ms }
    }
}

/// Evaluates the expression of the file's key `name`.
pub(crate) fn value_of(
    name: &str,
    expression: &Expression,
    event: &Event<'_>,
    state: &Json,
) -> Result<Json, String> {
    expression.evaluate(event, state).map_err(|error| format!("`{name}` fails: {error}"))
}

/// Like [`value_of`], for a value that names something.
pub(crate) fn text_of(
    name: &str,
    expression: &Expression,
    event: &Event<'_>,
    state: &Json,
) -> Result<String, String> {
    match value_of(name, expression, event, state)? {
        Json::String(text) => Ok(text),
        scalar @ (Json::Number(_) | Json::Bool(_)) => Ok(scalar.to_string()),
        Json::Null => Err(format!("`{name}` is null")),
        _ => Err(format!("`{name}` is a list or a map; join its parts with +")),
    }
}

/// The value of the rule's `key`, if it has that.
pub(crate) fn own_key(
    rule: &Rule,
    event: &Event<'_>,
    state: &Json,
) -> Result<Option<String>, String> {
    rule.output.key.as_ref().map(|key| text_of("key", key, event, state)).transpose()
}

pub(crate) fn json_bytes(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("its keys are text")
}

pub(crate) fn size_bytes(record: &ProduceRecord) -> usize {
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    let headers = record.headers[..].into();
    100 + quipu_batch::RecordView { key, value, headers, ..Default::default() }.size_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_no_header_about_the_version_of_its_original() {
        let names = ["Quipu-Expected-Version", PREVIOUS_VERSION, "other"];
        let headers = names.map(|name| Header::new(name, "0"));
        let record = quipu_batch::RecordView { headers: headers[..].into(), ..Default::default() };
        let input = Input { topic: "in", topic_id: "5c1f", event: &Event::new(0, record) };
        assert_eq!(Draft::copy(input).record.headers, headers[2..]);
    }

    #[test]
    fn an_output_with_another_key_does_not_name_the_old_one() {
        let headers = [Header::new("ce_partitionkey", "ada")];
        let record = quipu_batch::RecordView {
            key: Some(b"ada"),
            headers: headers[..].into(),
            ..Default::default()
        };
        let input = Input { topic: "in", topic_id: "5c1f", event: &Event::new(0, record) };
        for (key, kept) in [("ada", &headers[..]), ("bob", &[])] {
            let file = format!("name='t'\n[rules.r]\nfrom='in'\nto='out'\nkey='\"{key}\"'");
            let rule = &crate::Rules::parse(&file).unwrap().rules[0];
            assert_eq!(Draft::reshaped(rule, input).unwrap().record.headers, kept);
        }
    }
}
