//! Delivers the result of a batch to the futures of all its records.
//!
//! A batch has thousands of records and one result, so they share one cell. Each future keeps only
//! its record's index and timestamp. A batch that is split redirects its records to the parts,
//! which have results of their own.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

use quipu_proto::v1::AppendResponse;

use crate::error::{Outcome, ProduceError};
use crate::producer::RecordMetadata;

/// Where a batch was appended.
#[derive(Debug)]
struct Appended {
    topic: Arc<str>,
    partition: u32,
    response: AppendResponse,
}

/// The result of a batch.
#[derive(Debug)]
enum BatchResult {
    Appended(Appended),
    Failed(ProduceError),
    /// The batch was split; each part is listed with the index of its first record.
    Split(Vec<(u32, Arc<Completion>)>),
}

#[derive(Debug, Default)]
struct Completion {
    result: OnceLock<BatchResult>,
    /// One entry for each waiting future. No wakeup is lost: they are taken AFTER the result is
    /// set, and a future checks for the result under this lock BEFORE it adds its own.
    wakers: Mutex<Vec<Waker>>,
}

impl Completion {
    fn wakers(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.wakers.lock().expect("no panic while the lock is held")
    }

    fn complete(&self, result: BatchResult) {
        if self.result.set(result).is_ok() {
            let wakers = std::mem::take(&mut *self.wakers());
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

/// Sets the result of a batch. If it is dropped first, as on runtime shutdown, the records fail
/// with an unknown outcome.
#[derive(Debug, Default)]
pub(crate) struct Notifier(Arc<Completion>);

impl Notifier {
    /// Sets the result and wakes the waiting records.
    pub(crate) fn complete(
        self,
        topic: &Arc<str>,
        partition: u32,
        result: Result<AppendResponse, ProduceError>,
    ) {
        let topic = Arc::clone(topic);
        self.0.complete(match result {
            Ok(response) => BatchResult::Appended(Appended { topic, partition, response }),
            Err(error) => BatchResult::Failed(error),
        });
    }

    /// Splits the batch into parts that start at these indexes, and returns a notifier for each.
    pub(crate) fn split(self, first_indexes: impl IntoIterator<Item = u32>) -> Vec<Notifier> {
        let parts: Vec<(u32, Arc<Completion>)> =
            first_indexes.into_iter().map(|position| (position, Arc::default())).collect();
        let notifiers =
            parts.iter().map(|(_, completion)| Notifier(Arc::clone(completion))).collect();
        self.0.complete(BatchResult::Split(parts));
        notifiers
    }

    /// Returns the future of the record at `index` in the batch.
    pub(crate) fn record_future(&self, index: u32, timestamp_ms: i64) -> RecordFuture {
        RecordFuture { completion: Arc::clone(&self.0), index, timestamp_ms, waker: None }
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.0.complete(BatchResult::Failed(ProduceError::Closed { outcome: Outcome::Unknown }));
    }
}

/// Resolves to the result of one record.
#[derive(Debug)]
pub(crate) struct RecordFuture {
    completion: Arc<Completion>,
    /// The record's index in its batch.
    index: u32,
    timestamp_ms: i64,
    /// Index of this future's entry in `wakers`.
    waker: Option<usize>,
}

impl RecordFuture {
    fn result(&mut self) -> Option<Result<RecordMetadata, ProduceError>> {
        while let Some(BatchResult::Split(parts)) = self.completion.result.get() {
            let part = parts.partition_point(|(first, _)| *first <= self.index) - 1;
            let (first, completion) = &parts[part];
            let index = self.index - first;
            let completion = Arc::clone(completion);
            (self.index, self.completion, self.waker) = (index, completion, None);
        }
        let appended = match self.completion.result.get()? {
            BatchResult::Appended(appended) => appended,
            BatchResult::Failed(error) => return Some(Err(error.clone())),
            BatchResult::Split(_) => unreachable!("followed above, and told once"),
        };
        let response = &appended.response;
        // `offsets` and `repeats` are set only if a topic with `ids=unique` already had some of the
        // event ids. A retry so old that its offset is forgotten gets no offset at all.
        let own = usize::try_from(self.index).ok().and_then(|index| response.offsets.get(index));
        Some(Ok(RecordMetadata {
            topic: appended.topic.to_string(),
            partition: appended.partition,
            offset: own.copied().or(response.base_offset.map(|base| base + u64::from(self.index))),
            duplicate: response.duplicate || response.repeats.binary_search(&self.index).is_ok(),
            timestamp_ms: self.timestamp_ms,
            leader_epoch: response.leader_epoch,
        }))
    }
}

impl Future for RecordFuture {
    type Output = Result<RecordMetadata, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            if let Some(result) = self.result() {
                return Poll::Ready(result);
            }
            let completion = Arc::clone(&self.completion);
            let mut wakers = completion.wakers();
            // The result may have been set, and the wakers taken, before the lock was acquired.
            if completion.result.get().is_some() {
                continue;
            }
            match self.waker.and_then(|position| wakers.get_mut(position)) {
                Some(waker) => waker.clone_from(context.waker()),
                None => {
                    self.waker = Some(wakers.len());
                    wakers.push(context.waker().clone());
                }
            }
            return Poll::Pending;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn each_record_of_a_batch_resolves_to_its_own_offset() {
        let notifier = Notifier::default();
        let mut record_futures: Vec<_> =
            (0..3).map(|index| notifier.record_future(index, i64::from(index))).collect();
        for record_future in &mut record_futures {
            assert!(record_future.now_or_never().is_none());
        }
        assert!((&mut record_futures[1]).now_or_never().is_none(), "asked again");
        let waiting = tokio::spawn(join_all(record_futures));
        tokio::task::yield_now().await;
        let response = AppendResponse { base_offset: Some(7), ..AppendResponse::default() };
        notifier.complete(&Arc::from("t"), 2, Ok(response));
        let results = waiting.await.unwrap().into_iter().map(Result::unwrap);
        let results: Vec<_> =
            results.map(|one| (one.partition, one.offset, one.timestamp_ms)).collect();
        assert_eq!(results, [(2, Some(7), 0), (2, Some(8), 1), (2, Some(9), 2)]);
    }

    #[tokio::test]
    async fn records_of_a_split_batch_get_the_result_of_their_part() {
        let notifier = Notifier::default();
        let record_futures: Vec<_> = (0..4).map(|index| notifier.record_future(index, 0)).collect();
        let waiting = tokio::spawn(join_all(record_futures));
        tokio::task::yield_now().await;
        let mut parts = notifier.split([0, 1]).into_iter();
        let first = parts.next().unwrap();
        let rest = parts.next().unwrap();
        let mut rest = rest.split([0, 2]).into_iter();
        let topic = Arc::from("t");
        let at = |offset| Ok(AppendResponse { base_offset: Some(offset), ..Default::default() });
        first.complete(&topic, 0, at(5));
        rest.next().unwrap().complete(&topic, 0, at(10));
        rest.next().unwrap().complete(
            &topic,
            0,
            Err(ProduceError::Closed { outcome: Outcome::Definite }),
        );
        let results =
            waiting.await.unwrap().into_iter().map(|one| one.ok().and_then(|one| one.offset));
        assert_eq!(results.collect::<Vec<_>>(), [Some(5), Some(10), Some(11), None]);
    }

    #[tokio::test]
    async fn a_dropped_batch_fails_its_records() {
        let notifier = Notifier::default();
        let waiting = tokio::spawn(notifier.record_future(0, 0));
        tokio::task::yield_now().await;
        drop(notifier);
        let results = waiting.await.unwrap();
        assert_eq!(results, Err(ProduceError::Closed { outcome: Outcome::Unknown }));
    }
}
