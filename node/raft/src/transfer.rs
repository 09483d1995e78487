//! Transfers a snapshot that has pages besides its data (docs/adr/0012-keys-on-disk.md).
//!
//! The receiver answers a snapshot with a cursor until it has stored all pages, and only then lets
//! openraft install it. The sender repeats the request with the page at that cursor.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::ReplicaId;
use node_core::limits::PAGE_ROWS_MAX;
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::group::RaftGroup;
use super::network::Network;
use super::state_machine::SnapshotPages;
use crate::peer::PeerLink;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;

/// The snapshots that one replica sends and receives.
pub(super) struct Transfers {
    pages: Option<Arc<dyn SnapshotPages>>,
    /// Held while a request is served, so that no page is written after its snapshot is installed.
    pub(super) receiving: tokio::sync::Mutex<()>,
    receivers: Mutex<BTreeMap<ReplicaId, Receiver>>,
}

/// A replica that receives pages, or the entries that were appended meanwhile.
struct Receiver {
    /// `None` once the snapshot is installed.
    percent: Option<u32>,
    cursor: Bytes,
    progressed_at: Instant,
    matched: Option<u64>,
    /// The end of the log at the last check. A replica that has it by the next one has caught up.
    index_wanted: Option<u64>,
}

impl Transfers {
    pub(super) fn new(pages: Option<Arc<dyn SnapshotPages>>) -> Self {
        Self { pages, receiving: tokio::sync::Mutex::default(), receivers: Mutex::default() }
    }

    /// Sends a snapshot with the pages that `to` lacks. Returns the last response and the bytes
    /// sent.
    pub(super) async fn send(
        &self,
        link: &PeerLink,
        to: ReplicaId,
        mut request: pb::InstallSnapshotRequest,
        network: &Network,
    ) -> io::Result<(pb::InstallSnapshotResponse, usize)> {
        let mut bytes = 0;
        // Pages grow from a few rows, so that a link that keeps breaking still makes progress.
        let mut rows = 1;
        loop {
            bytes += request.data.len() + request.page.as_ref().map_or(0, Bytes::len);
            let response = link.install_snapshot(request.clone(), limits::SNAPSHOT_TIMEOUT).await;
            let mut response = response.map_err(io::Error::other)?;
            let Some(cursor) = response.cursor.take() else {
                if request.page.is_some() {
                    self.note_progress(to, Bytes::new(), None);
                }
                return Ok((response, bytes));
            };
            let pages = self.pages.clone().ok_or(io::ErrorKind::Unsupported)?;
            // BEFORE the first read, which fails for as long as the cleaner keeps changing blocks.
            self.receivers.lock().entry(to).or_insert_with(|| Receiver::at(Bytes::new(), Some(0)));
            let snapshot = request.data.clone();
            rows = PAGE_ROWS_MAX.min(rows * 4);
            let from = cursor.clone();
            let read = move || pages.read(snapshot, from, rows);
            let page = run_blocking(WorkClass::Consensus, read).await?;
            self.note_progress(to, cursor, Some(page.percent));
            network.admit_recovery(page.data.len()).await;
            request.page = Some(page.data);
        }
    }

    fn note_progress(&self, replica: ReplicaId, cursor: Bytes, percent: Option<u32>) {
        let mut receivers = self.receivers.lock();
        if receivers.get(&replica).is_none_or(|known| known.cursor != cursor) {
            receivers.insert(replica, Receiver::at(cursor, percent));
        }
    }
}

impl Receiver {
    fn at(cursor: Bytes, percent: Option<u32>) -> Self {
        Self { percent, cursor, progressed_at: Instant::now(), matched: None, index_wanted: None }
    }

    fn is_stalled(&self) -> bool {
        self.progressed_at.elapsed() >= limits::TRANSFER_STALLED_AFTER
    }

    /// Notes how far the replica is, and returns whether it still catches up.
    fn catches_up(&mut self, matched: Option<u64>, last_index: Option<u64>) -> bool {
        if self.percent.is_none() {
            if matched >= std::mem::replace(&mut self.index_wanted, last_index).or(last_index) {
                return false;
            }
            if std::mem::replace(&mut self.matched, matched) < matched {
                self.progressed_at = Instant::now();
            }
        }
        !self.is_stalled()
    }
}

impl RaftGroup {
    /// How much of a snapshot `replica` has, while this leader sends it pages.
    pub fn snapshot_percent(&self, replica: ReplicaId) -> Option<u32> {
        let receivers = self.transfers.receivers.lock();
        receivers.get(&replica).filter(|receiver| !receiver.is_stalled())?.percent
    }

    /// The last entry that may be purged without making a replica begin its transfer again.
    pub fn purge_limit(&self) -> Option<u64> {
        let mut receivers = self.transfers.receivers.lock();
        receivers.retain(|replica, receiver| {
            let status = self.status();
            let matched = status.matched.get(replica);
            matched.is_some_and(|matched| receiver.catches_up(*matched, status.last_index))
        });
        receivers.values().map(|receiver| receiver.matched.unwrap_or(0)).min()
    }

    /// No page is stored and no snapshot is installed until the result is dropped.
    pub async fn pause_receiving(&self) -> impl Drop {
        self.transfers.receiving.lock().await
    }

    /// Stores a page. Returns the cursor of the next one, or `None` if the snapshot is complete.
    pub(super) async fn store_page(
        &self,
        snapshot: Bytes,
        page: Option<Bytes>,
    ) -> io::Result<Option<Bytes>> {
        let Some(pages) = self.transfers.pages.clone() else { return Ok(None) };
        let staged =
            run_blocking(WorkClass::Consensus, move || pages.stage(snapshot, page)).await?;
        if !staged.rows.is_empty() {
            // The write that installs the snapshot syncs these rows too.
            self.log().write_unsynced(staged.rows).await?;
        }
        Ok(staged.cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_receiver_needs_the_log_until_it_stalls_or_has_what_was_appended_meanwhile() {
        let receiver = |percent| Receiver::at(Bytes::new(), percent);
        let [mut paging, mut stuck, mut slow] = [Some(40), None, None].map(receiver);
        for receiver in [&mut paging, &mut stuck, &mut slow] {
            assert!(receiver.catches_up(Some(5), Some(100)));
        }
        tokio::time::advance(limits::TRANSFER_STALLED_AFTER).await;
        assert!(!paging.catches_up(Some(5), Some(200)));
        assert!(!stuck.catches_up(Some(5), Some(200)));
        assert!(slow.catches_up(Some(99), Some(200)));
        assert!(slow.catches_up(Some(199), Some(300)));
        assert!(!slow.catches_up(Some(300), Some(400)));
    }
}
