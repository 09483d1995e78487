//! Starts the simulator, and tests it briefly enough for a build without optimisation.

use std::env;
use std::process::{Command, Output};

/// Runs the simulator that `QUIPU_SIM` names, or else this package's.
pub(crate) fn quipu_sim(arguments: &[&str]) -> Output {
    let program = env::var_os("QUIPU_SIM").unwrap_or(env!("CARGO_BIN_EXE_quipu-sim").into());
    let mut command = Command::new(program);
    command.args(arguments);
    // The scenarios of `load` write no files.
    if arguments.first() != Some(&"load") {
        command.args(["--out", env!("CARGO_TARGET_TMPDIR")]);
    }
    command.output().expect("the simulator can be started")
}

pub(crate) fn assert_exit(output: &Output, code: i32) {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "\n{stdout}\n{stderr}");
}

#[test]
fn a_short_seed_breaks_no_promise() {
    let output = quipu_sim(&["run", "--seed", "61", "--until", "4s"]);
    assert_exit(&output, 0);
    assert!(String::from_utf8_lossy(&output.stdout).contains("no promise was broken"));
}

#[test]
fn wrong_usage_has_another_exit_code_than_a_broken_promise() {
    for arguments in [["run", "--until", "8"], ["run", "--runs", "0"], ["walk", "--seed", "1"]] {
        assert_exit(&quipu_sim(&arguments), 2);
    }
}

#[test]
fn a_closed_stdout_is_an_error_and_no_panic() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-sim"));
    let output = command.args(["zoo", "list"]).stdout(writer).output().unwrap();
    assert_exit(&output, 2);
    assert_eq!(output.stderr, b"error: can't write to stdout\n");
}
