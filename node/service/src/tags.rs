//! Checks the tags of a batch for a topic with `tags=indexed`, and adds those of its paths.
//!
//! Derived tags go into the record's header, so that filters, SQL, Kafka's consumers and erasures
//! find them without the topic's settings or a schema.

use std::borrow::Cow;

use bytes::Bytes;
use node_core::event_index::{Posting, Role};
use quipu_batch::{Header, Records, names};
use quipu_event::{Attribute, Event, EventError, TAGS_MAX, TagPaths, TagQuery, check_tag};

use super::error::{ApiError, Detail};
use super::validate::Rules;
use crate::ApiResult;
use node_partition::{BatchTerms, EventRules, LoadToken};
use node_runtime::limits;

/// The tags of a valid batch.
pub(super) struct BatchTags {
    pub(super) terms: BatchTerms,
    /// The whole header of each record that gets further tags, by its index.
    headers: Vec<(usize, String)>,
}

/// Parses the token of a query's page. An empty text is none.
pub(crate) fn parse_token(text: &str) -> ApiResult<Option<LoadToken>> {
    let token = (!text.is_empty()).then(|| text.parse()).transpose();
    token.map_err(|_| ApiError::invalid("token: is not one of a query"))
}

/// `None` unless the topic has `tags=indexed`.
pub(super) fn of_batch(rules: &Rules, records: &Records) -> ApiResult<Option<BatchTags>> {
    let (Some(events), Some(paths)) = (&rules.events, &rules.tag_paths) else { return Ok(None) };
    let (mut terms, mut headers) = (Vec::new(), Vec::new());
    for (index, record) in records.views().flatten().enumerate() {
        let event = events.event(0, record);
        let (own_type, tags) = (event.attribute(Attribute::Type), tags_of(&event, paths));
        if let Some(id) = EventRules::missing_schema(&event) {
            return Err(ApiError::needs_schema("an event's type or tags", events, id));
        }
        let (tags, has_new) = tags.map_err(|why| {
            let topic = &rules.name.topic;
            let message = format!("topic {topic} has tags=indexed, and in record {index} {why}");
            let record = Vec::from_iter(u32::try_from(index));
            ApiError::invalid(message).with(Detail::InvalidRecords(record))
        })?;
        terms.extend(own_type.map(|name| Posting::of(Role::Type, &name)));
        terms.extend(tags.iter().map(|tag| Posting::of(Role::Tag, tag.as_bytes())));
        headers.extend(has_new.then(|| (index, tags.join(","))));
    }
    Ok(Some(BatchTags { terms: BatchTerms::new(events, terms), headers }))
}

/// Refuses a query that is too large, or that no event could match because of a typing error.
pub(super) fn check_query(query: &TagQuery) -> ApiResult<()> {
    let sizes = query.items.iter().map(|item| (item.tags.len() + item.types.len()).max(1));
    let (count, most) = (sizes.sum::<usize>(), limits::FIND_TERMS_MAX);
    if count > most {
        return Err(ApiError::invalid(format!(
            "query: has {count} types and tags; {most} at most"
        )));
    }
    let mut tags = query.items.iter().flat_map(|item| &item.tags);
    let checked = tags.try_for_each(|tag| check_tag(tag));
    checked.map_err(|error| ApiError::invalid(format!("query: {error}")))
}

impl BatchTags {
    /// Returns `batch` with the derived tags in its headers.
    pub(super) fn added_to(&self, batch: Bytes, rules: &Rules) -> ApiResult<Bytes> {
        if self.headers.is_empty() {
            return Ok(batch);
        }
        let mut headers = self.headers.iter().peekable();
        let edited = quipu_batch::edited(batch.clone(), |index, record| {
            if let Some((_, list)) = headers.next_if(|(of, _)| *of == index) {
                record.headers.retain(|header| header.name != names::TAGS);
                record.headers.push(Header::new(names::TAGS, list.clone()));
            }
        });
        let added: usize = self.headers.iter().map(|(_, list)| list.len()).sum();
        edited.ok_or_else(|| {
            ApiError::batch_too_large(batch.len() + added, rules.config.max_batch_bytes)
        })
    }
}

/// Returns all tags of an event, and whether the paths have added any.
fn tags_of<'a>(
    event: &'a Event<'_>,
    paths: &TagPaths,
) -> Result<(Vec<Cow<'a, str>>, bool), String> {
    let mut lists =
        event.record.headers.clone().filter(|(name, _)| *name == names::TAGS.as_bytes());
    if lists.any(|(_, list)| str::from_utf8(list.unwrap_or_default()).is_err()) {
        return Err(format!("the header {} is not UTF-8", names::TAGS));
    }
    let mut tags = event.tags();
    let own_count = tags.len();
    for tag in paths.tags_of(event) {
        if !tags.iter().any(|own| *own == tag) {
            tags.push(tag.into());
        }
    }
    match event.error() {
        // Such an event has no type, now or later.
        Some(EventError::NotJson) if paths.is_empty() => {}
        Some(error) => return Err(format!("the type or tags can't be read: {error}")),
        None => {}
    }
    if tags.len() > TAGS_MAX {
        return Err(format!("the event has more than {TAGS_MAX} tags"));
    }
    tags.iter().try_for_each(|tag| check_tag(tag)).map_err(|error| error.to_string())?;
    let has_new = tags.len() > own_count;
    Ok((tags, has_new))
}

#[cfg(test)]
mod tests {
    use quipu_batch::RecordView;

    use super::*;

    fn tags(header: &[u8], paths: &str, value: &str) -> Result<(String, bool), String> {
        let headers = [Header::new(names::TAGS, header.to_vec())];
        let (value, headers) = (Some(value.as_bytes()), headers[..].into());
        let event = Event::new(0, RecordView { value, headers, ..RecordView::default() });
        tags_of(&event, &paths.parse().unwrap()).map(|(tags, has_new)| (tags.join(","), has_new))
    }

    #[test]
    fn derived_tags_follow_the_own_ones_and_a_copy_gets_none_again() {
        assert_eq!(tags(b"a", "n:.n", r#"{"n": 1}"#), Ok(("a,n:1".to_owned(), true)));
        assert_eq!(tags(b"a,n:1", "n:.n", r#"{"n": 1}"#), Ok(("a,n:1".to_owned(), false)));
        assert_eq!(tags(b"a", "", "no JSON"), Ok(("a".to_owned(), false)));
    }

    #[test]
    fn an_event_is_refused_rather_than_stored_without_one_of_its_tags() {
        let many = Vec::from_iter((0..=TAGS_MAX).map(|tag| tag.to_string())).join(",");
        for (header, paths, value, why) in [
            (many.as_bytes(), "", "", "more than 16"),
            (b"\xff", "", "", "UTF-8"),
            (b"", "n:.n", r#"{"n": "a,b"}"#, "no comma"),
            (b"", "n:.n", "no JSON", "not JSON"),
        ] {
            assert!(tags(header, paths, value).unwrap_err().contains(why), "{why}");
        }
    }
}
