//! Checks that docs/operating/monitoring.md lists exactly the metrics that a node serves, and that
//! the alert rules use no others.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use node::metrics::{Exposition, Metrics};

const RULES: &str = include_str!("../../../docs/operating/alerts.yaml");

/// The type of each served metric, from the `# TYPE` lines, by the name that its samples have.
fn served() -> BTreeMap<String, String> {
    let data_dir = tempfile::tempdir().unwrap();
    let text = Exposition::new(Metrics::new(), data_dir.path().to_owned()).text();
    text.lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .map(|(name, kind)| {
            let suffix = match kind {
                "counter" => "_total",
                "info" => "_info",
                _ => "",
            };
            (format!("{name}{suffix}"), kind.to_owned())
        })
        .collect()
}

/// The type of each documented metric, from the rows "| `name` | kind | …".
fn documented() -> BTreeMap<String, String> {
    let page = include_str!("../../../docs/operating/monitoring.md");
    page.lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once("` | "))
        .filter_map(|(name, rest)| Some((name, rest.split_once(" | ")?.0)))
        // Strip the labels that follow the name.
        .map(|(name, kind)| (name.split('{').next().unwrap_or(name), kind))
        .map(|(name, kind)| (name.to_owned(), kind.to_owned()))
        .collect()
}

#[test]
fn every_metric_is_documented_and_every_documented_metric_is_served() {
    let served = served();
    assert!(served.len() > 30, "{served:?}");
    assert_eq!(documented(), served);
}

#[test]
fn names_end_in_their_unit_and_have_one_prefix() {
    for (name, kind) in served() {
        assert!(name.starts_with("quipu_") || name.starts_with("process_"), "{name}");
        if kind == "histogram" {
            assert!(name.ends_with("_seconds"), "{name}");
        }
        assert!(!name.contains("_ms") && !name.contains("_kb"), "{name}");
    }
}

/// The names of the scraped series. A histogram has three.
fn scraped(served: BTreeMap<String, String>) -> BTreeSet<String> {
    let names = served.into_iter().flat_map(|(name, kind)| match kind.as_str() {
        "histogram" => ["_bucket", "_sum", "_count"].map(|part| format!("{name}{part}")).to_vec(),
        _ => vec![name],
    });
    names.collect()
}

#[test]
fn the_alert_rules_use_only_existing_metrics_and_error_codes() {
    let scraped = scraped(served());
    let expressions: Vec<&str> =
        RULES.lines().filter_map(|line| line.trim().strip_prefix("expr: ")).collect();
    assert_eq!(expressions.len(), RULES.matches("- alert: ").count());
    for expression in expressions {
        let words =
            expression.split(|character: char| !character.is_alphanumeric() && character != '_');
        let named = |word: &&str| word.starts_with("quipu_") || word.starts_with("process_");
        let metrics: Vec<&str> = words.clone().filter(named).collect();
        assert!(!metrics.is_empty() || expression.starts_with("up{"), "{expression}");
        for name in metrics {
            assert!(scraped.contains(name), "{name} is not served: {expression}");
        }
        for code in words.filter(|word| word.len() > 2 && *word == word.to_uppercase()) {
            let is_number = code.parse::<u64>().is_ok();
            let known = quipu_proto::v1::ErrorCode::from_str_name(code).is_some();
            assert!(is_number || known, "{code}: {expression}");
        }
    }
}

/// A promtool test on synthetic series: the majority alert fires with two of three nodes down or
/// with all, and not with one. A disk's growth counts only after hours.
const RULE_TESTS: &str = r#"
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - { series: 'up{job="quipu", instance="a"}', values: "1x40" }
      - { series: 'up{job="quipu", instance="b"}', values: "1x8 0x32" }
      - { series: 'up{job="quipu", instance="c"}', values: "1x20 0x20" }
      - { series: 'quipu_peers_alive{instance="a"}', values: "2x8 1x12 0x20" }
    alert_rule_test:
      - { eval_time: 4m, alertname: QuipuMajorityLost, exp_alerts: [] }
      - { eval_time: 4m, alertname: QuipuNodeCutOff, exp_alerts: [] }
      - eval_time: 8m
        alertname: QuipuMajorityLost
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "no node reaches a majority of the nodes, so appends wait"
  - interval: 15s
    input_series:
      - { series: 'up{job="quipu", instance="a"}', values: "0x8" }
    alert_rule_test:
      - eval_time: 1m
        alertname: QuipuMajorityLost
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "no node reaches a majority of the nodes, so appends wait"
  - interval: 1m
    input_series:
      - { series: 'quipu_disk_free_bytes{instance="a"}', values: "1000-1x240" }
    alert_rule_test:
      - { eval_time: 1h, alertname: QuipuDiskFullInADay, exp_alerts: [] }
      - eval_time: 4h
        alertname: QuipuDiskFullInADay
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "the disk of a will be full within a day at this rate"
"#;

#[test]
fn promtool_takes_the_alert_rules() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("alerts.yaml"), RULES).unwrap();
    std::fs::write(folder.path().join("scenes.yaml"), RULE_TESTS).unwrap();
    for arguments in [["check", "rules", "alerts.yaml"], ["test", "rules", "scenes.yaml"]] {
        if !promtool(folder.path(), &arguments) {
            let is_required = std::env::var_os("QUIPU_TEST_PROMTOOL").is_some();
            assert!(!is_required, "QUIPU_TEST_PROMTOOL is set, but promtool is not installed");
            println!("skipped: promtool (Debian's package prometheus) is not installed");
        }
    }
}

/// Runs promtool and asserts that it succeeds. Returns `false` if it is not installed.
fn promtool(folder: &Path, arguments: &[&str]) -> bool {
    match Command::new("promtool").current_dir(folder).args(arguments).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        output => {
            let output = output.unwrap();
            assert!(output.status.success(), "{arguments:?}: {output:?}");
            true
        }
    }
}
