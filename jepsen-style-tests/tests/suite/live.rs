//! Short runs of the live checks, so that neither they nor what they check rots: real `quipud`
//! processes on loopback, killed with SIGKILL, and leaders that move.
//!
//! `quipud` is the one beside the binary under test; `make test` builds both first. The full sizes
//! are run by hand, see docs/TESTING.md.

use std::process::Command;

/// Runs one check to its end and returns its verdict line.
fn verdict(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_quipu-live")).args(arguments).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{}\n{stdout}", output.status);
    let verdict = stdout.lines().find(|line| line.starts_with("verdict: "));
    verdict.unwrap_or_else(|| panic!("no verdict:\n{stdout}")).to_owned()
}

#[test]
fn a_cluster_that_is_killed_whole_keeps_what_it_acknowledged() {
    // The test is about loss. It needs acknowledged records, but no speed of the machine.
    let verdict = verdict(&["kill-all", "--rounds", "2", "--rate", "100", "--rate-min", "1"]);
    assert!(verdict.contains("lost 0, duplicated 0, reordered 0"), "{verdict}");
    assert!(verdict.ends_with("replicas agree"), "{verdict}");
}

#[test]
fn every_node_reads_what_was_acknowledged_while_leaders_move() {
    let verdict = verdict(&["linearizable", "--rounds", "200", "--moves", "10"]);
    assert!(verdict.contains("stale 0, replicas agree"), "{verdict}");
}
