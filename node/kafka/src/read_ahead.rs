//! Read-ahead for sequential consumers. A Kafka consumer fetches again when it has processed the
//! last response; meanwhile the node reads the next records, to hide the disk's latency.
//!
//! Read-ahead runs only while memory is plentiful, and its result expires quickly.

use std::sync::Arc;
use std::time::Duration;

use node_core::ids::GroupId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use node_runtime::limits;
use node_service::RequestContext;
use node_service::read::{self, Fetch, Fetched, Isolation, Reservation};

/// Identifies a fetch: its partition, offset and size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FetchPosition {
    pub(super) partition: GroupId,
    pub(super) offset: u64,
    pub(super) bytes_max: usize,
    pub(super) isolation: Isolation,
    /// What was read before an erasure must not be served after it.
    pub(super) erasure_id: u64,
}

/// The read-ahead state of one connection.
#[derive(Debug, Default)]
pub(super) struct ReadAhead(Mutex<Option<Next>>);

/// The fetch that is expected next if the consumer reads sequentially.
#[derive(Debug)]
struct Next {
    position: FetchPosition,
    /// Started only after a sequential fetch, so random access causes no extra reads.
    reading: Option<Reading>,
}

/// A task that reads ahead, and keeps the result until it is claimed or expires.
#[derive(Debug)]
struct Reading {
    claim: oneshot::Sender<()>,
    task: AbortOnDropHandle<Option<(Fetched, Reservation)>>,
}

impl ReadAhead {
    /// Returns the records that were read ahead for this position, if any, and whether the fetch
    /// continues where the last one ended.
    pub(super) async fn take(
        &self,
        position: FetchPosition,
    ) -> (Option<(Fetched, Reservation)>, bool) {
        let next = self.0.lock().take();
        let Some(next) = next.filter(|next| next.position == position) else {
            return (None, false);
        };
        let Some(Reading { claim, task }) = next.reading else { return (None, true) };
        let _ = claim.send(());
        (task.await.ok().flatten(), true)
    }

    /// Records the position of the next expected fetch, and starts `fetch` if it is given and
    /// memory is plentiful.
    pub(super) fn expect(
        &self,
        position: FetchPosition,
        fetch: Option<(Arc<RequestContext>, Fetch)>,
    ) {
        let read = |(ctx, fetch): (Arc<RequestContext>, Fetch)| {
            let (claim, claimed) = oneshot::channel();
            let task = tokio::spawn(async move {
                let mut memory = ctx.read_memory.reservation(Duration::ZERO);
                let fetched = read::fetch(&ctx, Ok(fetch), &mut memory).await.ok()?;
                timeout(limits::KAFKA_AHEAD_KEPT, claimed).await.ok()?.ok()?;
                Some((fetched, memory))
            });
            Reading { claim, task: AbortOnDropHandle::new(task) }
        };
        let fetch = fetch.filter(|(ctx, _)| ctx.read_memory.is_plentiful());
        let next = Next { position, reading: fetch.map(read) };
        *self.0.lock() = Some(next);
    }
}
