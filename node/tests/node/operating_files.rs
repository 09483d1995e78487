//! Checks the systemd unit in docs/operating against the settings and behaviour of `quipud`.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::process::Command;

use node::config::{self, Loaded};
use node::limits;

const UNIT: &str = include_str!("../../../docs/operating/quipud.service");
const UNIT_PAGE: &str = include_str!("../../../docs/operating/running.md");

fn load(environment: &[(String, String)]) -> Loaded {
    let environment = environment.iter().map(|(name, value)| (name.into(), value.into()));
    config::load([OsString::from("quipud")], environment).unwrap()
}

/// The value of a line `key=value` of the unit.
fn unit_value(key: &str) -> &'static str {
    let value = |line: &'static str| line.strip_prefix(key)?.strip_prefix('=');
    UNIT.lines().find_map(value).unwrap_or_else(|| panic!("the unit has no {key}"))
}

#[test]
fn the_unit_waits_for_a_stop_and_does_not_restart_after_a_usage_error() {
    assert!(unit_value("TimeoutStopSec").parse::<u64>().unwrap() > limits::STOP_WITHIN.as_secs());
    assert_eq!(unit_value("LimitNOFILE").parse(), Ok(limits::OPEN_FILES_MAX));
    let refused = crate::kit::quipud_command().args(["--node-id", "0"]).output().unwrap();
    let mut final_codes = unit_value("RestartPreventExitStatus").split(' ');
    assert!(final_codes.any(|code| code.parse().ok() == refused.status.code()));
    // The burst of restarts must fit into the interval, or systemd never stops restarting.
    let number = |key| unit_value(key).parse::<u64>().unwrap();
    assert!(number("RestartSec") * number("StartLimitBurst") < number("StartLimitIntervalSec"));
}

#[test]
fn the_unit_closes_the_data_to_other_users() {
    assert_eq!((unit_value("StateDirectoryMode"), unit_value("UMask")), ("0700", "0077"));
}

#[test]
fn the_settings_beside_the_unit_are_taken() {
    let lines = UNIT_PAGE.lines().map(str::trim).filter(|line| line.starts_with("QUIPUD_"));
    let settings = lines.filter_map(|line| line.split_once('='));
    let settings: Vec<_> = settings.map(|(name, value)| (name.into(), value.into())).collect();
    let config = load(&settings).config;
    assert_eq!(config.join.len(), 3);
    assert!(config.data_dir.starts_with(format!("/var/lib/{}", unit_value("StateDirectory"))));
}

#[test]
fn systemd_accepts_the_unit() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("quipud.service");
    // systemd-analyze also checks that the program exists.
    let program = format!("ExecStart={}", env!("CARGO_BIN_EXE_quipud"));
    let unit = UNIT.replace(&format!("ExecStart={}", unit_value("ExecStart")), &program);
    std::fs::write(&file, unit).unwrap();
    match Command::new("systemd-analyze").arg("verify").arg(&file).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            println!("skipped: systemd-analyze is not installed");
        }
        output => {
            let stderr = String::from_utf8(output.unwrap().stderr).unwrap();
            let complaints: Vec<&str> =
                stderr.lines().filter(|line| line.contains("quipud.service")).collect();
            assert_eq!(complaints, [""; 0]);
        }
    }
}
