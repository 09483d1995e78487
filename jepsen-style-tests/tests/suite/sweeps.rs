//! Fixed seeds whose faults must have certain effects, and the proof that a seed gives one run.
//!
//! `make test` skips this module. `.ci/run` runs it with the optimised simulator.

use crate::simulator::{assert_exit, quipu_sim};

/// Runs seeds that must break no promise, and returns the output. A seed's files go to a folder
/// named after it, so each test uses other seeds.
fn clean_sweep(arguments: &[&str]) -> String {
    let output = quipu_sim(&[&["run", "--until", "8s"], arguments].concat());
    assert_exit(&output, 0);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.contains("no promise was broken"), "{text}");
    text
}

#[test]
fn ten_seeds_lose_nothing_under_a_swarm_of_faults() {
    clean_sweep(&["--seed", "1", "--runs", "10"]);
}

#[test]
fn nothing_is_lost_while_work_is_held_back_for_latency_targets() {
    let text = clean_sweep(&["--seed", "71", "--runs", "4", "--latency-targets"]);
    assert!(count_of(&text, "flows held back for a target") > 0, "{text}");
}

#[test]
fn a_thousand_partitions_on_slow_processors_recover_from_the_loss_of_a_node() {
    assert_exit(&quipu_sim(&["load", "failover"]), 0);
}

#[test]
fn the_latency_controller_settles_on_disks_that_change_speed() {
    assert_exit(&quipu_sim(&["load", "latency"]), 0);
}

#[test]
fn kafka_clients_lose_nothing_either() {
    clean_sweep(&["--seed", "41", "--runs", "2", "--workload", "kafka"]);
}

#[test]
fn indexes_and_filters_leave_nothing_out() {
    let text = clean_sweep(&["--seed", "51", "--runs", "2", "--workload", "events"]);
    assert!(count_of(&text, "answers of indexes and filters") > 0, "{text}");
}

/// A missing fsync shows only after these effects, which are rare among mixed faults.
#[test]
fn nothing_is_lost_when_most_nodes_lose_what_they_had_not_synced() {
    let text = clean_sweep(&["--seed", "31", "--runs", "5", "--faults", "power-cut-all,partition"]);
    for effect in ["un-synced writes lost on a majority at once", "conflicting suffixes truncated"]
    {
        assert!(count_of(&text, effect) > 0, "{effect}: never\n{text}");
    }
}

/// How often an effect occurred, by the table at the end of the output.
fn count_of(text: &str, effect: &str) -> u64 {
    let row = text.lines().find_map(|line| line.trim().strip_prefix(effect));
    let count = row.and_then(|row| row.trim().split(',').next()?.parse().ok());
    count.unwrap_or_else(|| panic!("no row {effect:?}\n{text}"))
}

#[test]
fn the_same_seed_twice_is_the_same_run_byte_for_byte() {
    let output = quipu_sim(&["check-determinism", "--seed", "21", "--runs", "5", "--until", "20s"]);
    assert_exit(&output, 0);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text.matches(": same, ").count(), 5, "{text}");
}
