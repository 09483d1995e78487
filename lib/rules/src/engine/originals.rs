//! Names the events whose data a state has, each as `TOPIC/KEY`, so that their erasure removes it.
//!
//! The state of a rule by key belongs to that key in all its topics. With `by`, only `expect` and
//! `match` keep the data of single events; a fold mixes that of many keys.

use quipu_batch::Header;
use quipu_client::ProduceRecord;

use super::Engine;
use super::output::Input;
use super::refused::header;
use super::store::Entry;
use crate::rule::{By, Kind, Rule};

/// The header of a state's record with one original.
pub(crate) const COPY_OF: &str = "quipu-copy-of";

impl Engine {
    /// Adds the originals to a rejected record. An event with its origin needs none, unless it
    /// `loses_key`. An output has them only if its key tells.
    pub(super) fn name_original(&self, record: &mut ProduceRecord, loses_key: bool) {
        let rule = &self.rule;
        let origin = header(record, "ce_origin");
        let is_by_key = matches!(rule.by, By::Key) && rule.output.key.is_none();
        let topics = rule.from.iter().filter(|topic| match &origin {
            Some(origin) => loses_key && origin.starts_with(&name(topic, b"")),
            None => is_by_key && (rule.has_state() || rule.from.len() == 1),
        });
        if let Some(key) = &record.key {
            record.headers.extend(topics.map(|topic| Header::new(COPY_OF, name(topic, key))));
        }
    }

    /// The keys of the states that have an erased original.
    pub(crate) fn erased_states(&self, is_erased: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
        let has_erased = |(key, entry): &(&[u8], Entry<'_>)| {
            of_state(&self.rule, key, &entry.originals).iter().any(|original| is_erased(original))
        };
        self.store.entries().filter(has_erased).map(|(key, _)| key.to_vec()).collect()
    }
}

pub(crate) fn name(topic: &str, key: &[u8]) -> Vec<u8> {
    [topic.as_bytes(), key].join(&b'/')
}

/// What a state must remember of an event. It is empty if the event has no key, or if the state's
/// key tells.
pub(super) fn of_input(rule: &Rule, input: Input<'_, '_>) -> Vec<u8> {
    let key = input.event.record.key.filter(|_| !matches!(rule.by, By::Key));
    key.map_or_else(Vec::new, |key| name(input.topic, key))
}

pub(crate) fn of_state(rule: &Rule, key: &[u8], packed: &[u8]) -> Vec<Vec<u8>> {
    let key = match (&rule.by, &rule.kind) {
        (By::Key, Kind::Window { .. }) => key.splitn(2, |byte| *byte == b'/').last().unwrap_or(key),
        (By::Key, _) => key,
        _ => return unpack(packed).map(<[u8]>::to_vec).collect(),
    };
    rule.from.iter().map(|topic| name(topic, key)).collect()
}

/// Joins the originals, each after its length. They take no room if all are empty.
pub(crate) fn pack<'a>(originals: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut end = 0;
    for original in originals {
        let length = u32::try_from(original.len()).expect("it was in a record");
        packed.extend(length.to_be_bytes().iter().chain(original));
        end = if original.is_empty() { end } else { packed.len() };
    }
    packed.truncate(end);
    packed
}

pub(super) fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = packed.split_first_chunk()?;
        let original;
        (original, packed) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some(original)
    })
}

#[cfg(test)]
mod tests {
    use quipu_batch::RecordView;
    use quipu_event::Event;

    use super::super::{Limits, Progress};
    use super::*;
    use crate::Rules;

    /// Applies events, each `TOPIC KEY DATA`. Returns the states that have this original.
    fn erased(rule: &str, events: &[&str], original: &str) -> Vec<String> {
        let file = format!("name='t'\n[rules.r]\nfrom=['a','b']\nto='out'\n{rule}");
        let rule = Rules::parse(&file).unwrap().rules[0].clone();
        let limits = Limits { record_bytes_max: 1_000, needs_key: false };
        let mut engine = Engine::new(rule, Progress::default(), limits, 0);
        for event in events {
            let words = Vec::from_iter(event.split(' '));
            let (key, value) = (Some(words[1].as_bytes()), Some(words[2].as_bytes()));
            let event = &Event::new(0, RecordView { key, value, ..Default::default() });
            engine.apply(Input { topic: words[0], topic_id: "5c1f", event }, Some(0));
        }
        assert_eq!(engine.last_error, None);
        let keys = engine.erased_states(|candidate| candidate == original.as_bytes()).into_iter();
        keys.map(|key| String::from_utf8(key).unwrap()).collect()
    }

    #[test]
    fn a_state_by_key_belongs_to_that_key_in_each_topic() {
        let events = ["a x/y {}", "a z {}"];
        let window = "window='1h'\nlateness='0s'\nfold='n += 1'";
        assert_eq!(erased("once_per='1h'", &events, "b/x/y"), ["x/y"]);
        assert_eq!(erased(window, &events, "a/x/y"), ["0/x/y"]);
        assert_eq!(erased(window, &events, "c/x/y"), [""; 0]);
    }

    #[test]
    fn a_deadline_by_a_value_belongs_to_the_event_that_has_opened_it() {
        let rule = "by='data.order'\nafter='true'\nexpect='false'\nwithin='1h'";
        let events = [r#"a ada {"order":1}"#, r#"a bob {"order":1}"#, r#"b ada {"order":2}"#];
        assert_eq!(erased(rule, &events, "a/ada"), ["1"]);
        assert_eq!(erased(rule, &events, "a/bob"), [""; 0]);
    }

    #[test]
    fn a_match_by_a_value_belongs_to_the_last_event_of_each_part() {
        let rule = "by='data.order'\nwithin='1h'\n[rules.r.match]\np='data.n == 1'\n\
                    q='data.n == 2'\nr='data.n == 3'";
        let event = |key, part| format!(r#"a {key} {{"order":1,"n":{part}}}"#);
        let events = [event("ada", 2), event("bob", 1), event("eve", 1)];
        let count = |key| erased(rule, &events.each_ref().map(String::as_str), key).len();
        assert_eq!(["a/ada", "a/bob", "a/eve"].map(count), [1, 0, 1]);
    }

    #[test]
    fn a_rejected_output_and_a_shortened_event_name_their_original() {
        let rules = Rules::parse("name='t'\n[rules.r]\nfrom='a'\nto='out'").unwrap();
        let limits = Limits { record_bytes_max: 1_000, needs_key: false };
        let mut engine = Engine::new(rules.rules[0].clone(), Progress::default(), limits, 0);
        for value in [&b"1"[..], &[b'1'; 2_000]] {
            let view = RecordView { key: Some(b"ada"), value: Some(value), ..Default::default() };
            engine.apply(Input { topic: "a", topic_id: "5c1f", event: &Event::new(0, view) }, None);
        }
        let [mut output, shortened] = std::mem::take(&mut engine.outputs).try_into().unwrap();
        assert_eq!(header(&output, COPY_OF), None);
        engine.divert(&mut output, "too old");
        for record in [output, shortened] {
            assert_eq!(header(&record, COPY_OF).unwrap(), "a/ada");
        }
    }

    #[test]
    fn a_fold_by_a_value_belongs_to_no_key() {
        let rule = "by='data.city'\nwindow='1h'\nlateness='0s'\nfold='n += 1'";
        assert_eq!(erased(rule, &[r#"a ada {"city":"Rome"}"#], "a/ada"), [""; 0]);
    }
}
