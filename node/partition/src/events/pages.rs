//! Reads and writes the runs of an event index as pages in the store.

use std::sync::Arc;

use node_core::codec::DecodeError;
use node_core::event_index::{Catalog, PAGE_POSTINGS_MAX, Page, Posting};
use node_core::ids::GroupId;

use node_storage::{Engine, ScanLimit, Space, StorageError, WriteBatch, keys, row};

/// Read access to one replica's stored index. Its methods may block on the disk.
#[derive(Clone)]
pub(super) struct IndexStore {
    pub(super) group: GroupId,
    pub(super) engine: Arc<dyn Engine>,
}

/// Why a part of the index can't be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum IndexDamageError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Bytes(#[from] DecodeError),
    #[error("a page of run {0} is missing")]
    Page(u64),
}

/// A page, and the upper bound (inclusive) of its range of postings.
pub(super) struct BoundedPage {
    pub(super) page: Page,
    pub(super) bound: Posting,
}

/// Splits sorted postings into the pages of one run.
pub(super) struct RunWriter {
    group: GroupId,
    pub(super) number: u64,
    pub(super) postings: u64,
    page: Page,
}

impl IndexStore {
    pub(super) fn catalog(&self) -> Result<Option<Catalog>, IndexDamageError> {
        let row = row::get(&*self.engine, &keys::event_catalog(self.group))?;
        Ok(row.map(Catalog::decode).transpose()?)
    }

    /// Reads the page with this bound.
    pub(super) fn page(&self, run: u64, bound: Posting) -> Result<BoundedPage, IndexDamageError> {
        let row = row::get(&*self.engine, &keys::event_page(self.group, run, bound.0))?;
        Ok(BoundedPage { page: Page::decode(row.ok_or(IndexDamageError::Page(run))?)?, bound })
    }

    /// Reads up to `count` pages of a run as one, starting at the page whose range contains `from`.
    pub(super) fn pages(
        &self,
        run: u64,
        from: Posting,
        count: usize,
    ) -> Result<BoundedPage, IndexDamageError> {
        let range = keys::event_pages_from(self.group, run, from.0);
        let mut all: Option<BoundedPage> = None;
        for (key, value) in self.engine.scan(Space::State, &range, ScanLimit::items(count))? {
            let page = Page::decode(row::open(&key, value)?)?;
            let bound =
                Posting(keys::bound_of_event_page(&key).ok_or(IndexDamageError::Page(run))?);
            match &mut all {
                None if page.first <= from => all = Some(BoundedPage { page, bound }),
                Some(all) if all.next() == Some(page.first) => {
                    all.page.postings.extend(page.postings);
                    all.bound = bound;
                }
                _ => return Err(IndexDamageError::Page(run)),
            }
        }
        all.ok_or(IndexDamageError::Page(run))
    }
}

impl BoundedPage {
    pub(super) fn covers(&self, posting: Posting) -> bool {
        (self.page.first..=self.bound).contains(&posting)
    }

    /// The last posting of the previous page's range; `None` for the first page.
    pub(super) fn previous(&self) -> Option<Posting> {
        self.page.first.0.checked_sub(1).map(Posting)
    }

    /// The first posting of the next page's range; `None` for the last page.
    pub(super) fn next(&self) -> Option<Posting> {
        self.bound.0.checked_add(1).map(Posting)
    }
}

impl RunWriter {
    pub(super) fn new(group: GroupId, number: u64) -> Self {
        Self { group, number, postings: 0, page: Page::default() }
    }

    /// Appends postings, which must be greater than all earlier ones.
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
