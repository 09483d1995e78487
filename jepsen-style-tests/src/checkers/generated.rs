//! Generates synthetic histories from a seed: valid ones, and ones with a planted violation.
//!
//! A list of records models the partition. Each operation takes effect at one instant between its
//! invocation and its response, so the history is linearizable by construction.

use std::collections::VecDeque;

use fastrand::Rng;

use crate::history::{Answer, Call, Event, Failure, History, What};

/// Parameters of a generated history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    pub operations: usize,
    /// The maximum number of concurrent operations.
    pub processes: usize,
    /// Records of a batch, at most.
    pub batch_records_max: usize,
    /// Batches that one read returns, at most.
    pub read_batches_max: usize,
    /// Share of operations with an unknown outcome.
    pub unknown_per_mille: u32,
    /// Share of appends that fail definitely.
    pub refused_per_mille: u32,
    /// Share of appends with a condition.
    pub conditional_per_mille: u32,
    /// Share of reads that only list offsets.
    pub list_per_mille: u32,
}

impl Shape {
    /// Few operations, with many failures and conflicts.
    pub const SHORT: Self = Self {
        operations: 10,
        processes: 4,
        batch_records_max: 3,
        read_batches_max: 3,
        unknown_per_mille: 200,
        refused_per_mille: 50,
        conditional_per_mille: 200,
        list_per_mille: 250,
    };

    /// Resembles a long run of a healthy cluster.
    pub const LONG: Self = Self {
        operations: 1_000_000,
        processes: 32,
        batch_records_max: 4,
        read_batches_max: 4,
        unknown_per_mille: 10,
        refused_per_mille: 5,
        conditional_per_mille: 20,
        list_per_mille: 50,
    };
}

/// Generates a valid history of partition 0.
pub fn valid(shape: Shape, rng: &mut Rng) -> History {
    let mut generator = Generator {
        shape,
        history: History::default(),
        ends: vec![0],
        records: Vec::new(),
        in_flight: Vec::new(),
        unplaced: VecDeque::new(),
        op: 0,
        value: 0,
    };
    generator.history.events.reserve(shape.operations * 2);
    while generator.op_index() < shape.operations || !generator.in_flight.is_empty() {
        generator.step(rng);
    }
    generator.history
}

struct InFlight {
    op: u64,
    process: usize,
    call: Call,
    /// The response, set once the operation has taken effect.
    answer: Option<Answer>,
    /// The client will get no response.
    unknown: bool,
    refused: bool,
}

struct Generator {
    shape: Shape,
    history: History,
    /// Batch boundaries in ascending order, starting with 0.
    ends: Vec<u64>,
    records: Vec<u64>,
    in_flight: Vec<InFlight>,
    /// Appends that timed out and may still take effect.
    unplaced: VecDeque<Call>,
    op: u64,
    value: u64,
}

impl Generator {
    fn op_index(&self) -> usize {
        usize::try_from(self.op).unwrap_or(usize::MAX)
    }

    fn step(&mut self, rng: &mut Rng) {
        let may_begin =
            self.in_flight.len() < self.shape.processes && self.op_index() < self.shape.operations;
        // Start operations often, to keep concurrency high.
        if may_begin && (self.in_flight.is_empty() || rng.u8(0..8) < 4) {
            self.begin(rng);
            return;
        }
        if !self.unplaced.is_empty() && rng.u8(0..8) == 0 {
            self.resolve_timed_out(rng);
            return;
        }
        if self.in_flight.is_empty() {
            return;
        }
        let index = rng.usize(..self.in_flight.len());
        if self.in_flight[index].answer.is_none() && !self.in_flight[index].refused {
            // An operation that times out may not have taken effect yet.
            if !self.in_flight[index].unknown || rng.bool() {
                let call = self.in_flight[index].call.clone();
                self.in_flight[index].answer = Some(self.take_effect(&call, rng));
                return;
            }
        }
        self.end(index);
    }

    fn begin(&mut self, rng: &mut Rng) {
        self.op += 1;
        let per_mille = |rng: &mut Rng, wanted: u32| rng.u32(0..1_000) < wanted;
        let shape = self.shape;
        let unknown = per_mille(rng, shape.unknown_per_mille);
        let (call, refused) = if rng.bool() {
            let count = rng.usize(1..=shape.batch_records_max);
            let values: Vec<u64> = (self.value..).take(count).collect();
            self.value += u64::try_from(count).expect("few");
            let refused = per_mille(rng, shape.refused_per_mille);
            (self.append(values, per_mille(rng, shape.conditional_per_mille), rng), refused)
        } else if per_mille(rng, shape.list_per_mille) {
            (Call::ListOffsets { partition: 0 }, false)
        } else {
            let end = self.ends.last().copied().unwrap_or(0);
            let back = u64::try_from(shape.read_batches_max * shape.batch_records_max);
            let from = rng.u64(end.saturating_sub(back.unwrap_or(0))..=end + 1);
            (Call::Read { partition: 0, node: rng.u64(1..=3), from }, false)
        };
        let busy =
            |process: &usize| self.in_flight.iter().any(|pending| pending.process == *process);
        let process = (0..shape.processes).find(|process| !busy(process)).unwrap_or(0);
        let op = self.op;
        self.push(process, What::Invoke { op, call: call.clone() });
        let answer = None;
        self.in_flight.push(InFlight { op, process, call, answer, unknown, refused });
    }

    fn append(&self, values: Vec<u64>, conditional: bool, rng: &mut Rng) -> Call {
        let partition = 0;
        if !conditional {
            return Call::Append { partition, values };
        }
        let end = self.ends.last().copied().unwrap_or(0);
        let expect_end_offset = Some(end + rng.u64(0..=1));
        Call::AppendWith { partition, values, expect_end_offset, producer: None }
    }

    /// Applies or discards the oldest append that timed out.
    fn resolve_timed_out(&mut self, rng: &mut Rng) {
        if let Some(call) = self.unplaced.pop_front()
            && rng.bool()
        {
            self.take_effect(&call, rng);
        }
    }

    fn take_effect(&mut self, call: &Call, rng: &mut Rng) -> Answer {
        let end = self.ends.last().copied().unwrap_or(0);
        match call {
            Call::AppendWith { expect_end_offset: Some(expected), .. } if *expected != end => {
                Answer::Conflict { end_offset: end }
            }
            Call::Append { values, .. } | Call::AppendWith { values, .. } => {
                self.records.extend(values);
                self.ends.push(u64::try_from(self.records.len()).expect("a usize fits"));
                Answer::Appended { base_offset: Some(end) }
            }
            Call::Read { from, .. } => Answer::Records { values: self.read(*from, rng), end },
            _ => Answer::Offsets { log_start: 0, end },
        }
    }

    /// Returns the records from `from` up to a batch boundary.
    fn read(&self, from: u64, rng: &mut Rng) -> Vec<u64> {
        let first = self.ends.partition_point(|end| *end <= from);
        let last = first.checked_add(rng.usize(0..=self.shape.read_batches_max));
        let last = last.and_then(|last| last.checked_sub(1)).unwrap_or(0);
        let end = self.ends.get(last.min(self.ends.len() - 1)).copied().unwrap_or(0);
        let index = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let part = self.records.get(index(from)..index(end));
        part.map(<[u64]>::to_vec).unwrap_or_default()
    }

    fn end(&mut self, index: usize) {
        let ended = self.in_flight.swap_remove(index);
        let op = ended.op;
        let error = |code: &str| Failure { code: code.to_owned(), message: String::new() };
        let what = match ended.answer {
            None if ended.refused => What::Fail { op, error: error("OVERLOADED") },
            Some(answer) if !ended.unknown => What::Ok { op, answer },
            took_effect => {
                let is_append = matches!(ended.call, Call::Append { .. } | Call::AppendWith { .. });
                if took_effect.is_none() && is_append {
                    self.unplaced.push_back(ended.call);
                }
                What::Unknown { op, error: error("TIMED_OUT") }
            }
        };
        self.push(ended.process, what);
    }

    fn push(&mut self, process: usize, what: What) {
        let at_us = u64::try_from(self.history.events.len()).expect("a usize fits");
        self.history.events.push(Event { at_us, process: format!("process-{process}"), what });
    }
}

/// Makes one random change to a history, which usually, but not always, invalidates it.
pub fn plant(history: &mut History, rng: &mut Rng) {
    let events = &mut history.events;
    let Some(last) = events.len().checked_sub(1) else { return };
    let index = rng.usize(0..=last);
    match rng.u8(0..8) {
        // Swap two adjacent events.
        0 | 1 if index < last && movable(&events[index].what, &events[index + 1].what) => {
            events.swap(index, index + 1);
        }
        // Move a response much earlier or later.
        2 => {
            let to = rng.usize(0..=last);
            if (index.min(to)..=index.max(to)).all(|at| op_of(events, at) != op_of(events, index))
                || is_later_ending(events, index, to)
            {
                let event = events.remove(index);
                events.insert(to, event);
            }
        }
        // Change an operation's outcome.
        3 => swap_outcome(&mut events[index].what, rng),
        _ => {
            // Alter the next response.
            let answers = events.iter_mut().skip(index);
            let mut answers = answers.filter_map(|event| match &mut event.what {
                What::Ok { answer, .. } => Some(answer),
                _ => None,
            });
            if let Some(answer) = answers.next() {
                change(answer, rng);
            }
        }
    }
}

fn op_of(events: &[Event], index: usize) -> Option<u64> {
    match &events[index].what {
        What::Invoke { op, .. }
        | What::Ok { op, .. }
        | What::Fail { op, .. }
        | What::Unknown { op, .. } => Some(*op),
        What::Fault { .. } | What::Started { .. } => None,
    }
}

/// A response may move to any position after its invocation.
fn is_later_ending(events: &[Event], index: usize, to: usize) -> bool {
    let op = op_of(events, index);
    let begun = events.iter().position(
        |event| matches!(&event.what, What::Invoke { op: begun, .. } if Some(*begun) == op),
    );
    begun.is_some_and(|begun| begun < index && begun < to)
}

fn movable(first: &What, second: &What) -> bool {
    match (first, second) {
        (What::Invoke { op, .. }, What::Ok { op: other, .. })
        | (What::Invoke { op, .. }, What::Fail { op: other, .. })
        | (What::Invoke { op, .. }, What::Unknown { op: other, .. }) => op != other,
        _ => true,
    }
}

fn swap_outcome(what: &mut What, rng: &mut Rng) {
    let error = || Failure { code: "OVERLOADED".to_owned(), message: String::new() };
    *what = match what {
        What::Ok { op, .. } if rng.bool() => What::Fail { op: *op, error: error() },
        What::Ok { op, .. } | What::Fail { op, .. } => What::Unknown { op: *op, error: error() },
        What::Unknown { op, .. } => What::Fail { op: *op, error: error() },
        _ => return,
    };
}

/// Alters a response slightly.
fn change(answer: &mut Answer, rng: &mut Rng) {
    let nudge = |offset: &mut u64, rng: &mut Rng| {
        *offset = if rng.bool() { *offset + rng.u64(1..=2) } else { offset.saturating_sub(1) };
    };
    match answer {
        Answer::Appended { base_offset: Some(base) } => nudge(base, rng),
        Answer::Conflict { end_offset } => nudge(end_offset, rng),
        Answer::Offsets { end, .. } => nudge(end, rng),
        Answer::Records { values, end } => match rng.u8(0..5) {
            0 => {
                values.pop();
            }
            1 if values.len() > 1 => values.swap(0, 1),
            2 if !values.is_empty() => {
                let index = rng.usize(..values.len());
                values[index] = rng.u64(0..12);
            }
            3 => values.push(rng.u64(0..12)),
            _ => nudge(end, rng),
        },
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::check_all;
    use crate::observations::Observations;

    #[test]
    fn generated_histories_pass_every_check() {
        for seed in 0..20 {
            let shape = Shape { operations: 2_000, ..Shape::LONG };
            let history = valid(shape, &mut Rng::with_seed(seed));
            assert_eq!(check_all(&Observations::of(&history)), [], "seed {seed}");
            let counts = history.counts();
            for kind in ["append ok", "read ok", "list_offsets ok", "append_if ok"] {
                assert!(counts.contains_key(kind), "seed {seed} has no {kind}: {counts:?}");
            }
        }
    }

    #[test]
    fn the_same_seed_makes_the_same_history() {
        let make = || {
            let mut rng = Rng::with_seed(7);
            let mut history = valid(Shape::SHORT, &mut rng);
            plant(&mut history, &mut rng);
            history
        };
        assert_eq!(make(), make());
    }
}
