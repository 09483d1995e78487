//! What queries by tags keep in memory of a run: the keys of its pages, and a filter of its terms.
//!
//! The keys turn the seek for a page into a point lookup. The filter lets a query skip a run that
//! lacks its tag, as most small runs do. A summary is not stored: the indexer reads it from the
//! run, and only on a replica that serves queries.

use node_core::event_index::{PAGE_POSTINGS_MAX, Posting, Run};

use super::pages::{IndexDamageError, IndexStore};
use node_runtime::limits;

/// A summary, or the beginning of one.
pub(super) struct Summary {
    /// The bounds of all pages but the last.
    bounds: Vec<Posting>,
    /// A Bloom filter with one hash function and a byte for each posting. Empty for a large run.
    filter: Vec<u8>,
    /// Where to continue reading; `None` when the summary is complete.
    next: Option<Posting>,
}

impl Summary {
    pub(super) fn new(run: &Run) -> Self {
        let postings = usize::try_from(run.postings).ok();
        let bytes = postings.filter(|count| *count <= limits::TAG_FILTERED_POSTINGS_MAX);
        let filter = vec![0; bytes.unwrap_or(0)];
        Self { bounds: Vec::new(), filter, next: Some(Posting::default()) }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    /// Adds the next pages of the run.
    pub(super) fn step(&mut self, store: &IndexStore, run: u64) -> Result<(), IndexDamageError> {
        let Some(from) = self.next else { return Ok(()) };
        let read = store.pages(run, from, limits::EVENT_PAGES_SUMMARIZED_AT_ONCE)?;
        // Every page but the last is full, and its last posting is its bound.
        let (full_pages, _) = read.page.postings.as_chunks::<PAGE_POSTINGS_MAX>();
        self.bounds.extend(full_pages.iter().map(|[.., last]| *last));
        if !self.filter.is_empty() {
            for posting in &read.page.postings {
                let (byte, bit) = self.place_of(*posting);
                self.filter[byte] |= bit;
            }
        }
        self.next = read.next();
        Ok(())
    }

    /// False only if the run has no posting of this term.
    pub(super) fn may_have(&self, term: Posting) -> bool {
        let (byte, bit) = self.place_of(term);
        self.filter.get(byte).is_none_or(|byte| byte & bit != 0)
    }

    /// The bound of the page whose range contains `posting`.
    pub(super) fn bound_of(&self, posting: Posting) -> Posting {
        let page = self.bounds.partition_point(|bound| *bound < posting);
        self.bounds.get(page).copied().unwrap_or(Posting::END)
    }

    /// A posting begins with a hash, of which this scales 32 bits to the size of the filter.
    fn place_of(&self, posting: Posting) -> (usize, u8) {
        let bits = u64::try_from(self.filter.len() * 8).expect("a filter is small");
        let place = ((posting.0 >> 32) * bits) >> 32;
        (usize::try_from(place / 8).expect("it is within the filter"), 1 << (place % 8))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use node_core::event_index::Role;
    use node_core::ids::GroupId;
    use node_storage::memory::MemoryEngine;
    use node_storage::{Durability, Engine, WriteBatch};

    use super::super::pages::RunWriter;
    use super::*;

    fn term(number: usize) -> Posting {
        Posting::of(Role::Tag, &number.to_be_bytes())
    }

    #[test]
    fn a_summary_names_the_page_that_a_seek_finds_and_rules_out_most_other_terms() {
        let step = limits::EVENT_PAGES_SUMMARIZED_AT_ONCE * PAGE_POSTINGS_MAX;
        for count in [1, PAGE_POSTINGS_MAX, step, step + 700] {
            let (group, engine) = (GroupId(1_000), Arc::new(MemoryEngine::new()));
            let store = IndexStore { group, engine: engine.clone() };
            let mut postings = Vec::from_iter((0..count).map(|number| term(number).at(7)));
            postings.sort_unstable();
            let (mut writer, mut rows) = (RunWriter::new(group, 3), WriteBatch::new());
            writer.extend(&postings, &mut rows);
            writer.finish(&mut rows);
            engine.write(rows, Durability::Synced).unwrap();

            let run = Run { number: 3, offsets: 0..8, postings: writer.postings };
            let mut summary = Summary::new(&run);
            while !summary.is_complete() {
                summary.step(&store, 3).unwrap();
            }
            assert!((0..count).all(|number| summary.may_have(term(number))));
            let others = (count..count + 1_000).filter(|number| summary.may_have(term(*number)));
            assert!(others.count() < 200);
            for last in postings.chunks(PAGE_POSTINGS_MAX).map(|page| page[page.len() - 1]) {
                for posting in [last.at(0), last, last.at(8)] {
                    let page = store.page(3, summary.bound_of(posting)).unwrap();
                    assert_eq!(page.page, store.pages(3, posting, 1).unwrap().page);
                }
            }
        }
    }
}
