//! What the command line and the nodes both compute from events, so that their answers agree.
//!
//! - `state` has a key's state, history and diff; `folded` applies one event to a state.
//! - `trace` orders events by their causes, and `summary` is what these show of an event.
//! - `position` parses positions in a partition and moments in a key's history, with `time`.
//! - `cloudevents` converts CloudEvents in JSON, with `json` and `json_error`.

pub mod cloudevents;
pub mod folded;
pub mod json;
pub mod json_error;
pub mod position;
pub mod state;
pub mod summary;
pub mod time;
pub mod trace;
