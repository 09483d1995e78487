//! Protects the process from expressions, with a step budget and by catching panics.
//!
//! The interpreter does not limit its own work, so every value that it reads is charged in steps.
//! The counter is thread-local, because the interpreter's functions cannot borrow state.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use cel::Value;
use cel::objects::Key;

/// Bytes of text that count as one step, which takes some tens of nanoseconds.
const STEP_BYTES: usize = 16;

thread_local! {
    static STEPS_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
    static IS_TOO_DEEP: Cell<bool> = const { Cell::new(false) };
    static CATCHES: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` with a budget. Returns its result and the steps used; `None` if it ran out.
#[inline]
pub(crate) fn within<T>(steps_max: usize, work: impl FnOnce() -> T) -> Option<(T, usize)> {
    STEPS_LEFT.set(Some(steps_max));
    IS_TOO_DEEP.set(false);
    let result = work();
    STEPS_LEFT.take().map(|left| (result, steps_max - left))
}

/// Charges steps. Returns `None` if the budget is exhausted, and from then on.
#[inline]
pub(crate) fn spend(steps: usize) -> Option<()> {
    let left = STEPS_LEFT.get()?.checked_sub(steps);
    STEPS_LEFT.set(left);
    left.map(drop)
}

/// Notes that a value could not be read because of its depth.
pub(crate) fn note_too_deep() {
    IS_TOO_DEEP.set(true);
}

/// Whether a value was too deep to read during the last [`within`].
pub(crate) fn was_too_deep() -> bool {
    IS_TOO_DEEP.get()
}

/// Returns the cost of reading this many bytes.
#[inline]
pub(crate) fn steps_for(bytes: usize) -> usize {
    1 + bytes / STEP_BYTES
}

/// Returns the cost of copying a value.
pub(crate) fn weight(value: &Value) -> usize {
    let of_entry = |(key, value): (&Key, &Value)| weight(&key.into()) + weight(value);
    match value {
        Value::String(text) => steps_for(text.len()),
        Value::Bytes(bytes) => steps_for(bytes.len()),
        Value::List(items) => 1 + items.iter().map(weight).sum::<usize>(),
        Value::Map(map) => 1 + map.map.iter().map(of_entry).sum::<usize>(),
        _ => 1,
    }
}

/// Calls the parser or the interpreter. `None` if it panicked, which fails only this expression.
pub(crate) fn contained<T>(work: impl FnOnce() -> T) -> Option<T> {
    CATCHES.set(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CATCHES.set(false);
    result.ok()
}

/// Whether a panic of this thread would be caught now. A panic hook must not end the process then.
#[must_use]
pub fn catches_panics() -> bool {
    CATCHES.get()
}
