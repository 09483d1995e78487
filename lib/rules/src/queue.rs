//! The events of one partition that were fetched and not yet taken. They stay in their batches:
//! copying them out would take a quarter of a runner's time.

use std::collections::VecDeque;

use quipu_batch::RecordView;
use quipu_client::{Client, EventReader, FetchedBatches, ReadError};
use quipu_event::Event;

use crate::engine::checked_time;

type Views<'a> = Vec<RecordView<'a>>;

self_cell::self_cell!(
    struct Records {
        owner: FetchedBatches,
        #[covariant]
        dependent: Views,
    }
);

#[derive(Default)]
pub(crate) struct Queue {
    /// Each has an event that is not taken.
    fetches: VecDeque<Fetch>,
    bytes: usize,
}

/// The events of one fetch.
pub(crate) struct Fetch {
    partition: u32,
    records: Records,
    reader: EventReader,
    /// One for each record, or none at all.
    times: Vec<Times>,
    taken_count: usize,
    pub(crate) round: u64,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Times {
    /// The event's [`checked_time`].
    pub(crate) own_ms: Option<i64>,
    /// The time to which the event advances a rule: the earlier of `own_ms` and its append time.
    /// Events are merged by this time, and an event without one goes first.
    pub(crate) reached_ms: Option<i64>,
}

impl Queue {
    pub(crate) fn push(&mut self, fetch: Fetch) {
        let views = fetch.records.borrow_dependent();
        self.bytes += views.iter().map(RecordView::size_bytes).sum::<usize>();
        if !views.is_empty() {
            self.fetches.push_back(fetch);
        }
    }

    /// Returns the fetch that has the next event.
    pub(crate) fn front(&self) -> Option<&Fetch> {
        self.fetches.front()
    }

    pub(crate) fn pop(&mut self) {
        let Some(fetch) = self.fetches.front_mut() else { return };
        self.bytes -= fetch.record().size_bytes();
        fetch.taken_count += 1;
        if fetch.taken_count == fetch.records.borrow_dependent().len() {
            self.fetches.pop_front();
        }
    }

    /// The events that are not taken.
    pub(crate) fn records(&self) -> impl Iterator<Item = &RecordView<'_>> {
        let rest =
            self.fetches.iter().map(|fetch| &fetch.records.borrow_dependent()[fetch.taken_count..]);
        rest.flatten()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fetches.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn last_round(&self) -> Option<u64> {
        self.fetches.back().map(|fetch| fetch.round)
    }
}

impl Fetch {
    pub(crate) async fn new(
        client: &Client,
        (topic, partition): (&str, u32),
        batches: FetchedBatches,
        round: u64,
    ) -> Result<Fetch, ReadError> {
        let records = Records::try_new(batches, |batches| batches.records(u64::MAX))?;
        let reader = Box::pin(client.view_reader(topic, records.borrow_dependent())).await?;
        Ok(Fetch { partition, records, reader, times: Vec::new(), taken_count: 0, round })
    }

    /// Reads the events' times. Returns the offsets of those that reach one, and that time.
    pub(crate) fn read_times(&mut self, now_ms: i64) -> impl Iterator<Item = (u64, &mut i64)> {
        let views = self.records.borrow_dependent();
        let times = views.iter().map(|view| {
            let event = self.reader.event_of_view(self.partition, view.clone());
            let own_ms = checked_time(&event, now_ms);
            Times { own_ms, reached_ms: own_ms.min(Some(now_ms)) }
        });
        self.times = times.collect();
        let both = views.iter().zip(&mut self.times);
        both.filter_map(|(view, times)| Some((view.offset, times.reached_ms.as_mut()?)))
    }

    /// The next event's record.
    pub(crate) fn record(&self) -> &RecordView<'_> {
        &self.records.borrow_dependent()[self.taken_count]
    }

    pub(crate) fn event(&self) -> Event<'_> {
        self.reader.event_of_view(self.partition, self.record().clone())
    }

    pub(crate) fn times(&self) -> Times {
        self.times.get(self.taken_count).copied().unwrap_or_default()
    }
}
