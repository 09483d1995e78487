//! An LRU cache of compiled filters. A consumer sends its filter with every read, and the cache
//! avoids compiling it each time.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_cel::Filter;

use super::error::ApiError;
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// Ordered by last use, the most recent first.
#[derive(Default)]
pub(crate) struct Filters(Mutex<VecDeque<Arc<Filter>>>);

impl Filters {
    pub(super) async fn get_or_compile(&self, text: &str) -> Result<Arc<Filter>, ApiError> {
        if let Some(filter) = self.get(text) {
            return Ok(filter);
        }
        let filter = run_in_place(WorkClass::Filter, || Filter::new(text)).await;
        let filter =
            Arc::new(filter.map_err(|error| ApiError::invalid(format!("filter: {error}")))?);
        let mut all = self.0.lock();
        all.push_front(filter.clone());
        all.truncate(limits::FILTERS_KEPT_MAX);
        Ok(filter)
    }

    fn get(&self, text: &str) -> Option<Arc<Filter>> {
        let mut all = self.0.lock();
        let index = all.iter().position(|filter| filter.text() == text)?;
        let filter = all.remove(index)?;
        all.push_front(filter.clone());
        Some(filter)
    }
}
