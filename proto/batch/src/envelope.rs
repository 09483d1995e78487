//! The headers that make a record an event, and link it to other events.
//!
//! They follow the CloudEvents binding for Kafka. The links are also recognised without the prefix
//! `ce_`, as tracing libraries write them. An empty value counts as absent.

use crate::view::Headers;

/// The names of these headers.
pub mod names {
    /// The event's id.
    pub const ID: &str = "ce_id";
    /// The system that produced the event.
    pub const SOURCE: &str = "ce_source";
    /// The type of the event.
    pub const TYPE: &str = "ce_type";
    /// The entity that the event is about.
    pub const SUBJECT: &str = "ce_subject";
    /// The id of the event that caused this one.
    pub const CAUSE: &str = "ce_causationid";
    /// The id that all events of one business process share.
    pub const CORRELATION: &str = "ce_correlationid";
    /// The event's tags, separated by commas.
    pub const TAGS: &str = "ce_tags";
    /// W3C Trace Context.
    pub const TRACE_PARENT: &str = "traceparent";
}

/// An event's id and its links to other events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The event's id.
    pub id: Option<&'a [u8]>,
    /// The id of the event that caused this one.
    pub cause: Option<&'a [u8]>,
    /// The id that all events of one business process share.
    pub correlation: Option<&'a [u8]>,
    /// The W3C `traceparent`: `version-trace-parent-flags`.
    pub trace_parent: Option<&'a [u8]>,
}

impl<'a> Envelope<'a> {
    /// Reads the envelope from a record's headers. If a header is repeated, the last one wins.
    #[must_use]
    pub fn of(headers: Headers<'a>) -> Self {
        let mut envelope = Envelope::default();
        for (name, value) in headers {
            let field = match name {
                b"ce_id" => &mut envelope.id,
                b"ce_causationid" | b"causationid" => &mut envelope.cause,
                b"ce_correlationid" | b"correlationid" => &mut envelope.correlation,
                b"ce_traceparent" | b"traceparent" => &mut envelope.trace_parent,
                _ => continue,
            };
            *field = value.filter(|value| !value.is_empty());
        }
        envelope
    }

    /// Returns the W3C trace id (32 hex digits). An id of all zeros counts as absent.
    #[must_use]
    pub fn trace(&self) -> Option<&'a [u8]> {
        let trace = self.trace_parent?.split(|byte| *byte == b'-').nth(1)?;
        (trace.len() == 32 && trace != [b'0'; 32]).then_some(trace)
    }

    /// Returns the ids that the event shares with related events: its correlation id and trace id.
    pub fn stories(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.correlation.into_iter().chain(self.trace())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Header;

    #[test]
    fn links_are_read_with_and_without_the_prefix() {
        let parent = |digit: &str| format!("00-{}-{}-01", digit.repeat(32), "b".repeat(16));
        let headers = [
            Header::new(names::ID, ""),
            Header::new(names::CAUSE, "first"),
            Header::new("causationid", "last"),
            Header::new(names::CORRELATION, "order"),
            Header::new(names::TRACE_PARENT, parent("a")),
        ];
        let envelope = Envelope::of(headers[..].into());
        assert_eq!((envelope.id, envelope.cause), (None, Some(&b"last"[..])));
        assert_eq!(Vec::from_iter(envelope.stories()), [&b"order"[..], &[b'a'; 32]]);
        let none = parent("0");
        assert_eq!(Envelope { trace_parent: Some(none.as_bytes()), ..envelope }.trace(), None);
    }
}
