//! Decompresses and parses record batches outside the runtime's threads, which serve consensus.
//!
//! A few kilobytes can expand to 64 MiB, so threads and memory are bounded. Small batches have
//! threads of their own and never wait behind large ones. Both queues are first in, first out: a
//! request decodes its batches one after the other, so that other requests get their turn.

use bytes::Bytes;
use quipu_batch::{BatchError, BatchHeader, Compression, Records};
use tokio::sync::oneshot;

use node_runtime::env::{self, WorkClass, run_blocking};
use node_runtime::limits;

/// Verifies and decompresses one batch, and runs `work` on its records, all on another thread.
///
/// The memory bound holds only if the result keeps no slice of the records.
pub async fn with_records<T, F>(batch: Bytes, work: F) -> Result<T, BatchError>
where
    T: Send + 'static,
    F: FnOnce(Records) -> T + Send + 'static,
{
    // Use a separate task: a caller that is not polled, as on a stream whose client does not read,
    // would hold its thread permit and block other requests.
    let (mut sender, result) = oneshot::channel();
    env::spawn(async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            done = decode(batch, work) => drop(sender.send(done)),
        }
    });
    match result.await {
        Ok(done) => done,
        // The runtime is shutting down, and will drop this task too.
        Err(_) => std::future::pending().await,
    }
}

async fn decode<T, F>(batch: Bytes, mut work: F) -> Result<T, BatchError>
where
    T: Send + 'static,
    F: FnOnce(Records) -> T + Send + 'static,
{
    let small_max = limits::SMALL_BATCH_PLAIN_BYTES_MAX;
    let is_plain = BatchHeader::parse(&batch)?.compression == Compression::None;
    if is_plain || batch.len() <= small_max {
        let batch = batch.clone();
        let attempt = move || match quipu_batch::records_within(batch, small_max) {
            Err(BatchError::DecompressedTooLarge { .. }) => Err(work),
            records => Ok(records.map(work)),
        };
        match run_blocking(WorkClass::SmallBatch, attempt).await {
            Ok(done) => return done,
            Err(not_run) => work = not_run,
        }
    }
    run_blocking(WorkClass::LargeBatch, move || quipu_batch::records(batch).map(work)).await
}
