//! Read-ahead for sequential consumers. A Kafka consumer fetches again when it has processed the
//! last response; meanwhile the node reads the next records, to hide the disk's latency.
//!
//! Read-ahead runs only while memory is plentiful, and its result expires quickly.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use node_core::ids::GroupId;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use node_runtime::limits;
use node_service::RequestContext;
use node_service::read::{self, Fetch, Fetched, Reservation};

/// Identifies a fetch: its partition, offset and size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FetchPosition {
    pub(super) partition: GroupId,
    pub(super) offset: u64,
    pub(super) bytes_max: usize,
}

/// The read-ahead state of one connection.
#[derive(Debug, Default)]
pub(super) struct Ahead(Mutex<Option<Next>>);

/// The fetch that is expected next if the consumer reads sequentially.
#[derive(Debug)]
struct Next {
    place: FetchPosition,
    /// Started only after a sequential fetch, so random access causes no extra reads.
    reading: Option<Reading>,
}

/// A task that reads ahead, and keeps the result until it is claimed or expires.
#[derive(Debug)]
struct Reading {
    ask: oneshot::Sender<()>,
    task: AbortOnDropHandle<Option<(Fetched, Reservation)>>,
}

impl Ahead {
    /// Returns the records that were read ahead for this position, if any, and whether the fetch
    /// continues where the last one ended.
    pub(super) async fn take(
        &self,
        place: FetchPosition,
    ) -> (Option<(Fetched, Reservation)>, bool) {
        let next = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(next) = next.filter(|next| next.place == place) else {
            return (None, false);
        };
        let Some(Reading { ask, task }) = next.reading else { return (None, true) };
        let _ = ask.send(());
        (task.await.ok().flatten(), true)
    }

    /// Records the position of the next expected fetch, and starts `fetch` if it is given and
    /// memory is plentiful.
    pub(super) fn expect(&self, place: FetchPosition, fetch: Option<(Arc<RequestContext>, Fetch)>) {
        let read = |(ctx, fetch): (Arc<RequestContext>, Fetch)| {
            let (ask, asked) = oneshot::channel();
            let task = tokio::spawn(async move {
                let mut memory = ctx.read_memory.reservation(Duration::ZERO);
                let fetched = read::fetch(&ctx, Ok(fetch), &mut memory).await.ok()?;
                timeout(limits::KAFKA_AHEAD_KEPT, asked).await.ok()?.ok()?;
                Some((fetched, memory))
            });
            Reading { ask, task: AbortOnDropHandle::new(task) }
        };
        let fetch = fetch.filter(|(ctx, _)| ctx.read_memory.is_plentiful());
        let next = Next { place, reading: fetch.map(read) };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(next);
    }
}
