//! Decodes the batches of a read on the threads of `decode`, many small ones at a time.

use std::collections::VecDeque;
use std::iter::Peekable;

use bytes::Bytes;
use quipu_batch::{
    BatchError, BatchHeader, Compression, DECOMPRESSED_BYTES_MAX, RecordView, Records,
};
use tokio_util::task::AbortOnDropHandle;

use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;

/// Uncompressed batches up to this total size are decoded on the caller's thread.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// Visits batches in order. It must keep no slice of their records.
pub(super) trait Visitor: Send + 'static {
    /// Returns `false` to skip decoding a batch whose header is sufficient.
    fn opens(&mut self, _header: &BatchHeader) -> bool {
        true
    }

    /// Returns whether to continue.
    fn visit(&mut self, header: &BatchHeader, records: Result<Records, BatchError>) -> bool;
}

struct Scan<V> {
    batches: VecDeque<Bytes>,
    visitor: V,
    /// The next batch expands too far for the threads of small batches.
    is_large: bool,
}

/// Passes `batches` to the visitor, and returns the visitor.
pub(super) async fn visit<V: Visitor>(batches: VecDeque<Bytes>, visitor: V) -> V {
    let mut scan = Scan { batches, visitor, is_large: false };
    if is_trivial(scan.batches.iter()) {
        scan = scan.step();
    }
    while !scan.batches.is_empty() {
        let threads = if scan.is_large { WorkClass::LargeBatch } else { WorkClass::SmallBatch };
        scan = detached(threads, move || scan.step()).await;
    }
    scan.visitor
}

/// Takes the record at `offset` and all before it. `None` if it was removed from its batch.
pub(super) fn advance_to<'a>(
    views: &mut Peekable<impl Iterator<Item = RecordView<'a>>>,
    offset: u64,
) -> Option<RecordView<'a>> {
    std::iter::from_fn(|| views.next_if(|view| view.offset <= offset))
        .find(|it| it.offset == offset)
}

/// Whether decoding takes less time than a switch to another thread.
pub(super) fn is_trivial(mut batches: impl Iterator<Item = impl AsRef<[u8]>>) -> bool {
    let mut bytes = 0;
    batches.all(|batch| {
        bytes += batch.as_ref().len();
        bytes <= INLINE_BYTES_MAX
            && BatchHeader::parse(batch.as_ref())
                .is_ok_and(|it| it.compression == Compression::None)
    })
}

/// Like [`run_blocking`], but from a separate task: a read on a stream whose client does not
/// receive is not polled, and would hold its thread permit.
pub(super) async fn detached<T: Send + 'static>(
    threads: WorkClass,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match AbortOnDropHandle::new(tokio::spawn(run_blocking(threads, work))).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and will drop this task too.
        Err(_) => std::future::pending().await,
    }
}

impl<V: Visitor> Scan<V> {
    fn step(mut self) -> Self {
        let small_max = limits::SMALL_BATCH_PLAIN_BYTES_MAX;
        let is_large = std::mem::take(&mut self.is_large);
        let plain_max = if is_large { DECOMPRESSED_BYTES_MAX } else { small_max };
        let mut bytes = 0;
        while bytes < small_max
            && let Some(batch) = self.batches.pop_front()
        {
            // The reader returns no batch whose header does not parse.
            let Ok(header) = BatchHeader::parse(&batch) else { continue };
            if !self.visitor.opens(&header) {
                continue;
            }
            let records = quipu_batch::records_within(batch.clone(), plain_max);
            if !is_large && matches!(records, Err(BatchError::DecompressedTooLarge { .. })) {
                self.batches.push_front(batch);
                self.is_large = true;
                break;
            }
            bytes += records.as_ref().map_or(small_max, Records::plain_bytes);
            if !self.visitor.visit(&header, records) {
                self.batches.clear();
            }
        }
        self
    }
}
