//! `quipu run` on real nodes: the flights under kills, deadlines in silence, and changed rules.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use serde_json::{Value, json};

use crate::integrity::until;
use crate::local::{LocalCluster, Running, words};

const HOUR_MS: i64 = 3_600_000;

const FLIGHTS: &str = include_str!("flights.toml");

fn start(local: &LocalCluster, file: &Path) -> Running {
    local.background(&["run", file.to_str().unwrap(), "--session", "2s"], &[])
}

fn events(printed: &str) -> Vec<Value> {
    printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Each output's type, subject, cause and data, sorted.
fn outputs(printed: &str) -> Vec<String> {
    let brief = |it: &Value| json!([it["type"], it["subject"], it["causationid"], it["data"]]);
    let mut outputs = Vec::from_iter(events(printed).iter().map(|it| brief(it).to_string()));
    outputs.sort();
    outputs
}

/// What [`FLIGHTS`] must emit, computed without any code of the rules.
fn expected(flights: &[Value]) -> Vec<String> {
    let mut all = Vec::new();
    let mut emit = |rule: &str, key: &Value, cause: &Value, data: Value| {
        all.push(json!([rule, key, cause["id"], data]).to_string());
    };
    let ms = |event: &Value| quipu_event::rfc3339_ms(event["time"].as_str().unwrap()).unwrap();
    let grouped = |kind: &str, by: &dyn Fn(&Value) -> Value| {
        let mut groups: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
        let of_kind = flights.iter().filter(|it| it["type"].as_str().unwrap().ends_with(kind));
        of_kind.for_each(|event| groups.entry(by(event).to_string()).or_default().push(event));
        groups.into_values()
    };
    for events in grouped("", &|it| it["subject"].clone()) {
        let (mut sampled_ms, mut is_flying) = (i64::MIN, false);
        for (count, event) in (1..).zip(events) {
            let (key, data, kind) = (&event["subject"], &event["data"], &event["type"]);
            if data["dep_delay_min"].as_i64() > Some(60) {
                emit("delayed", key, event, json!([data["origin"], data["dep_delay_min"]]));
            }
            if kind == "flight.departed" && ms(event) - 12 * HOUR_MS >= sampled_ms {
                sampled_ms = ms(event);
                emit("sampled", key, event, json!(1));
            }
            if count == 11 {
                emit("often", key, event, json!(11));
            }
            if kind != "flight.cancelled" {
                if (kind == "flight.departed") == is_flying {
                    emit("order", key, event, kind.clone());
                }
                is_flying = kind == "flight.departed";
            }
        }
    }
    for day in grouped("arrived", &|it| json!([it["subject"], ms(it) / (24 * HOUR_MS)])) {
        let sum: f64 = day.iter().map(|it| it["data"]["speed_mph"].as_f64().unwrap()).sum();
        emit("speed", &day[0]["subject"], day[day.len() - 1], json!(sum / day.len() as f64));
    }
    for hour in grouped("departed", &|it| json!([it["data"]["origin"], ms(it) / HOUR_MS])) {
        // Of departures at one time in several partitions, any may be the last.
        emit("busy", &hour[0]["data"]["origin"], &Value::Null, json!(hour.len()));
    }
    for flight in grouped("", &|it| it["correlationid"].clone()) {
        let key = &flight[0]["correlationid"];
        match flight[..] {
            [out, back] if ms(back) - ms(out) <= 3 * HOUR_MS => {
                emit("flown", key, back, json!([out["data"]["dest"], back["data"]["speed_mph"]]));
            }
            [out, ..] if out["type"] == "flight.departed" => {
                emit("overdue", key, out, out["data"]["dest"].clone());
            }
            _ => {}
        }
    }
    all.sort();
    all
}

fn assert_as_expected(printed: &str, expected: &[String]) {
    let without_cause = |mut event: Value| {
        if event["type"] == "busy" {
            event["causationid"] = Value::Null;
        }
        format!("{event}\n")
    };
    let found = outputs(&String::from_iter(events(printed).into_iter().map(without_cause)));
    assert_eq!(found.iter().zip(expected).find(|(found, expected)| found != expected), None);
    assert_eq!(found.len(), expected.len());
}

#[test]
fn each_kind_of_rule_is_exact_on_the_flights_while_runners_and_nodes_are_killed() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::with_nodes(folder.path(), 3), folder.path().join("r.toml"));
    fs::write(&file, FLIGHTS).unwrap();
    let flights = local.succeed(&["demo", "--print-events"], "");
    let expected = expected(&events(&flights));
    let dry_run = ["run", file.to_str().unwrap(), "--dry-run", "-o", "cloudevents"];
    let input = folder.path().join("flights.jsonl");
    fs::write(&input, &flights).unwrap();
    let over_file = [&dry_run[..], &["--input", input.to_str().unwrap()]].concat();
    assert_as_expected(&local.succeed(&over_file, ""), &expected);

    local.succeed(&words("topic create flights -p 3"), "");
    local.succeed(&words("topic create out -p 2"), "");
    let mut runners = [start(&local, &file), start(&local, &file)];
    // The partitions of one append are not written at one instant, unless it is atomic.
    let append = words("append flights --cloudevents --key-path .subject --atomic");
    for (round, lines) in Vec::from_iter(flights.lines()).chunks(1_100).enumerate() {
        local.succeed(&append, lines.join("\n"));
        sleep(Duration::from_millis(300 * (round as u64 % 4)));
        runners[round % 2] = start(&local, &file);
        if round % 3 == 1 {
            local.succeed(&["cluster", "kill", &(round / 3 % 3 + 1).to_string()], "");
            sleep(Duration::from_secs(1));
            local.succeed(&["cluster", "up"], "");
        }
        sleep(Duration::from_secs(2));
    }
    assert_as_expected(&local.succeed(&dry_run, ""), &expected);

    // A later event in each partition ends all windows and deadlines.
    let end = json!({
        "specversion": "1.0", "id": "end", "source": "/", "type": "end",
        "time": "2014-01-01T00:00:00Z",
    });
    for partition in 0..3 {
        let append = format!("append flights --cloudevents --key end-{partition} -p {partition}");
        local.succeed(&words(&append), end.to_string());
    }
    let flow =
        || events(&local.succeed(&["run", file.to_str().unwrap(), "--mermaid", "-o", "json"], ""));
    until(|| flow()[0]["rules"].as_array().unwrap().iter().all(|rule| rule["lag"] == 0));
    assert_as_expected(&local.succeed(&words("read out -o cloudevents"), ""), &expected);
    assert_eq!(local.succeed(&["read", "air.rejected"], ""), "");
}

#[test]
fn a_deadline_passes_in_a_silent_topic_but_not_because_no_runner_was_running() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    let rule = "name = 'd'\n[rules.unpaid]\nfrom = ['placed', 'paid']\nto = 'out'\nwithin = '5s'\n\
                after = 'data == 1'\nexpect = 'data == 2'\n";
    fs::write(&file, rule).unwrap();
    let run = ["run", file.to_str().unwrap()];
    assert!(local.fail(&run, "").contains("line 2: rule unpaid: there is no topic paid"));
    // More partitions than one transaction may have.
    for topic in ["placed -p 2", "paid -p 2", "out -p 70"] {
        local.succeed(&words(&format!("topic create {topic}")), "");
    }
    let both = "placed:in-time:1\npaid:in-time:2".lines().map(|line| line.split_once(':').unwrap());
    both.for_each(|(topic, line)| drop(local.succeed(&["append", topic, "-K", ":"], line)));
    let unpaid = String::from_iter((0..300).map(|number| format!("old-{number}:1\n")));
    local.succeed(&words("append placed -K :"), unpaid);
    sleep(Duration::from_secs(7));

    let runner = start(&local, &file);
    let emitted = || local.succeed(&words("read out -f %k,"), "");
    until(|| emitted().matches("old-").count() >= 300);
    local.succeed(&words("append placed -K :"), "new:1");
    until(|| emitted().contains("new,"));
    assert_eq!(emitted().matches(',').count(), 301, "{}", emitted());

    drop(runner);
    fs::write(&file, format!("{rule}by = 'correlation'")).unwrap();
    assert!(
        local.fail(&run, "").contains("line 2: rule unpaid: it was `expect by key, in one task`")
    );
}
