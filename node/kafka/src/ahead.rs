//! Reading ahead. Kafka's consumers ask for more of a partition when they have worked through what
//! they got; meanwhile the node reads what comes next, so that they don't wait for the disk.
//!
//! It uses only memory that is plentiful, and not for long.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use node_core::ids::GroupId;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use node_runtime::limits;
use node_service::RequestContext;
use node_service::read::{self, Fetch, Fetched, Reservation};

/// Where a reader goes on: a partition, an offset, and how much it takes at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FetchPosition {
    pub(super) partition: GroupId,
    pub(super) offset: u64,
    pub(super) bytes_max: usize,
}

/// What is known of the reader behind one connection.
#[derive(Debug, Default)]
pub(super) struct Ahead(Mutex<Option<Next>>);

/// What the reader will ask for, if it goes on.
#[derive(Debug)]
struct Next {
    place: FetchPosition,
    /// Begun once the reader has gone on before: one that jumps costs nothing.
    reading: Option<Reading>,
}

/// A task that reads, and keeps the result until it is asked for or has expired.
#[derive(Debug)]
struct Reading {
    ask: oneshot::Sender<()>,
    task: AbortOnDropHandle<Option<(Fetched, Reservation)>>,
}

impl Ahead {
    /// What was read for this place, and whether the reader has gone on where it was.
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

    /// Expects the reader at `place`. `fetch` is what it would ask for there, if that is worth
    /// reading now.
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
