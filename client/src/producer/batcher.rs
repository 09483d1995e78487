//! Accumulates records into batches, one open batch for each partition.
//!
//! No I/O: time and randomness are arguments. A full batch is taken at once. An open batch is due
//! after its linger time, but it is taken only when its partition can send another one, or when it
//! expires. Until then it keeps growing, so batches get larger exactly when a partition is slow.
//!
//! Records without a partition use sticky partitioning: they fill a batch of one partition, and
//! then move on to the next. The caller chooses the partition of a keyed record.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quipu_batch::{BatchBuilder, Compression, PushError, RECORDS_MAX, Record};
use tokio::time::Instant;

use crate::producer::completion::{Notifier, RecordFuture};

/// The step between batch numbers, which tell a flush what to wait for and are not sequence
/// numbers. It leaves one number for each record, so that each part of a split batch can use the
/// number of its first record.
const NUMBER_STEP: u64 = RECORDS_MAX as u64;

/// The producer settings that affect batching.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatcherConfig {
    pub(crate) linger: Duration,
    pub(crate) batch_bytes: usize,
    pub(crate) compression: Compression,
    pub(crate) delivery_timeout: Duration,
}

/// The open and full batches of all partitions.
#[derive(Debug)]
pub(crate) struct Batcher {
    config: BatcherConfig,
    topics: BTreeMap<String, TopicLanes>,
    /// One lane for each partition that ever had a record. Lanes are never removed, so a lane's
    /// index identifies its partition.
    lanes: Vec<Lane>,
    /// Lanes with a new or sealed batch that the sender has not seen yet.
    touched: BTreeSet<usize>,
    /// Number of the next batch.
    number_next: u64,
    /// Numbers of the batches that are neither acknowledged nor failed yet.
    unsettled: BTreeSet<u64>,
}

#[derive(Debug)]
struct TopicLanes {
    name: Arc<str>,
    /// Maps a partition to its lane.
    lanes: BTreeMap<u32, usize>,
    /// The partition that currently receives the records for which the caller chose none.
    sticky: u32,
}

#[derive(Debug)]
struct Lane {
    topic: Arc<str>,
    partition: u32,
    open: Option<PendingBatch>,
    full: VecDeque<PendingBatch>,
}

/// A batch under construction, with the notifier that reports its result to its records.
#[derive(Debug)]
pub(crate) struct PendingBatch {
    /// Greater than the number of every batch that was started earlier, in any partition.
    pub(crate) number: u64,
    pub(crate) builder: BatchBuilder,
    pub(crate) notifier: Notifier,
    /// Bytes of the producer's buffer that the batch's records occupy.
    pub(crate) held_bytes: usize,
    pub(crate) expires_at: Instant,
    due_at: Instant,
}

/// A record to be put into a batch.
#[derive(Debug)]
pub(crate) struct NewRecord<'a> {
    pub(crate) topic: &'a str,
    /// The topic's partition count.
    pub(crate) partition_count: u32,
    /// `None` uses the sticky partition.
    pub(crate) partition: Option<u32>,
    /// The topic's batch size limit, if known.
    pub(crate) batch_bytes_max: Option<usize>,
    pub(crate) record: Record,
    pub(crate) held_bytes: usize,
}

/// The result of adding a record to a batch.
#[derive(Debug)]
pub(crate) struct Pushed {
    pub(crate) record_future: RecordFuture,
    /// The sender must be woken: a new batch needs its linger timer, and the previous may be full.
    pub(crate) wakes_sender: bool,
}

impl Batcher {
    pub(crate) fn new(config: BatcherConfig) -> Batcher {
        Batcher {
            config,
            topics: BTreeMap::new(),
            lanes: Vec::new(),
            touched: BTreeSet::new(),
            number_next: 0,
            unsettled: BTreeSet::new(),
        }
    }

    /// Adds a record to its partition's batch. `now` is called only when a new batch starts.
    ///
    /// # Errors
    /// The record fits into no batch; nothing has changed.
    pub(crate) fn push(
        &mut self,
        new_record: NewRecord<'_>,
        now: impl FnOnce() -> Instant,
        rng: &mut fastrand::Rng,
    ) -> Result<Pushed, PushError> {
        let config = self.config;
        let index = self.lane_for(&new_record, rng);
        let timestamp_ms = new_record.record.timestamp_ms;
        if let Some(open) = &mut self.lanes[index].open {
            let record_index = open.builder.record_count();
            match open.builder.push(&new_record.record) {
                Ok(()) => {
                    open.held_bytes += new_record.held_bytes;
                    let record_future = open.notifier.record_future(record_index, timestamp_ms);
                    return Ok(Pushed { record_future, wakes_sender: false });
                }
                Err(PushError::Full | PushError::RecordTooLarge { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let bytes_max = new_record.batch_bytes_max.unwrap_or(usize::MAX).min(config.batch_bytes);
        let builder = begin(config.compression, bytes_max, &new_record.record)?;
        self.seal(index);
        let number = self.number_next;
        self.number_next += NUMBER_STEP;
        self.unsettled.insert(number);
        let now = now();
        let notifier = Notifier::default();
        let record_future = notifier.record_future(0, timestamp_ms);
        self.lanes[index].open = Some(PendingBatch {
            number,
            builder,
            notifier,
            held_bytes: new_record.held_bytes,
            expires_at: now + config.delivery_timeout,
            due_at: now + config.linger,
        });
        self.touched.insert(index);
        Ok(Pushed { record_future, wakes_sender: true })
    }

    /// Returns the lanes that have changed since the last call.
    pub(crate) fn take_touched(&mut self) -> BTreeSet<usize> {
        std::mem::take(&mut self.touched)
    }

    /// Topic and partition of a lane.
    pub(crate) fn topic_partition(&self, lane: usize) -> Option<(Arc<str>, u32)> {
        self.lanes.get(lane).map(|lane| (Arc::clone(&lane.topic), lane.partition))
    }

    /// Takes a lane's full batches. If there are none, takes the open batch if it has expired, or
    /// if it is due and the partition can send (`has_capacity`).
    pub(crate) fn take(
        &mut self,
        lane: usize,
        has_capacity: bool,
        now: Instant,
    ) -> VecDeque<PendingBatch> {
        let ripe =
            |open: &PendingBatch| (has_capacity && open.due_at <= now) || open.expires_at <= now;
        let Some(state) = self.lanes.get(lane) else { return VecDeque::new() };
        if state.full.is_empty() && state.open.as_ref().is_some_and(ripe) {
            self.seal(lane);
        }
        self.lanes.get_mut(lane).map(|lane| std::mem::take(&mut lane.full)).unwrap_or_default()
    }

    /// Returns when the lane's open batch becomes ready, if no further record arrives.
    pub(crate) fn wake_at(&self, lane: usize, has_capacity: bool) -> Option<Instant> {
        let open = self.lanes.get(lane)?.open.as_ref()?;
        Some(if has_capacity { open.due_at.min(open.expires_at) } else { open.expires_at })
    }

    /// Seals all open batches, and returns the number of the first batch after them.
    pub(crate) fn flush(&mut self) -> u64 {
        for index in 0..self.lanes.len() {
            if self.seal(index) {
                self.touched.insert(index);
            }
        }
        self.number_next
    }

    /// Registers the numbers of the parts of a split batch.
    pub(crate) fn split(&mut self, numbers: impl IntoIterator<Item = u64>) {
        self.unsettled.extend(numbers);
    }

    /// Marks a batch as acknowledged or failed.
    pub(crate) fn settle(&mut self, number: u64) {
        self.unsettled.remove(&number);
    }

    /// Whether any batch is still pending.
    pub(crate) fn has_unsettled(&self) -> bool {
        !self.unsettled.is_empty()
    }

    /// Returns a number below which every batch is acknowledged or failed.
    pub(crate) fn settled_below(&self) -> u64 {
        self.unsettled.first().copied().unwrap_or(self.number_next)
    }

    /// Closes the lane's open batch, if any, and advances the sticky partition.
    fn seal(&mut self, index: usize) -> bool {
        let lane = &mut self.lanes[index];
        let Some(filled) = lane.open.take() else { return false };
        lane.full.push_back(filled);
        if let Some(topic) = self.topics.get_mut(&*lane.topic)
            && topic.sticky == lane.partition
        {
            topic.sticky = topic.sticky.wrapping_add(1);
        }
        true
    }

    fn lane_for(&mut self, new_record: &NewRecord<'_>, rng: &mut fastrand::Rng) -> usize {
        let NewRecord { topic, partition_count, .. } = *new_record;
        if !self.topics.contains_key(topic) {
            // Start at random, so that producers that start together don't all use partition 0.
            let sticky = rng.u32(..partition_count.max(1));
            let name = Arc::from(topic);
            let lanes = BTreeMap::new();
            self.topics.insert(topic.to_owned(), TopicLanes { name, lanes, sticky });
        }
        let known = self.topics.get_mut(topic).expect("inserted above");
        let partition = match new_record.partition {
            Some(partition) => partition,
            None => {
                if known.sticky >= partition_count {
                    known.sticky = 0;
                }
                known.sticky
            }
        };
        let lanes = &mut self.lanes;
        *known.lanes.entry(partition).or_insert_with(|| {
            lanes.push(Lane {
                topic: Arc::clone(&known.name),
                partition,
                open: None,
                full: VecDeque::new(),
            });
            lanes.len() - 1
        })
    }
}

/// Starts a batch with `record`. A record larger than `bytes_max` gets a batch of its own, and the
/// node decides whether to accept it, since compression may make it fit.
///
/// # Errors
/// The record is too large for any batch.
pub(crate) fn begin(
    compression: Compression,
    bytes_max: usize,
    record: &Record,
) -> Result<BatchBuilder, PushError> {
    let mut builder = BatchBuilder::new(compression, bytes_max);
    match builder.push(record) {
        Err(PushError::RecordTooLarge { batch_bytes, .. }) => {
            builder = BatchBuilder::new(compression, batch_bytes);
            builder.push(record)?;
        }
        pushed => pushed?,
    }
    Ok(builder)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_batch::BATCH_BYTES_MAX;

    use super::*;

    const LINGER: Duration = Duration::from_millis(5);

    fn batcher(batch_bytes: usize) -> Batcher {
        Batcher::new(BatcherConfig {
            linger: LINGER,
            batch_bytes,
            compression: Compression::None,
            delivery_timeout: Duration::from_secs(60),
        })
    }

    fn new_record(
        partition_count: u32,
        partition: Option<u32>,
        value: &[u8],
        number: u32,
    ) -> NewRecord<'static> {
        let value = Some(bytes::Bytes::copy_from_slice(value));
        let record = Record { value, timestamp_ms: number.into(), ..Record::default() };
        let batch_bytes_max = None;
        NewRecord { topic: "t", partition_count, partition, batch_bytes_max, record, held_bytes: 1 }
    }

    /// The numbers of the records in a batch.
    fn numbers(pending: PendingBatch) -> Vec<u32> {
        let batch = pending.builder.build(None).unwrap();
        let records = quipu_batch::records(batch).unwrap();
        let number = |record: Record| u32::try_from(record.timestamp_ms).unwrap();
        records.map(|record| number(record.unwrap().record)).collect()
    }

    fn rng() -> fastrand::Rng {
        fastrand::Rng::with_seed(1)
    }

    #[test]
    fn a_batch_is_ready_after_its_linger_time_and_not_before() {
        let now = Instant::now();
        let mut batcher = batcher(1 << 10);
        for number in 0..3 {
            let added = batcher.push(new_record(1, Some(0), b"v", number), || now, &mut rng());
            assert_eq!(added.unwrap().wakes_sender, number == 0, "only the first begins a batch");
        }
        assert_eq!(batcher.take_touched(), BTreeSet::from([0]));
        assert!(batcher.take(0, true, now).is_empty());
        assert_eq!(batcher.wake_at(0, true), Some(now + LINGER));
        let mut taken = batcher.take(0, true, now + LINGER);
        assert_eq!(taken.len(), 1);
        assert_eq!(taken[0].held_bytes, 3);
        assert_eq!(numbers(taken.remove(0).unwrap()), [0, 1, 2]);
    }

    #[test]
    fn a_due_batch_keeps_growing_while_its_partition_has_no_capacity() {
        let now = Instant::now();
        let mut batcher = batcher(1 << 10);
        batcher.push(new_record(1, Some(0), b"v", 0), || now, &mut rng()).unwrap();
        let later = now + LINGER * 2;
        assert!(batcher.take(0, false, later).is_empty());
        assert!(batcher.wake_at(0, false) > Some(later), "nothing to look at until it expires");
        batcher.push(new_record(1, Some(0), b"v", 1), || later, &mut rng()).unwrap();
        assert_eq!(numbers(batcher.take(0, true, later).remove(0).unwrap()), [0, 1]);
    }

    #[test]
    fn a_full_batch_is_ready_at_once() {
        let now = Instant::now();
        let mut batcher = batcher(200);
        batcher.push(new_record(1, Some(0), &[1; 100], 0), || now, &mut rng()).unwrap();
        let added = batcher.push(new_record(1, Some(0), &[2; 100], 1), || now, &mut rng());
        assert!(added.unwrap().wakes_sender);
        let mut taken = batcher.take(0, false, now);
        assert_eq!(taken.len(), 1);
        assert_eq!(numbers(taken.remove(0).unwrap()), [0]);
    }

    #[test]
    fn a_record_that_fits_no_batch_is_refused_and_changes_nothing() {
        let now = Instant::now();
        let mut batcher = batcher(200);
        batcher.push(new_record(1, Some(0), b"v", 0), || now, &mut rng()).unwrap();
        let beyond = vec![1; BATCH_BYTES_MAX];
        let refused = batcher.push(new_record(1, Some(0), &beyond, 1), || now, &mut rng());
        let Err(PushError::RecordTooLarge { bytes_max, .. }) = refused else {
            panic!("taken: {refused:?}");
        };
        assert_eq!(bytes_max, BATCH_BYTES_MAX);
        assert_eq!(numbers(batcher.take(0, true, now + LINGER).remove(0).unwrap()), [0]);
    }

    #[test]
    fn a_record_that_is_greater_than_a_batch_should_be_has_one_for_itself() {
        let now = Instant::now();
        let mut batcher = batcher(200);
        for (number, bytes) in [(0, 1), (1, 500), (2, 1), (3, 1)] {
            let value = vec![1; bytes];
            batcher.push(new_record(1, Some(0), &value, number), || now, &mut rng()).unwrap();
        }
        batcher.flush();
        let taken = batcher.take(0, true, now).into_iter().map(numbers);
        assert_eq!(taken.collect::<Vec<_>>(), [vec![0], vec![1], vec![2, 3]]);
    }

    #[test]
    fn a_batch_is_no_greater_than_its_topic_takes() {
        let now = Instant::now();
        let mut batcher = batcher(1 << 10);
        for number in 0..3 {
            let new_record = NewRecord {
                batch_bytes_max: Some(200),
                ..new_record(1, Some(0), &[1; 60], number)
            };
            batcher.push(new_record, || now, &mut rng()).unwrap();
        }
        batcher.flush();
        let sizes = batcher.take(0, true, now).into_iter().map(|one| one.builder.estimated_bytes());
        let sizes: Vec<usize> = sizes.collect();
        assert!(sizes.len() == 2 && sizes.iter().all(|bytes| *bytes <= 200), "{sizes:?}");
    }

    #[test]
    fn records_without_a_key_fill_one_batch_after_the_other_over_all_partitions() {
        let now = Instant::now();
        let mut batcher = batcher(200);
        let mut rng = rng();
        for number in 0..8 {
            batcher.push(new_record(4, None, &[1; 100], number), || now, &mut rng).unwrap();
        }
        let mut records = [0; 4];
        for lane in 0..4 {
            let (_, partition) = batcher.topic_partition(lane).expect("each partition has a lane");
            let batches = batcher.take(lane, true, now + LINGER);
            let partition = usize::try_from(partition).unwrap();
            records[partition] += batches.into_iter().map(|one| numbers(one).len()).sum::<usize>();
        }
        assert!(records.iter().all(|count| *count > 0), "{records:?}");
    }

    #[test]
    fn a_flush_makes_all_due_and_ends_when_its_batches_do() {
        let now = Instant::now();
        let mut batcher = batcher(1 << 10);
        batcher.push(new_record(2, Some(0), b"v", 0), || now, &mut rng()).unwrap();
        batcher.push(new_record(2, Some(1), b"v", 1), || now, &mut rng()).unwrap();
        let target = batcher.flush();
        batcher.push(new_record(2, Some(1), b"v", 2), || now, &mut rng()).unwrap();
        let taken = [0, 1].map(|lane| batcher.take(lane, false, now));
        let taken: Vec<u64> = taken.iter().flatten().map(|one| one.number).collect();
        assert_eq!(taken.len(), 2);
        assert!(batcher.settled_below() < target);
        batcher.settle(taken[1]);
        batcher.split([taken[0], taken[0] + 1]);
        batcher.settle(taken[0]);
        assert!(batcher.settled_below() < target);
        batcher.settle(taken[0] + 1);
        assert_eq!(batcher.settled_below(), target);
    }

    proptest! {
        #[test]
        fn every_record_comes_out_once_in_the_order_of_its_partition(
            records in prop::collection::vec((0_u32..3, 0_usize..150, 0_u64..4), 1..200),
        ) {
            let mut batcher = batcher(300);
            let mut now = Instant::now();
            let mut rng = rng();
            let mut came: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
            let mut went: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
            for (number, (partition, size, wait_ms)) in (0..).zip(records) {
                now += Duration::from_millis(wait_ms);
                let new_record = new_record(3, Some(partition), &vec![7; size], number);
                batcher.push(new_record, || now, &mut rng).unwrap();
                came.entry(partition).or_default().push(number);
                for lane in batcher.take_touched() {
                    drain(&mut batcher, lane, number % 2 == 0, now, &mut went);
                }
            }
            batcher.flush();
            for lane in batcher.take_touched() {
                drain(&mut batcher, lane, false, now, &mut went);
            }
            prop_assert_eq!(came, went);
        }
    }

    fn drain(
        batcher: &mut Batcher,
        lane: usize,
        has_capacity: bool,
        now: Instant,
        went: &mut BTreeMap<u32, Vec<u32>>,
    ) {
        let (_, partition) = batcher.topic_partition(lane).expect("touched");
        for batch in batcher.take(lane, has_capacity, now) {
            went.entry(partition).or_default().extend(numbers(batch));
        }
    }
}
