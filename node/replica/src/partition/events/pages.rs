//! The runs of an event index in the store: reading their pages, and writing them.

use std::sync::Arc;

use node_core::codec::DecodeError;
use node_core::event_index::{Catalog, PAGE_POSTINGS_MAX, Page, Posting};
use node_core::ids::GroupId;

use node_storage::{Engine, ScanLimit, Space, StorageError, WriteBatch, keys, row};

/// Where one replica's index is stored. Its calls may wait for the disk.
#[derive(Clone)]
pub(super) struct Shelf {
    pub(super) group: GroupId,
    pub(super) engine: Arc<dyn Engine>,
}

/// Why a part of the index can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Lost {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Bytes(#[from] DecodeError),
    #[error("a page of run {0} is missing")]
    Page(u64),
}

/// A page, and the greatest posting that it could have.
pub(super) struct Bounded {
    pub(super) page: Page,
    pub(super) bound: Posting,
}

/// Cuts ascending postings into the pages of one run.
pub(super) struct RunWriter {
    group: GroupId,
    pub(super) number: u64,
    pub(super) postings: u64,
    page: Page,
}

impl Shelf {
    pub(super) fn catalog(&self) -> Result<Option<Catalog>, Lost> {
        let row = row::get(&*self.engine, &keys::event_catalog(self.group))?;
        Ok(row.map(Catalog::decode).transpose()?)
    }

    /// Up to `count` pages of a run as one, beginning with the page where `from` would be.
    pub(super) fn pages(&self, run: u64, from: Posting, count: usize) -> Result<Bounded, Lost> {
        let range = keys::event_pages_from(self.group, run, from.0);
        let mut all: Option<Bounded> = None;
        for (key, value) in self.engine.scan(Space::State, &range, ScanLimit::items(count))? {
            let page = Page::decode(row::open(&key, value)?)?;
            let bound = Posting(keys::bound_of_event_page(&key).ok_or(Lost::Page(run))?);
            match &mut all {
                None if page.first <= from => all = Some(Bounded { page, bound }),
                Some(all) if all.next() == Some(page.first) => {
                    all.page.postings.extend(page.postings);
                    all.bound = bound;
                }
                _ => return Err(Lost::Page(run)),
            }
        }
        all.ok_or(Lost::Page(run))
    }
}

impl Bounded {
    /// Where the next page begins. `None`: this is the last.
    pub(super) fn next(&self) -> Option<Posting> {
        self.bound.0.checked_add(1).map(Posting)
    }
}

impl RunWriter {
    pub(super) fn new(group: GroupId, number: u64) -> Self {
        Self { group, number, postings: 0, page: Page::default() }
    }

    /// Takes postings that are greater than all before them.
    pub(super) fn extend(&mut self, postings: &[Posting], rows: &mut WriteBatch) {
        for posting in postings {
            self.page.postings.push(*posting);
            self.postings += 1;
            if self.page.postings.len() == PAGE_POSTINGS_MAX {
                self.put(*posting, rows);
            }
        }
    }

    pub(super) fn finish(&mut self, rows: &mut WriteBatch) {
        self.put(Posting::END, rows);
    }

    fn put(&mut self, bound: Posting, rows: &mut WriteBatch) {
        row::put(rows, keys::event_page(self.group, self.number, bound.0), &self.page.encode());
        self.page.first = Posting(bound.0.saturating_add(1));
        self.page.postings.clear();
    }
}
