//! The headers that make a record an event, and link it to others.
//!
//! They are those of CloudEvents' binding for Kafka. The links are also understood without its
//! prefix `ce_`, as tracing libraries write them. An empty value counts as none.

use crate::view::Headers;

/// The names of these headers.
pub mod names {
    /// Names one event.
    pub const ID: &str = "ce_id";
    /// Who made it.
    pub const SOURCE: &str = "ce_source";
    /// What happened.
    pub const TYPE: &str = "ce_type";
    /// To what it happened.
    pub const SUBJECT: &str = "ce_subject";
    /// The id of the event that led to it.
    pub const CAUSE: &str = "ce_causationid";
    /// What all events of one business process share.
    pub const CORRELATION: &str = "ce_correlationid";
    /// W3C Trace Context.
    pub const TRACE_PARENT: &str = "traceparent";
}

/// What names an event, and what links it to others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// Its own id.
    pub id: Option<&'a [u8]>,
    /// The id of the event that led to it.
    pub cause: Option<&'a [u8]>,
    /// What all events of one business process share.
    pub correlation: Option<&'a [u8]>,
    /// W3C's `version-trace-parent-flags`.
    pub trace_parent: Option<&'a [u8]>,
}

impl<'a> Envelope<'a> {
    /// Reads it. Of two headers with one meaning the last counts.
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

    /// The 32 digits of its W3C trace. Zeros alone mean that there is none.
    #[must_use]
    pub fn trace(&self) -> Option<&'a [u8]> {
        let trace = self.trace_parent?.split(|byte| *byte == b'-').nth(1)?;
        (trace.len() == 32 && trace != [b'0'; 32]).then_some(trace)
    }

    /// What it shares with the other events of its story: its correlation id and its trace.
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
