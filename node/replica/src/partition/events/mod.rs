//! The index of one replica's events: where each id, cause and story stands.
//!
//! It is made from the committed log by a task of its own, so no append waits for it, and whatever
//! is lost of it is made again. `node_core::event_index` has its structure.
//!
//! - `indexer`: the task; `merge`: making one run of several; `pages`: runs in the store;
//! - `find`: a search.
//!
//! Invariant: the pages of a run are written BEFORE the catalog names it, and deleted only AFTER no
//! search can have it in hand.

mod find;
mod indexer;
mod merge;
mod pages;

use std::sync::Arc;

use node_core::event_index::{Catalog, Posting};
use node_core::ids::GroupId;
use tokio::sync::{RwLock, watch};

pub use self::find::{FindQuery, Found};
use self::pages::Shelf;
use node_storage::Engine;

/// What the indexer shares with searches.
pub struct EventIndex {
    shelf: Shelf,
    /// Only the indexer writes.
    state: RwLock<State>,
    /// The state's end, for those who wait for it.
    end: watch::Sender<u64>,
    wishes: watch::Sender<Wishes>,
}

#[derive(Default)]
struct State {
    catalog: Catalog,
    /// Of the events from the catalog's end on, which are in no run yet. Ascending.
    fresh: Vec<Posting>,
    /// Every event before this offset that is still in the log can be found.
    end: u64,
}

/// What searches want of the indexer.
#[derive(Debug, Clone, Copy, Default)]
struct Wishes {
    /// Somebody has waited for the index to get this far.
    end: u64,
    /// A page could not be read.
    rebuild: bool,
}

impl EventIndex {
    /// Empty until the indexer has read the catalog.
    pub(super) fn new(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        Self {
            shelf: Shelf { group, engine },
            state: RwLock::default(),
            end: watch::Sender::default(),
            wishes: watch::Sender::default(),
        }
    }
}
