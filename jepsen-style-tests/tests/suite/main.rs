//! The tests that run the simulator, `quipu-live`, and client programs against a real node.

#![allow(clippy::unwrap_used, reason = "a test may panic on an unexpected value")]

mod aggregate;
mod checkers_agree;
mod live;
mod one_node;
mod released_programs;
mod simulator;
mod sweeps;
