//! `quipu plan` with a stored machine: its output and its refusals. `scripts/plan` measures.

use std::process::{Command, Output};

use serde_json::Value;

const MACHINE: &str = r#"{"machine": {"cores": 2, "sync_ms": 0.2, "disk_bytes_per_s": 3e8,
    "append_us": [10, 30, 100], "record_us": 0.3, "byte_us": 0.003, "read_ratio": 0.2,
    "latency_ms": [1.5, 3], "contention_ms": 15, "tail_ratio": 3}}"#;

fn plan(machine: &str, flags: &str) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, machine).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu"));
    command.args(["plan", "--machine"]).arg(file.path()).args(flags.split(' ')).output().unwrap()
}

#[test]
fn a_plan_in_json_is_the_machine_of_the_next() {
    let first = String::from_utf8(plan(MACHINE, "--rate 2000 --cores 8 -o json").stdout).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&first).unwrap()["plan"]["nodes"], 3);
    let next = plan(&format!("\u{feff}{first}"), "--rate 2000");
    assert!(next.status.success(), "{next:?}");
    assert!(String::from_utf8_lossy(&next.stdout).contains("A host has 8 cores"), "{next:?}");
}

#[test]
fn bad_input_and_a_load_that_does_not_fit_fail_with_a_reason() {
    for (machine, flags, code, reason) in [
        (MACHINE, "--rate 0", 2, "expected a number"),
        (MACHINE, "--rate NaN", 2, "expected a number"),
        (MACHINE, "--rate 1 --retention 7", 2, "expected a time"),
        (MACHINE, "--rate 1 --disk-bytes infTB", 2, "expected 1 B"),
        (MACHINE, "--rate 1 --node-count 2", 2, "3 replicas need"),
        (MACHINE, "--rate 1 --record-bytes 100MB", 2, "at most 32 MiB"),
        ("[]", "--rate 1", 2, "no key `machine`"),
        (&MACHINE.replace("3e8", "0"), "--rate 1", 2, "out of range"),
        (MACHINE, "--rate 1000 --disk-bytes 1TB", 1, "not enough disk space"),
    ] {
        let output = plan(machine, flags);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}
