//! Passes a group's writes to the log writer, in order.
//!
//! One exception: small rows of applied entries are deferred, and new entries overtake them. Most
//! of those rows are overwritten by the next entry, so the store gets only the last version. A
//! crash loses nothing by that, because a restart applies the entries again.

use std::io;

use node_core::cause::Cause;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{GroupLog, WriteState};
use crate::state_machine::AppliedRows;
use node_runtime::limits;
use node_runtime::run_queue::TaskGroup;
use node_storage::log_writer::{Origin, WriteRequest};
use node_storage::{StorageError, WriteBatch};

pub(super) type Queued = oneshot::Receiver<Result<(), StorageError>>;

pub(super) struct DeferredRows {
    applied: AppliedRows,
    until: Instant,
}

impl GroupLog {
    /// Queues or defers the rows of applied entries. With many active groups each has fewer
    /// entries, so its rows wait longer.
    pub(crate) fn write_applied(&self, mut applied: AppliedRows) {
        let leaders = usize::try_from(self.metrics.groups_active.get()).unwrap_or(usize::MAX);
        let wait = limits::for_groups(limits::ROWS_DEFERRED_PER_GROUP, leaders);
        let now = Instant::now();
        let mut until = now + wait.min(limits::ROWS_DEFERRED_MAX);
        let mut state = self.write_state();
        if let Some(earlier) = state.deferred.take() {
            let later = std::mem::replace(&mut applied.rows, earlier.applied.rows);
            applied.rows.append(later);
            until = earlier.until;
        }
        let is_large = applied.rows.bytes() >= limits::ROWS_DEFERRED_BYTES_MAX;
        state.deferred = Some(DeferredRows { applied, until });
        if is_large || until <= now {
            self.queue_deferred(&mut state);
        }
    }

    /// Queues the deferred rows if their time is over. The failover monitor calls it.
    pub fn write_due_rows(&self) {
        let mut state = self.write_state();
        if state.deferred.as_ref().is_some_and(|deferred| deferred.until <= Instant::now()) {
            self.queue_deferred(&mut state);
        }
    }

    fn queue_deferred(&self, state: &mut WriteState) {
        let Some(deferred) = state.deferred.take().filter(|_| !state.closed) else { return };
        let AppliedRows { rows: mut batch, stored } = deferred.applied;
        // A larger batch is mostly of one entry, and has few such rows.
        if batch.bytes() < 2 * limits::ROWS_DEFERRED_BYTES_MAX {
            batch.drop_overwritten();
        }
        let done = Box::new(move |result: Result<(), StorageError>| {
            // A failed write has stopped the writer, and soon the process.
            if result.is_ok() {
                stored();
            }
        });
        self.writer.submit_from(self.origin(), WriteRequest { batch, sync: false, done });
    }

    /// Queues an unsynced write without waiting. It survives a crash only if all earlier writes of
    /// the group do.
    pub(super) fn write_later(&self, batch: WriteBatch) {
        self.submit(WriteRequest { batch, sync: false, done: Box::new(drop) });
    }

    /// Writes and waits until it, and all earlier writes of the group, are on stable storage.
    pub(crate) async fn write_and_wait(&self, batch: WriteBatch) -> io::Result<()> {
        written(self.queue(batch, true)).await
    }

    /// Writes rows that can be rebuilt after a crash, and waits until they are readable.
    pub async fn write_unsynced(&self, batch: WriteBatch) -> io::Result<()> {
        written(self.queue(batch, false)).await
    }

    /// Queues a write, and returns a receiver for its outcome.
    pub(super) fn queue(&self, batch: WriteBatch, sync: bool) -> Queued {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.submit(WriteRequest { batch, sync, done });
        receiver
    }

    fn submit(&self, request: WriteRequest) {
        self.queue_deferred(&mut self.write_state());
        self.submit_before_deferred(request);
    }

    pub(super) fn submit_before_deferred(&self, request: WriteRequest) {
        let write_state = self.write_state();
        if write_state.closed {
            drop(write_state);
            let reason = Cause::new(format!("the log of {} is closed", self.group));
            (request.done)(Err(StorageError::Stopped { reason }));
        } else {
            self.writer.submit_from(self.origin(), request);
        }
    }

    fn origin(&self) -> Origin {
        if TaskGroup::current().is_some_and(|tasks| tasks.is_urgent()) {
            Origin::UrgentGroup(self.group)
        } else {
            Origin::Group(self.group)
        }
    }

    /// Rejects all further writes. Writes that are queued or deferred still complete.
    pub fn close(&self) {
        let mut state = self.write_state();
        self.queue_deferred(&mut state);
        state.closed = true;
    }
}

pub(super) async fn written(queued: Queued) -> io::Result<()> {
    match queued.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the log writer has stopped")),
    }
}
