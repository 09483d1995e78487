//! One replica's event index: the offsets of each event id, causation id, trace, type and tag.
//!
//! A background task builds it from the committed log, so appends never wait for it and damaged
//! parts can be rebuilt. `node_core::event_index` defines its structure: sorted runs of postings.
//!
//! - `indexer`: the task; `chunk`: its postings; `merge`: merges runs; `pages`: stores runs;
//! - `find`: searches by ids and links; `postings`: lookups for queries by tags;
//! - `summary`: what those lookups keep in memory of each run.
//!
//! Invariant: a run's pages are written BEFORE the catalog references it, and deleted only AFTER no
//! search can still be using it.

mod chunk;
mod find;
mod indexer;
mod merge;
mod pages;
mod postings;
mod summary;

use std::collections::BTreeMap;
use std::sync::Arc;

use node_core::event_index::{Catalog, Posting};
use node_core::ids::GroupId;
use node_schemas::RegistryError;
use parking_lot::Mutex;
use tokio::sync::{RwLock, watch};
use tokio::time::Instant;

pub use self::find::{FindQuery, Found};
use self::pages::IndexStore;
use self::summary::Summary;
use node_storage::Engine;

/// The state that the indexer shares with searches.
pub struct EventIndex {
    store: IndexStore,
    /// Only the indexer writes.
    state: RwLock<State>,
    /// A copy of `state.end`, for searches that wait for the indexer.
    end: watch::Sender<u64>,
    demand: watch::Sender<Demand>,
    tail: tokio::sync::Mutex<postings::Tail>,
    /// Set while the indexer can't go on without a schema.
    blocked_by: Mutex<Option<RegistryError>>,
    /// When the events that could not be read were last tried again.
    rechecked_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct State {
    catalog: Catalog,
    /// Sorted postings of the events after the catalog's end, which are in no run yet.
    fresh: Vec<Posting>,
    /// Every event before this offset that is still in the log can be found.
    end: u64,
    /// The complete summaries, by the numbers of their runs.
    summaries: BTreeMap<u64, Summary>,
}

/// Requests from searches to the indexer.
#[derive(Debug, Clone, Copy, Default)]
struct Demand {
    /// A search has waited for the index to reach this offset.
    end: u64,
    /// A page could not be read, or an event can be read now, so the index must be rebuilt.
    rebuild: bool,
    /// A query by tags has read pages here, so the runs need summaries.
    summaries: bool,
}

impl EventIndex {
    /// Empty until the indexer has read the catalog.
    pub(super) fn new(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        Self {
            store: IndexStore { group, engine },
            state: RwLock::default(),
            end: watch::Sender::default(),
            demand: watch::Sender::default(),
            tail: tokio::sync::Mutex::default(),
            blocked_by: Mutex::default(),
            rechecked_at: Mutex::default(),
        }
    }
}
