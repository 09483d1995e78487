//! Finds the last erased version of a key, after which an aggregate begins anew.
//!
//! A partition forgets a key once its erasure is complete. But a record that is missing above the
//! log start was erased, unless compaction has removed it.

use node_core::partition::KeyHash;
use tokio::time::Instant;

use super::KeyQuery;
use super::back_pointers::{BackPointers, RecordRef};
use super::barrier::{Level, ReadError};
use super::machine::PartitionView;
use super::read::BatchReadError;
use crate::Keys;

/// Why a key lacks its records up to a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErasedVersion {
    /// It has them all, or retention, a trim or compaction may have removed the last one.
    None,
    /// An open erasure hides them.
    Hidden(u64),
    /// A pass has removed them, and no compaction has ever finished in this partition.
    Removed(u64),
}

impl Keys<'_> {
    /// Looks only at the versions above the query's `after_version`.
    pub async fn erased_version(self, query: &KeyQuery) -> Result<ErasedVersion, ReadError> {
        self.partition.barrier(query.level, query.deadline).await?;
        if query.level != Level::Committed {
            self.partition
                .transactions()
                .wait_for_key(KeyHash::of(&query.key), query.deadline)
                .await?;
        }
        loop {
            let view = self.view_for_keys(query.may_be_building, query.deadline).await?;
            if view.sealed.is_none() {
                return Ok(ErasedVersion::None);
            }
            self.partition.reader.flush_blocks().await?;
            let mut pointers = BackPointers::of(self.partition, view.sealed_end());
            let found = pointers.fetching(query.deadline, |pointers| find(pointers, &view, query));
            let found = found.await;
            self.partition.ensure_open()?;
            // A record that was removed during the walk may look like an erased one.
            let is_outdated = matches!(found, Err(_) | Ok(ErasedVersion::Removed(_)))
                && self.partition.view().has_removed_since(&view);
            match found {
                _ if is_outdated && Instant::now() < query.deadline => {}
                Ok(_) if is_outdated => return Ok(ErasedVersion::None),
                found => return Ok(found?),
            }
        }
    }
}

fn find(
    pointers: &mut BackPointers<'_>,
    view: &PartitionView,
    query: &KeyQuery,
) -> Result<ErasedVersion, BatchReadError> {
    let newest = pointers.newest(KeyHash::of(&query.key), view.high_watermark)?;
    let newest = newest.filter(|(newest, _)| newest.version > query.after_version);
    let (Some(sealed), Some((newest, skip_point))) = (&view.sealed, newest) else {
        return Ok(ErasedVersion::None);
    };
    let hidden_end = sealed.erased.end_of(Some(&query.key));
    let least =
        RecordRef { version: query.after_version + 1, offset: view.log_start.max(hidden_end) };
    let gone = if pointers.is_kept(newest.offset, least.offset)? {
        let first = pointers.lowest(newest, skip_point, least)?;
        pointers.before(first)?.filter(|gone| gone.version >= least.version)
    } else {
        Some(newest)
    };
    Ok(match gone {
        Some(gone) if gone.offset < hidden_end => ErasedVersion::Hidden(gone.version),
        Some(gone) if gone.offset >= view.log_start && sealed.last_pass.compacted_end == 0 => {
            ErasedVersion::Removed(gone.version)
        }
        _ => ErasedVersion::None,
    })
}
