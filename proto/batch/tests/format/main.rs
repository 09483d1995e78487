//! Tests of the batch format: golden bytes and properties.

#![allow(clippy::unwrap_used, reason = "a test that cannot arrange its input fails")]

mod golden;
mod properties;
