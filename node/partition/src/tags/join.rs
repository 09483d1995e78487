//! Finds the offsets that have the terms of a query, by a leapfrog join: each term in turn moves an
//! item on to its next posting, until all agree. So a rare tag skips the postings of a common one.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;

use node_core::event_index::Posting;

use super::terms::{ItemTerms, QueryTerms};
use node_runtime::limits;

/// One search for candidates.
pub(crate) struct Join<'a> {
    pub(super) query: &'a QueryTerms,
    pub(crate) range: Range<u64>,
    pub(crate) is_backward: bool,
    pub(super) count_max: usize,
    /// An item with tags looks its types up only after this many candidates, because a few events
    /// are cheaper to read than the pages of its types.
    pub(super) untyped_max: usize,
}

/// The offsets that may match, in the order of the search.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Candidates {
    pub(super) offsets: VecDeque<u64>,
    /// The part of the range that is still to be searched.
    pub(super) rest: Range<u64>,
}

/// The result of a term's last lookup, from one place to the next posting, or to the end.
type Gap = Option<(u64, u64)>;

impl Join<'_> {
    pub(crate) fn terms(&self) -> &[Posting] {
        &self.query.terms
    }

    pub(crate) fn rules(&self) -> u64 {
        self.query.rules
    }

    /// `seek` returns the first offset of a term within a range, in the order of the search.
    pub(crate) fn run<E>(
        &self,
        mut seek: impl FnMut(usize, Range<u64>) -> Result<Option<u64>, E>,
    ) -> Result<Candidates, E> {
        // A place counts the offsets from the beginning of the search, whatever its direction.
        let end = self.range.end.saturating_sub(self.range.start);
        let mut gaps: Vec<Gap> = vec![None; self.query.terms.len()];
        let mut next_of = |term: usize, place: u64| match gaps[term] {
            Some((from, next)) if (from..=next).contains(&place) => Ok(next),
            _ => {
                let next = seek(term, self.rest(place))?.map_or(end, |offset| self.place(offset));
                gaps[term] = Some((place, next));
                Ok(next)
            }
        };
        let items = &self.query.items;
        let mut counts = vec![0; items.len()];
        let mut places = BinaryHeap::from_iter((0..items.len()).map(|item| Reverse((0, item))));
        let (mut offsets, mut steps) = (VecDeque::new(), 0);
        // All candidates before this place are in `offsets`.
        let mut reached = 0;
        while let Some(Reverse((place, item))) = places.pop() {
            let is_over = offsets.len() >= self.count_max || steps >= limits::TAG_JOIN_STEPS_MAX;
            if place >= end || (is_over && place > 0) {
                reached = reached.max(place).min(end);
                break;
            }
            let ItemTerms { tags, types } = &items[item];
            let mut next = place.max(reached);
            for tag in tags {
                next = next_of(*tag, next)?;
            }
            if !types.is_empty() && (tags.is_empty() || counts[item] >= self.untyped_max) {
                let least = |least: u64, term: &usize| Ok(least.min(next_of(*term, next)?));
                next = types.iter().try_fold(end, least)?;
            }
            steps += 1 + tags.len() + types.len();
            if next == place {
                offsets.push_back(self.offset(place));
                counts[item] += 1;
                (next, reached) = (place + 1, place + 1);
            }
            places.push(Reverse((next, item)));
        }
        Ok(Candidates { offsets, rest: self.rest(reached) })
    }

    fn place(&self, offset: u64) -> u64 {
        if self.is_backward { self.range.end - 1 - offset } else { offset - self.range.start }
    }

    fn offset(&self, place: u64) -> u64 {
        if self.is_backward { self.range.end - 1 - place } else { self.range.start + place }
    }

    fn rest(&self, place: u64) -> Range<u64> {
        let Range { start, end } = self.range;
        if self.is_backward { start..end - place } else { start + place..end }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn query(items: Vec<(Vec<usize>, Vec<usize>)>) -> QueryTerms {
        let items = items.into_iter().map(|(tags, types)| ItemTerms { tags, types }).collect();
        QueryTerms { rules: 0, terms: vec![Posting::default(); 6], items }
    }

    /// Joins all pages. `has` says whether the event at an offset has a term.
    fn pages(mut join: Join<'_>, has: impl Fn(u64, usize) -> bool) -> (Vec<u64>, usize) {
        let (mut all, mut seeks) = (Vec::new(), 0);
        while !join.range.is_empty() {
            let Ok(page) = join.run(|term, range| {
                seeks += 1;
                let mut offsets = range.filter(|offset| has(*offset, term));
                Ok::<_, Infallible>(if join.is_backward {
                    offsets.next_back()
                } else {
                    offsets.next()
                })
            });
            assert!(page.offsets.len() <= join.count_max && page.rest != join.range);
            all.extend(page.offsets);
            join.range = page.rest;
        }
        (all, seeks)
    }

    proptest! {
        #[test]
        fn the_pages_have_each_matching_offset_once_and_in_order(
            events in vec(0..64_u8, 0..60),
            items in vec((vec(0..6_usize, 0..3), vec(0..6_usize, 0..3)), 1..4),
            (start, is_backward, count_max) in (0..10_u64, any::<bool>(), 1..20_usize),
        ) {
            let has = |offset, term| events[usize::try_from(offset).unwrap()] >> term & 1 == 1;
            let range = start..u64::try_from(events.len()).unwrap();
            let mut expected = Vec::from_iter(range.clone().filter(|offset| {
                items.iter().any(|(tags, types)| {
                    tags.iter().all(|term| has(*offset, *term))
                        && (types.is_empty() || types.iter().any(|term| has(*offset, *term)))
                })
            }));
            if is_backward {
                expected.reverse();
            }
            let join = Join { query: &query(items), range, is_backward, count_max, untyped_max: 0 };
            prop_assert_eq!(pages(join, has).0, expected);
        }
    }

    #[test]
    fn a_rare_tag_or_type_skips_the_postings_of_a_common_tag() {
        let has = |offset, term| term == 0 || offset == 90_000;
        for (item, untyped) in [((vec![0, 1], vec![]), 0), ((vec![0], vec![1]), 8)] {
            let (query, range) = (&query(vec![item]), 0..100_000);
            let join = Join { query, range, is_backward: false, count_max: 100, untyped_max: 8 };
            let (found, seeks) = pages(join, has);
            assert_eq!(found, Vec::from_iter((0..untyped).chain([90_000])));
            assert!(seeks < 20, "{seeks}");
        }
    }
}
