//! Tests the event commands on the flights, against results computed here from the JSON alone.

use std::collections::BTreeSet;
use std::path::Path;

use quipu_proto::v1::queries_client::QueriesClient;
use quipu_proto::v1::state_request::At;
use quipu_proto::v1::{SearchRequest, StateRequest};
use serde_json::{Value, json};

use crate::local::LocalCluster;

const AIRCRAFT: &str = "N730MQ";
const MOMENT: &str = "2013-01-04T00:00:00Z";

fn values(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn ids<'a>(events: impl IntoIterator<Item = &'a Value>) -> Vec<&'a str> {
    events.into_iter().map(|event| event["id"].as_str().unwrap()).collect()
}

/// Runs a command whose arguments contain no spaces, and parses its JSON lines.
fn json_lines(local: &LocalCluster, command: &str) -> Vec<Value> {
    values(&local.succeed(&words(command), ""))
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

#[test]
fn the_flights_are_filtered_found_traced_and_folded_as_their_file_says() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let file = local.succeed(&["demo", "--print-events"], "");
    json_lines(&local, "topic create flights -p 6 --set keys=indexed --set ids=unique -o json");
    let append = words("append flights --cloudevents --key-path .subject");
    // Simulates a job that is restarted and appends its first events again.
    local.succeed(&append, Vec::from_iter(file.lines().take(5_000)).join("\n"));
    local.succeed(&append, &file);
    assert!(local.fail(&["get", "x"], "").contains("may read indexes its events"));
    local.succeed(&words("topic set flights events=indexed"), "");

    let flights = values(&file);
    assert_eq!(json_lines(&local, "read flights -o cloudevents").len(), flights.len());
    filters(&local, &flights);
    for event in flights.iter().step_by(1_500) {
        let id = event["id"].as_str().unwrap();
        assert_eq!(
            &json_lines(&local, &format!("get {id} -o cloudevents"))[..],
            std::slice::from_ref(event)
        );
        // Each event of an aircraft is caused by the one before it.
        let chain = flights.iter().filter(|other| other["subject"] == event["subject"]);
        assert_eq!(ids(&json_lines(&local, &format!("trace {id} -o json"))), ids(chain));
    }
    assert!(local.fail(&["get", "x"], "").contains("there is no event \"x\" in flights"));
    let aircraft = Vec::from_iter(flights.iter().filter(|event| event["subject"] == AIRCRAFT));
    states(&local, &aircraft);
    queries_by_grpc(&local, &aircraft);
    folds(&local, &aircraft, &folder.path().join("rules"));
    assert!(local.fail(&["append", "flights"], "no id").contains("needs an event id"));
    let elsewhere = local.fail(&words("append flights --cloudevents -p 0"), &file[..]);
    assert!(elsewhere.contains("goes to the partition of its key"), "{elsewhere}");
}

#[tokio::main]
async fn queries_by_grpc(local: &LocalCluster, aircraft: &[&Value]) {
    let mut node = QueriesClient::connect(format!("http://{}", local.address())).await.unwrap();
    let search = SearchRequest { id: ids([aircraft[2]]).concat(), ..SearchRequest::default() };
    let got = node.get(search.clone()).await.unwrap().into_inner().events;
    let traced = node.trace(search).await.unwrap().into_inner().events;
    assert_eq!((got.len(), &got[0].event, traced.len()), (1, &traced[2].event, aircraft.len()));
    for ((index, found), expected) in (0_u32..).zip(traced).zip(aircraft) {
        let data: Value = serde_json::from_slice(found.event.unwrap().value()).unwrap();
        assert_eq!((found.cause, &data), (index.checked_sub(1), &expected["data"]));
    }
    let (topic, key, fold) = ("flights".into(), AIRCRAFT.into(), "n += 1".into());
    let state = node.state(StateRequest { topic, key, fold, at: Some(At::Version(3)) }).await;
    assert_eq!(state.unwrap().into_inner().json, r#"{"n":3}"#);
}

fn filters(local: &LocalCluster, flights: &[Value]) {
    let is_late = |event: &&Value| {
        event["type"] == "flight.departed" && event["data"]["dep_delay_min"].as_i64() > Some(120)
    };
    let late = BTreeSet::from_iter(ids(flights.iter().filter(is_late)));
    assert!(late.len() > 50);
    let filter = "--where type=='flight.departed'&&data.dep_delay_min>120 -o cloudevents";
    let all = format!("-n {}", late.len());
    for command in ["read", &format!("read --follow {all}"), &format!("consume -g late {all}")] {
        let found = json_lines(local, &format!("{command} flights {filter}"));
        assert_eq!((found.len(), &BTreeSet::from_iter(ids(&found))), (late.len(), &late));
    }
    let wrong = local.run(&words("read flights --where typ==1"), "");
    assert_eq!(wrong.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("\n  typ==1\n  ^"));
}

fn states(local: &LocalCluster, events: &[&Value]) {
    let merged = |count| -> Value {
        let fields =
            events[..count].iter().flat_map(|event| event["data"].as_object().unwrap().clone());
        Value::Object(fields.collect())
    };
    let version = events.partition_point(|event| event["time"].as_str() <= Some(MOMENT));
    let (then, now) = (merged(version), merged(events.len()));
    let of = format!("flights --key {AIRCRAFT} -o json");
    for at in [format!("--at {MOMENT}"), format!("--at-version {version}")] {
        let expected = json!({ "key": AIRCRAFT, "version": version, "state": then });
        assert_eq!(json_lines(local, &format!("state {of} {at}")), [expected]);
    }
    assert_eq!(json_lines(local, &format!("state {of}"))[0]["state"], now);
    let history = json_lines(local, &format!("history {of}"));
    assert_eq!(ids(history.iter().map(|entry| &entry["event"])), ids(events.iter().copied()));

    let diff = json_lines(local, &format!("diff {of} --from {MOMENT}"));
    let changed = now.as_object().unwrap().keys().filter(|name| then[name] != now[name]);
    assert!(diff.len() > 2 && diff.len() == changed.count());
    for change in diff {
        let name = change["path"][0].as_str().unwrap();
        let last = (0..events.len()).rfind(|count| merged(*count)[name] != now[name]).unwrap();
        let expected = [&then[name], &now[name], &events[last]["id"]];
        assert_eq!([&change["from"], &change["to"], &change["event"]["id"]], expected);
    }
    let backwards = local.fail(&words(&format!("diff {of} --from 5 --to 2")), "");
    assert!(backwards.contains("--from is later than --to"));
}

/// Checks `--fold` with rule files in the encodings and line endings that editors produce.
fn folds(local: &LocalCluster, events: &[&Value], file: &Path) {
    let rules = "# Köln\nevents += 1\n\ndelay += data.dep_delay_min\n";
    let delay: i64 =
        events.iter().filter_map(|event| event["data"]["dep_delay_min"].as_i64()).sum();
    let marked = format!("\u{feff}{}", rules.replace('\n', "\r\n"));
    let wide = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let state = format!("state flights -k {AIRCRAFT} -o json --fold {}", file.display());
    for bytes in [wide, marked.into_bytes(), rules.replace('\n', "\r").into_bytes()] {
        std::fs::write(file, bytes).unwrap();
        assert_eq!(
            json_lines(local, &state)[0]["state"],
            json!({ "events": events.len(), "delay": delay })
        );
    }
}

#[test]
fn a_trace_over_two_topics_is_drawn_and_followed() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    for topic in ["a", "b"] {
        local.succeed(&["topic", "create", topic, "-p", "2", "--set", "events=indexed"], "");
    }
    let append = |topic, id: &str, cause: &str| {
        let event = json!({
            "specversion": "1.0", "id": id, "source": "\"]\u{1b}", "type": id, "causationid": cause
        });
        local.succeed(&["append", topic, "--cloudevents"], event.to_string());
    };
    for (topic, id, cause) in [
        ("a", "cart", "gone"),
        ("b", "advert", "cart"),
        ("a", "placed", "cart"),
        ("b", "billed", "placed"),
        ("a", "packed", "placed"),
        ("a", "paid", "billed"),
        ("a", "hen", "egg"),
        ("b", "egg", "hen"),
    ] {
        append(topic, id, cause);
    }
    let tree = local.succeed(&["trace", "placed"], "");
    let drawn = Vec::from_iter(tree.lines().skip(1).map(|line| line.split("  ").next().unwrap()));
    let rows = ["○ cart", "● placed", "├─● billed", "│ ● paid", "└─● packed"];
    assert_eq!(drawn, rows);
    let diagram = local.succeed(&["trace", "placed", "--mermaid"], "");
    assert!(diagram.contains("e1 --> e4[\"packed<br>#34;#93;") && !tree.contains('\u{1b}'));
    assert_eq!(ids(&json_lines(&local, "trace egg -o json")), ["hen", "egg"]);

    let mut following = local.spawn(&words("trace packed --follow -n 5 -o json"));
    let lines = std::io::BufRead::lines(std::io::BufReader::new(following.stdout.take().unwrap()));
    let mut lines = lines.flat_map(|line| values(&line.unwrap()));
    assert_eq!(lines.by_ref().take(3).count(), 3);
    append("a", "delivered", "sent");
    append("b", "sent", "packed");
    assert_eq!(ids(&Vec::from_iter(lines)), ["sent", "delivered"]);
    assert!(following.wait().unwrap().success());
}
