//! Queries and batches as *terms*: the hashes of types and tags, as the event index has them.
//!
//! Hashes can collide, so terms only say that an event may match.

use node_core::event_index::{Posting, Role};
use quipu_event::TagQuery;

use crate::EventRules;

/// The terms of all events of a batch.
#[derive(Debug, Clone)]
pub struct BatchTerms {
    /// The hash of the rules by which the types were read.
    rules: u64,
    /// Sorted.
    terms: Vec<Posting>,
}

#[derive(Debug)]
pub(crate) struct QueryTerms {
    pub(super) rules: u64,
    /// Sorted, and without repeats.
    pub(super) terms: Vec<Posting>,
    /// At least one.
    pub(super) items: Vec<ItemTerms>,
}

/// Indexes into [`QueryTerms::terms`].
#[derive(Debug, Default)]
pub(super) struct ItemTerms {
    pub(super) tags: Vec<usize>,
    pub(super) types: Vec<usize>,
}

impl BatchTerms {
    pub fn new(rules: &EventRules, mut terms: Vec<Posting>) -> Self {
        terms.sort_unstable();
        terms.dedup();
        terms.shrink_to_fit();
        Self { rules: rules.hash, terms }
    }
}

impl QueryTerms {
    pub(super) fn new(rules: &EventRules, query: &TagQuery) -> Self {
        let term = |role, text: &String| Posting::of(role, text.as_bytes());
        let mut terms = Vec::new();
        for item in &query.items {
            terms.extend(item.tags.iter().map(|tag| term(Role::Tag, tag)));
            terms.extend(item.types.iter().map(|name| term(Role::Type, name)));
        }
        terms.sort_unstable();
        terms.dedup();
        let indexes = |role, texts: &[String]| {
            let index = |text| terms.binary_search(&term(role, text)).expect("it was added");
            texts.iter().map(index).collect()
        };
        let mut items = Vec::from_iter(query.items.iter().map(|item| ItemTerms {
            tags: indexes(Role::Tag, &item.tags),
            types: indexes(Role::Type, &item.types),
        }));
        if items.is_empty() {
            items.push(ItemTerms::default());
        }
        Self { rules: rules.hash, terms, items }
    }

    /// Whether an event of a batch may match. One whose terms are unknown, or were read by other
    /// rules, always may.
    pub(super) fn may_match(&self, batch: Option<&BatchTerms>) -> bool {
        let Some(batch) = batch.filter(|batch| batch.rules == self.rules) else { return true };
        let has = |index: &usize| batch.terms.binary_search(&self.terms[*index]).is_ok();
        self.items.iter().any(|ItemTerms { tags, types }| {
            tags.iter().all(has) && (types.is_empty() || types.iter().any(has))
        })
    }
}
