//! Integration tests of the `quipu` command, in one binary so that they are linked only once.
//!
//! They run the `quipud` next to the binary under test; `make test` builds both first. Each test
//! has its own directory and takes its ports from `local_nodes::ports`.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

mod backup;
mod bench;
mod event_formats;
mod events;
mod files;
mod handlers;
mod identity;
mod integrity;
mod keys;
mod local;
mod order;
mod pages;
mod plan;
mod rules;
mod security;
mod tags;
