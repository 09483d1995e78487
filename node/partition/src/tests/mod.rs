//! Tests one partition replica without a cluster or sockets: a Raft group with a single voter, on
//! the in-memory store, with a paused clock.
//!
//! `fixture` runs the replica, and `model` is the naive log that its answers are compared with.

mod appends;
mod atomic;
mod checkpoints;
mod cleaning;
mod events;
mod fetches;
mod filters;
mod fixture;
mod keys;
mod levels;
mod model;
mod on_disk;
mod retention;
mod tags;
mod times;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use node_core::topic_config::TopicConfig;
use node_runtime::limits;
use quipu_batch::Record;
use tokio::time::Instant;

use self::fixture::{Fixture, GROUP, deadline, query};
use self::model::{Batch, event};
use super::*;

/// Runs `test` with seeds from 0 on, or with those of `SEEDS=FIRST..END`.
fn with_seeds(count: u64, test: impl AsyncFn(&mut Rng)) {
    let seeds = std::env::var("SEEDS").unwrap_or(format!("0..{count}"));
    let (first, end) = seeds.split_once("..").expect("SEEDS=FIRST..END");
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let run = || {
            node_runtime::env::seed_this_thread(seed);
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_time().start_paused(true).build().unwrap();
            runtime.block_on(test(&mut Rng::with_seed(seed)));
        };
        assert!(
            catch_unwind(AssertUnwindSafe(run)).is_ok(),
            "REPRODUCE WITH: SEEDS={seed}..{} cargo test -p node-partition {}",
            seed + 1,
            std::thread::current().name().unwrap_or("partition"),
        );
    }
}

/// Calls `check` after each part of a random history of appends, trims, retention and restarts.
fn with_histories(count: u64, check: impl AsyncFn(&Fixture, &mut Rng)) {
    with_seeds(count, async |rng| {
        let mut fixture = Fixture::start(model::random_config(rng)).await;
        for _ in 0..6 {
            check(&fixture, rng).await;
            for _ in 0..12 {
                fixture.random_step(rng).await;
            }
        }
        check(&fixture, rng).await;
    });
}

/// The settings of a topic with both indexes.
fn indexed() -> TopicConfig {
    TopicConfig::from_pairs([("keys", "indexed"), ("events", "indexed")]).unwrap()
}
