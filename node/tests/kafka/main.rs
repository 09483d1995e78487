//! Kafka clients at a node: what one writes, the other reads, whatever protocol they speak.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

mod access;
mod admin;
mod groups;
mod listeners;
mod near;
mod partitions;
#[path = "../common/ports.rs"]
mod ports;
mod produce_fetch;
mod protocol;
mod reads;
mod running;
mod sharers;
mod too_much;
mod tools;
mod validation;
