//! Tests that one event reads the same in every form in which programs write it.

use quipu_batch::{Header, RecordView};

use crate::{Attribute, Encoded, Event, EventError, Mapping, Schemas};

const TIME: &str = "2024-03-01T10:00:00Z";
const TIME_MS: i64 = 1_709_287_200_000;
const MARK: (&str, &str) = ("content-type", "application/cloudevents+json; charset=utf-8");
const ENVELOPE: &str = r#""specversion":"1.0","id":"e\u0032","source":"/shop","type":"paid",
    "time":"2024-03-01T11:00:00+01:00","causationid":"e1""#;
const PLAIN: &str = r#"{"amount":5,"meta":{"id":"e2","by":["/shop"],"kind":"paid",
    "at":1709287200,"after":"e1"}}"#;

/// Knows schema 7, by which every payload is [`PLAIN`].
struct OneSchema;

impl Schemas for OneSchema {
    fn decode(&self, value: Encoded<'_>) -> Result<Vec<u8>, EventError> {
        match value.schema_id {
            7 => Ok(PLAIN.into()),
            other => Err(EventError::SchemaNotLoaded(other)),
        }
    }
}

fn with_event<T>(headers: &[(&str, &str)], value: &str, check: impl FnOnce(&Event<'_>) -> T) -> T {
    let mapping = Mapping::of_settings(|name| match Attribute::of_setting(name)? {
        Attribute::Id => Some(".meta.id"),
        Attribute::Source => Some(".meta.by[0]"),
        Attribute::Type => Some(".meta.kind"),
        Attribute::Time => Some(".meta.at"),
        Attribute::Cause => Some(".meta.after"),
        Attribute::Subject | Attribute::Correlation => None,
    });
    let header = |(name, value): &(&str, &str)| Header::new(name.to_string(), value.to_string());
    let headers = Vec::from_iter(headers.iter().map(header));
    let value = Some(value.as_bytes());
    let record =
        RecordView { timestamp_ms: 9, value, headers: headers[..].into(), ..Default::default() };
    check(&Event::of_topic(0, record, &mapping, &OneSchema))
}

fn assert_is_the_payment(event: &Event<'_>) {
    let text = |attribute| event.attribute(attribute).map(|text| text.into_owned());
    assert_eq!(text(Attribute::Type).unwrap(), b"paid");
    assert_eq!(text(Attribute::Source).unwrap(), b"/shop");
    assert_eq!(text(Attribute::Subject), None);
    let links = event.links();
    assert_eq!(links.envelope().id.unwrap(), b"e2");
    assert_eq!(links.envelope().cause.unwrap(), b"e1");
    assert_eq!(event.time_ms(), TIME_MS);
    assert_eq!(event.json_at(&["amount".to_owned()]), Some("5"));
    assert_eq!(event.json_at(&["amount".to_owned(), "cents".to_owned()]), None);
    assert_eq!(event.error(), None);
}

#[test]
fn every_form_of_an_event_reads_the_same_and_so_does_its_conversion_to_binary_mode() {
    let binary = [
        ("ce_id", "e2"),
        ("ce_source", "/shop"),
        ("ce_type", "paid"),
        ("ce_time", TIME),
        ("causationid", "e1"),
    ];
    let structured = format!(r#"{{{ENVELOPE},"data":{{"amount":5}}}}"#);
    let forms: [(&[(&str, &str)], &str); 9] = [
        (&binary, r#"{"amount":5}"#),
        (&[MARK], &structured),
        (&[MARK, ("ce_id", "e2")], &structured),
        (&[("content-type", "application/json")], &structured),
        (&[], &format!(r#"{{{ENVELOPE},"data_base64":"eyJhbW91bnQiOjV9"}}"#)),
        (&[], &format!("\0\0\0\0\x01{structured}")),
        (&[], PLAIN),
        (&[], &format!("\0\0\0\0\x01{PLAIN}")),
        (&[], "\0\0\0\0\x07avro"),
    ];
    for (headers, value) in forms {
        let record = with_event(headers, value, |event| {
            assert_is_the_payment(event);
            event.to_record()
        });
        assert_eq!(record.timestamp_ms, TIME_MS, "{value}");
        let headers = record.headers[..].into();
        let view = RecordView { value: record.value.as_deref(), headers, ..Default::default() };
        assert_is_the_payment(&Event::new(0, view));
    }
}

#[test]
fn an_event_in_the_data_of_another_is_only_data() {
    let inner = format!("{{{ENVELOPE}}}");
    for headers in [&[("ce_id", "outer"), MARK][..], &[("ce_id", "outer")]] {
        with_event(headers, &inner, |event| {
            assert_eq!(event.data(), Some(inner.as_bytes()));
            assert_eq!(event.attribute(Attribute::Type), None);
        });
    }
    let incomplete = r#"{"specversion":"1.0","id":"1"}"#;
    with_event(&[], incomplete, |event| assert_eq!(event.data(), Some(incomplete.as_bytes())));
}

#[test]
fn text_in_an_envelope_loses_its_quotes_unless_its_type_is_json() {
    for (kind, data) in [("text/plain", "a"), ("application/ld+json", "\"a\"")] {
        let value = format!(r#"{{{ENVELOPE},"datacontenttype":"{kind}","data":"a"}}"#);
        with_event(&[MARK], &value, |event| assert_eq!(event.data(), Some(data.as_bytes())));
    }
}

#[test]
fn a_part_that_cannot_be_read_is_absent_and_has_an_error() {
    let error_of = |headers: &[(&str, &str)], value| {
        with_event(headers, value, |event| {
            assert_eq!(event.time_ms(), 9);
            assert_eq!(event.json_at(&["amount".to_owned()]), None);
            event.error().cloned()
        })
    };
    assert_eq!(error_of(&[], "[1]"), Some(EventError::NoTime(".meta.at".to_owned())));
    for value in ["", "paid", "5 apples", r#"{"amount":5"#, r#"{"amount":5} x"#] {
        assert_eq!(error_of(&[], value), Some(EventError::NotJson), "{value}");
    }
    let noon = [("ce_time", "noon")];
    assert_eq!(error_of(&noon, "{}"), Some(EventError::InvalidTime("noon".to_owned())));
    assert_eq!(error_of(&noon, "\0\0\0\0\x08{avro"), Some(EventError::SchemaNotLoaded(8)));
}

#[test]
fn an_empty_value_of_a_cloudevent_is_no_data() {
    with_event(&[("ce_specversion", "1.0")], "", |event| {
        assert_eq!((event.json_at(&[]), event.error()), (None, None));
    });
}

#[test]
fn an_attribute_in_a_header_needs_no_schema() {
    with_event(&[("ce_type", "paid")], "\0\0\0\0\x08avro", |event| {
        assert!(event.attribute(Attribute::Type).is_some());
        assert_eq!(event.attribute(Attribute::Subject), None);
        assert_eq!(event.error(), None);
    });
}
