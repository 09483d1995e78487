//! Decides what each key does next, and how far a partition is finished. It does no I/O.
//!
//! Invariant: a sequence has at most one job, and is in `queues` exactly while it has one.
//! A record is finished when it is handled, or stored as a dead letter.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::watch;

use crate::dead_letters::index::{Backlog, Index, Next, Sequence};
use crate::group::handled::{Handled, HandledFilter};
use crate::{ConsumedRecord, TopicPartition};

/// Reading pauses at this many unfinished records, or bytes of them.
const RECORDS_MAX: usize = 20_000;
const BYTES_MAX: usize = 64 << 20;

pub(super) struct Schedule<'a> {
    pub(super) index: &'a Index,
    /// Whether records wait behind the dead letters of their key.
    in_order: bool,
    partitions: BTreeMap<TopicPartition, Partition>,
    record_count: usize,
    record_bytes: usize,
}

#[derive(Default)]
struct Partition {
    /// The offset at which the work began.
    start: u64,
    /// Whether that is marked, which gives the later letters their turns.
    is_begun: bool,
    /// The next offset to read, or an earlier one.
    position: u64,
    /// Set while calls are marked, because the last owner has crashed without any progress.
    is_stuck: Arc<AtomicBool>,
    /// The size and key of each unfinished record, by offset.
    unfinished: BTreeMap<u64, (usize, Option<Bytes>)>,
    /// The offset after the last finished record.
    finished_end: u64,
    /// Recognizes the records that were finished before this partition was scheduled.
    earlier: HandledFilter,
    queues: BTreeMap<Sequence, VecDeque<ConsumedRecord>>,
    /// Once it is set, no handler is called for this partition any more.
    is_halted: watch::Sender<bool>,
}

/// How far a partition with unfinished records is.
pub(super) struct Unfinished {
    pub(super) offset_first: u64,
    pub(super) handled: Option<Handled>,
}

pub(super) struct Job {
    pub(super) sequence: Sequence,
    pub(super) step: Step,
    pub(super) is_halted: watch::Receiver<bool>,
    pub(super) is_stuck: Arc<AtomicBool>,
}

pub(super) enum Step {
    Handle(ConsumedRecord),
    /// Handles the dead letter with this origin.
    HandleLetter(String),
    /// Stores records behind a dead letter.
    Store(Vec<ConsumedRecord>),
}

impl<'a> Schedule<'a> {
    pub(super) fn new(index: &'a Index, in_order: bool) -> Self {
        Schedule { index, in_order, partitions: BTreeMap::new(), record_count: 0, record_bytes: 0 }
    }

    pub(super) fn has_room(&self) -> bool {
        self.record_count < RECORDS_MAX && self.record_bytes < BYTES_MAX
    }

    /// Starts to schedule a partition at an offset, without what is handled beyond that. Returns
    /// whether it is new.
    pub(super) fn own(
        &mut self,
        topic_partition: &TopicPartition,
        start: impl FnOnce() -> (u64, Option<Handled>),
    ) -> bool {
        let is_new = !self.partitions.contains_key(topic_partition);
        if is_new {
            let (start, handled) = start();
            let earlier = handled.map(HandledFilter::from).unwrap_or_default();
            let partition = Partition { start, earlier, ..Partition::default() };
            self.partitions.insert(topic_partition.clone(), partition);
        }
        is_new
    }

    pub(super) fn owned(&self) -> impl Iterator<Item = &TopicPartition> {
        self.partitions.keys()
    }

    /// The partitions whose start is not marked yet, with that start.
    pub(super) fn unbegun(&self) -> Vec<(TopicPartition, u64)> {
        let unbegun = self.partitions.iter().filter(|(_, it)| !it.is_begun);
        unbegun.map(|(key, it)| (key.clone(), it.start)).collect()
    }

    pub(super) fn begin(&mut self, topic_partition: &TopicPartition, is_stuck: bool) {
        if let Some(partition) = self.partitions.get_mut(topic_partition) {
            partition.is_begun = true;
            partition.is_stuck.store(is_stuck, Ordering::Relaxed);
        }
    }

    /// Learns each partition's next offset to read, and its committed offset.
    pub(super) fn advance(&mut self, offsets: impl Fn(&TopicPartition) -> [Option<u64>; 2]) {
        for (topic_partition, partition) in &mut self.partitions {
            let [position, committed] = offsets(topic_partition);
            partition.position = position.unwrap_or(partition.position);
            if committed > Some(partition.start) {
                partition.is_stuck.store(false, Ordering::Relaxed);
            }
        }
    }

    /// Queues a record of an owned partition. Returns a job unless its sequence has one.
    pub(super) fn add(&mut self, record: ConsumedRecord) -> Option<Job> {
        let sequence = Sequence::of(&record);
        let partition = self.partitions.get_mut(&sequence.topic_partition)?;
        partition.position = record.offset + 1;
        if partition.earlier.skips(record.offset, record.key.as_ref()) {
            partition.finished_end = record.offset + 1;
            return None;
        }
        let bytes = record.view().size_bytes();
        partition.unfinished.insert(record.offset, (bytes, record.key.clone()));
        self.record_count += 1;
        self.record_bytes += bytes;
        if let Some(queue) = partition.queues.get_mut(&sequence) {
            queue.push_back(record);
            return None;
        }
        partition.queues.insert(sequence.clone(), [record].into());
        self.next(sequence, &[])
    }

    /// Returns jobs for the dead letters that are due, of sequences that have no job.
    pub(super) fn due_letters(&mut self) -> Vec<Job> {
        let due_in = |(topic_partition, partition): (&TopicPartition, &Partition)| {
            let (position, in_order) = (partition.position, self.in_order);
            let first = Sequence::new(topic_partition.clone(), None, 0);
            let idle = Backlog { position, in_order, ..Backlog::default() };
            self.index.sequences(&first, Some(idle), usize::MAX)
        };
        let due = Vec::from_iter(self.partitions.iter().flat_map(due_in));
        let job = |sequence: Sequence| {
            let queues = &mut self.partitions.get_mut(&sequence.topic_partition)?.queues;
            if queues.contains_key(&sequence) || queues.len() >= RECORDS_MAX {
                return None;
            }
            queues.insert(sequence.clone(), VecDeque::new());
            self.next(sequence, &[])
        };
        due.into_iter().filter_map(job).collect()
    }

    /// Ends a sequence's job, which has finished these offsets. Returns its next job.
    pub(super) fn next(&mut self, sequence: Sequence, finished: &[u64]) -> Option<Job> {
        let partition = self.partitions.get_mut(&sequence.topic_partition)?;
        let queue = partition.queues.get_mut(&sequence)?;
        for offset in finished {
            let Some((bytes, _)) = partition.unfinished.remove(offset) else { continue };
            partition.finished_end = partition.finished_end.max(offset + 1);
            self.record_count -= 1;
            self.record_bytes -= bytes;
        }
        let backlog = Backlog {
            first: queue.front().map(|record| record.offset),
            count: queue.len(),
            position: partition.position,
            in_order: self.in_order,
        };
        let step = match self.index.next(&sequence, backlog) {
            _ if *partition.is_halted.borrow() => None,
            Next::Record => queue.pop_front().map(Step::Handle),
            Next::Letter(origin) => Some(Step::HandleLetter(origin)),
            Next::Store => Some(Step::Store(queue.drain(..).collect())),
            Next::Wait => None,
        };
        if step.is_none() {
            partition.queues.remove(&sequence);
        }
        let (is_halted, is_stuck) = (partition.is_halted.subscribe(), partition.is_stuck.clone());
        Some(Job { step: step?, sequence, is_halted, is_stuck })
    }

    pub(super) fn halt(&self, topic_partition: &TopicPartition) {
        if let Some(partition) = self.partitions.get(topic_partition) {
            partition.is_halted.send_if_modified(|is_set| !std::mem::replace(is_set, true));
        }
    }

    /// Forgets the halted partitions, and returns them with what is unfinished. `None` while one of
    /// them has a job.
    pub(super) fn take_halted(&mut self) -> Option<Vec<(TopicPartition, Option<Unfinished>)>> {
        let is_halted = |partition: &Partition| *partition.is_halted.borrow();
        if self.partitions.values().any(|it| is_halted(it) && !it.queues.is_empty()) {
            return None;
        }
        let halted = self.partitions.extract_if(.., |_, partition| is_halted(partition));
        let forget = |(topic_partition, partition): (TopicPartition, Partition)| {
            self.record_count -= partition.unfinished.len();
            self.record_bytes -= partition.unfinished.values().map(|it| it.0).sum::<usize>();
            let from = |offset_first| Unfinished { offset_first, handled: partition.handled() };
            (topic_partition, partition.first_unfinished().map(from))
        };
        Some(halted.map(forget).collect())
    }

    /// The first unfinished offset of each partition that has one.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (&TopicPartition, u64)> {
        self.partitions.iter().filter_map(|(key, it)| Some((key, it.first_unfinished()?)))
    }

    /// The partitions in which a finished record follows an unfinished one.
    pub(super) fn handled(&self) -> impl Iterator<Item = (&TopicPartition, Handled)> {
        self.partitions.iter().filter_map(|(key, it)| Some((key, it.handled()?)))
    }
}

impl Partition {
    /// Before the start is marked, no commit may pass the letters of compacted records.
    fn first_unfinished(&self) -> Option<u64> {
        if self.is_begun { self.unfinished.keys().next().copied() } else { Some(self.start) }
    }

    fn handled(&self) -> Option<Handled> {
        let unfinished = self.unfinished.iter().map(|(offset, (_, key))| (*offset, key.as_ref()));
        Handled::of(unfinished, self.finished_end)
    }
}
