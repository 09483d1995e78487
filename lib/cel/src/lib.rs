//! Filters and folds of events, written in the Common Expression Language (docs/events.md).
//!
//! The crate `cel` parses and evaluates. This crate adds what a server needs to run the expressions
//! of its clients: they are checked once, read only what they name, and end after bounded work.
//!
//! - `filter`, `fold`: the two uses; `comparison`: the commonest filters, without the interpreter;
//! - `program`: a checked expression; `prepare`: checking it; `error`: what is wrong with it;
//! - `input`, `json`: what an expression reads of an event;
//! - `guard`: the bound on its work; `functions`: what replaces some of the interpreter's.

mod comparison;
mod error;
mod filter;
mod fold;
mod functions;
mod guard;
mod input;
mod json;
mod prepare;
mod program;
#[cfg(test)]
mod tests;

pub use error::InvalidExpression;
pub use filter::{Filter, TooCostly, Verdict};
pub use fold::{Fold, FoldError};
pub use guard::catches_panics;
pub use input::Event;
