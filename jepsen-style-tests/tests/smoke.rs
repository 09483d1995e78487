//! A few seeds of the simulation, and the proof that a seed gives one run.
//!
//! Short enough for every `cargo test`; sweeps over many seeds are `make sim`. Each seed runs in a
//! process of its own, which the binary under test starts.

use std::process::{Command, Output};

/// Starts the simulator; its files go to the folder that cargo keeps for this package's tests.
fn quipu_sim(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-sim"));
    command.args(arguments).args(["--out", env!("CARGO_TARGET_TMPDIR")]);
    command.output().expect("the binary of this package can be started")
}

fn assert_exit(output: &Output, code: i32) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "\n{out}\n{err}");
}

/// What the simulator prints of seeds that must break no promise. Each has a folder of its own, so
/// tests that run side by side take different ones.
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
fn kafka_clients_lose_nothing_either() {
    clean_sweep(&["--seed", "41", "--runs", "2", "--workload", "kafka"]);
}

#[test]
fn indexes_and_filters_leave_nothing_out() {
    let text = clean_sweep(&["--seed", "51", "--runs", "2", "--workload", "events"]);
    assert!(count_of(&text, "answers of indexes and filters") > 0, "{text}");
}

/// A missing fsync shows only where these happen, and they are rare unless asked for.
#[test]
fn nothing_is_lost_when_most_nodes_lose_what_they_had_not_synced() {
    let text = clean_sweep(&["--seed", "31", "--runs", "5", "--faults", "power-cut-all,partition"]);
    for effect in ["un-synced writes lost on a majority at once", "conflicting suffixes truncated"]
    {
        assert!(count_of(&text, effect) > 0, "{effect}: never\n{text}");
    }
}

/// What the table at the end says of an effect.
fn count_of(text: &str, effect: &str) -> u64 {
    let row = text.lines().find_map(|line| line.trim().strip_prefix(effect));
    let count = row.and_then(|row| row.trim().split(',').next()?.parse().ok());
    count.unwrap_or_else(|| panic!("no row {effect:?}\n{text}"))
}

#[test]
fn the_same_seed_twice_is_the_same_run_byte_for_byte() {
    let output = quipu_sim(&["check-determinism", "--seed", "21", "--runs", "2", "--until", "8s"]);
    assert_exit(&output, 0);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text.matches(": same, ").count(), 2, "{text}");
}

#[test]
fn wrong_usage_is_told_from_a_broken_promise() {
    for arguments in [["run", "--until", "8"], ["run", "--runs", "0"], ["walk", "--seed", "1"]] {
        assert_exit(&quipu_sim(&arguments), 2);
    }
}
