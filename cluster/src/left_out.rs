//! Tells the user which events a filter left out without being false for them.

use std::sync::Arc;

use parking_lot::Mutex;
use quipu_cel::Outcome;
use quipu_client::{Client, ConsumedRecord};
use quipu_command::output::note;
use quipu_command::output::table::grouped;
use quipu_query::summary::{cell, position};

/// Names the first unreadable event at once, since a command may run for ever, and prints the
/// totals when it is dropped.
#[derive(Default)]
pub(crate) struct LeftOutReport {
    counts: Arc<Mutex<Counts>>,
}

#[derive(Default)]
struct Counts {
    unreadable: u64,
    undecided: u64,
}

impl LeftOutReport {
    /// Counts what the nodes leave out of this client's filtered reads.
    pub(crate) fn of(client: &Client) -> LeftOutReport {
        let report = LeftOutReport::default();
        let counts = report.counts.clone();
        client.on_left_out(move |left_out| {
            let mut counts = counts.lock();
            counts.undecided += left_out.undecided_count;
            if let Some((offset, reason)) = &left_out.first_unreadable {
                let position = format!("{}/{}:{offset}", left_out.topic, left_out.partition);
                counts.add_unreadable(left_out.unreadable_count, &position, reason);
            }
        });
        report
    }

    /// Counts an event for which the command has evaluated the filter itself.
    pub(crate) fn add(&self, record: &ConsumedRecord, outcome: &Outcome) {
        let mut counts = self.counts.lock();
        match outcome {
            Outcome::True | Outcome::False => {}
            Outcome::Undecided => counts.undecided += 1,
            Outcome::Unreadable(reason) => counts.add_unreadable(1, &position(record), reason),
        }
    }

    /// Events of several types lack each other's fields, so they are mentioned only if the filter
    /// has matched nothing: a field's name may be misspelt.
    pub(crate) fn explain_empty_result(&self) {
        let count = self.counts.lock().undecided;
        if count > 0 {
            note(&format!(
                "nothing matches; events that lack a field of the filter, or have it with another \
                 type: {}",
                grouped(count)
            ));
        }
    }
}

impl Drop for LeftOutReport {
    fn drop(&mut self) {
        let count = self.counts.lock().unreadable;
        if count > 0 {
            note(&format!("events that the filter could not read: {}", grouped(count)));
        }
    }
}

impl Counts {
    fn add_unreadable(&mut self, count: u64, position: &str, reason: &String) {
        if self.unreadable == 0 {
            note(&format!("the filter can't read {position}: {}", cell(Some(reason))));
        }
        self.unreadable += count;
    }
}
