//! Ends a cursor after an erasure in its topics, because it may hold rows that it has read before.

use std::sync::Arc;

use tokio::time::Instant;

use super::Snapshot;
use crate::error::{Result, SqlState};
use crate::limits;

pub struct ErasureCheck {
    snapshot: Arc<Snapshot>,
    /// The time of the last check, and the id of the cluster's last erasure then.
    last: Option<(Instant, u64)>,
}

impl ErasureCheck {
    pub fn new(snapshot: Arc<Snapshot>) -> Self {
        Self { snapshot, last: None }
    }

    pub fn has_begun(&self) -> bool {
        self.last.is_some()
    }

    /// Fails if a key was erased since the first call, or the user may no longer read a topic.
    pub async fn check(&mut self) -> Result<()> {
        let (now, topics) = (Instant::now(), self.snapshot.scanned_topics());
        if topics.is_empty() || self.last.is_some_and(|(at, _)| now < at + limits::ROWS_VALID_FOR) {
            return Ok(());
        }
        let names = Vec::from_iter(topics.iter().map(String::as_str));
        let after_id = self.last.map_or(u64::MAX, |(_, id)| id);
        let erased = self.snapshot.client.admin().erased_keys(&names, after_id).await?;
        let erased = erased.unwrap_or_default();
        if self.has_begun() && (erased.is_incomplete || !erased.keys.is_empty()) {
            let why = "a key was erased while this cursor was open; run its query again";
            return Err(SqlState::CONFLICT.error(why));
        }
        self.last = Some((now, erased.id_last));
        Ok(())
    }
}
