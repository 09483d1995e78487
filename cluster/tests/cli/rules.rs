//! `quipu run` on real nodes: the flights under kills, deadlines in silence, and changed rules.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::integrity::until;
use crate::local::{LocalCluster, Running, words};

const HOUR_MS: i64 = 3_600_000;

const FLIGHTS: &str = include_str!("flights.toml");

fn start(local: &LocalCluster, file: &Path) -> Running {
    local.background(&["run", file.to_str().unwrap(), "--session", "2s"], &[])
}

/// Starts a runner, and returns once it has logged this text.
fn start_until(local: &LocalCluster, file: &Path, text: &str) -> Running {
    let log = file.with_extension("log");
    let mut command = local.command(&["run", file.to_str().unwrap(), "--session", "2s"]);
    let runner = Running(command.stderr(fs::File::create(&log).unwrap()).spawn().unwrap());
    until(|| fs::read_to_string(&log).unwrap().contains(text));
    runner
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

#[test]
fn a_runner_whose_file_has_other_tasks_waits_until_the_earlier_runner_has_stopped() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    for topic in ["in -p 4", "between -p 1", "out -p 1"] {
        local.succeed(&words(&format!("topic create {topic}")), "");
    }
    let count = |topic| local.succeed(&["read", topic], "").lines().count();
    let append = |range: std::ops::Range<u32>| {
        let lines = String::from_iter(range.map(|number| format!("{number}:1\n")));
        local.succeed(&words("append in -K :"), lines);
    };
    let route = "name = 'r'\n[rules.route]\nfrom = 'in'\nto = 'between'\n";
    fs::write(&file, route).unwrap();
    let earlier = start(&local, &file);
    append(0..20);
    until(|| count("between") >= 20);

    // A rule with a state after it makes the route one task.
    let once = "[rules.once]\nfrom = 'between'\nto = 'out'\nonce_per = '1h'\nlateness = '1h'\n";
    fs::write(&file, format!("{route}{once}")).unwrap();
    let _later = start_until(&local, &file, "; trying again");
    append(20..40);
    until(|| count("between") >= 40);
    let group = &events(&local.succeed(&words("group describe r -o json"), ""))[0];
    assert_eq!(group["members"].as_array().unwrap().len(), 1);
    drop(earlier);
    until(|| count("out") >= 40);
    assert_eq!((count("between"), count("out")), (40, 40));
}

#[test]
fn an_event_from_a_wrong_clock_makes_no_other_late_after_a_lag() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    let rule = "name = 'c'\n[rules.count]\nfrom = 'in'\nto = 'out'\nwindow = '1s'\n\
                lateness = '1s'\nfold = 'n += 1'\ndata = 'state.n'";
    fs::write(&file, rule).unwrap();
    for topic in ["in", "out"] {
        local.succeed(&["topic", "create", topic], "");
    }
    let time = quipu_event::rfc3339(quipu_client::Clock::system().now_ms() + HOUR_MS / 2);
    let ahead = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "t", "time": time});
    for _ in 0..2 {
        local.succeed(&words("append in --key good"), "1");
        local.succeed(&words("append in --cloudevents --key wrong"), ahead.to_string());
    }
    sleep(Duration::from_secs(3));
    let played = local.succeed(&["run", file.to_str().unwrap(), "--dry-run"], "");
    assert!(played.contains(" good ") && !played.contains("late"), "{played}");

    let _runner = start(&local, &file);
    let counts = || events(&local.succeed(&["read", "out", "-f", "%s\n"], ""));
    until(|| counts().iter().filter_map(Value::as_u64).sum::<u64>() == 2);
    assert_eq!(local.succeed(&["read", "c.rejected"], ""), "");
}

#[test]
fn a_state_machine_waits_its_lateness_for_an_earlier_event_of_another_topic() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    let rule = "name = 's'\n[rules.order]\nfrom = ['paid', 'shipped']\nto = 'out'\n\
                lateness = '8s'\nfirst = 'paid'\nstates = { paid = ['shipped'], shipped = [] }";
    fs::write(&file, rule).unwrap();
    for topic in ["paid", "shipped", "out"] {
        local.succeed(&["topic", "create", topic, "-p", "1"], "");
    }
    let _runner = start(&local, &file);
    until(|| local.run(&words("group describe s.order"), "").status.success());
    let now_ms = quipu_client::Clock::system().now_ms();
    let append = |kind, events: &[(&str, i64)]| {
        let line = |(key, time_ms): &(&str, i64)| {
            let time = quipu_event::rfc3339(*time_ms);
            let event =
                json!({"specversion": "1.0", "id": key, "source": "/", "type": kind, "time": time});
            format!("{event}\n")
        };
        let command = format!("append {kind} --cloudevents --key-path .id --atomic");
        local.succeed(&words(&command), String::from_iter(events.iter().map(line)));
    };
    let violations = || local.succeed(&words("read out -f %k,"), "");
    // The first event's lateness is over, so its violation shows that the rule has read the batch.
    append("shipped", &[("early", now_ms - 9_000), ("good", now_ms), ("unpaid", now_ms)]);
    until(|| !violations().is_empty());
    assert_eq!(violations(), "early,");
    append("paid", &[("good", now_ms - 30)]);
    until(|| violations() != "early,");
    assert_eq!(violations(), "early,unpaid,");
}

#[test]
fn an_output_above_a_limit_that_was_just_lowered_is_rejected_and_the_runner_goes_on() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    fs::write(&file, "name = 'l'\n[rules.copy]\nfrom = 'in'\nto = 'out'").unwrap();
    for topic in ["in", "out"] {
        local.succeed(&words(&format!("topic create {topic} -p 1")), "");
    }
    let _runner = start(&local, &file);
    let keys = |topic| local.succeed(&["read", topic, "-f", "%k,"], "");
    local.succeed(&words("append in -K :"), "first:1");
    until(|| keys("out") == "first,");
    local.succeed(&words("topic set out max.batch.bytes=20000"), "");
    local.succeed(&words("append in -K :"), format!("large:{}\nlast:1", "1".repeat(30_000)));
    until(|| keys("out") == "first,last,");
    assert_eq!(keys("l.rejected").matches(',').count(), 1);
}

#[test]
fn a_runner_waits_while_its_nodes_run_on_empty_directories() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    fs::write(&file, "name = 'e'\n[rules.copy]\nfrom = 'in'\nto = 'out'").unwrap();
    for topic in ["in", "out"] {
        local.succeed(&words(&format!("topic create {topic} -p 1")), "");
    }
    let mut earlier = start(&local, &file);
    let values = || local.succeed(&words("read out -f %s,"), "");
    local.succeed(&words("append in"), "before");
    until(|| values() == "before,");

    local.succeed(&words("cluster kill 1"), "");
    let mut empty = Command::new(Path::new(env!("CARGO_BIN_EXE_quipu")).with_file_name("quipud"));
    empty.args(["--node-id", "1", "--listen", &local.address(), "--data-dir"]);
    let mut empty = Running(empty.arg(folder.path().join("empty")).spawn().unwrap());
    let refusal = || String::from_utf8(local.run(&words("topic ls"), "").stderr).unwrap();
    until(|| refusal().contains("NOT_INITIALIZED"));
    let mut later = start_until(&local, &file, "; trying again");
    // The earlier runner's session ends meanwhile.
    sleep(Duration::from_secs(5));
    assert_eq!(empty.0.try_wait().unwrap(), None);
    drop(empty);
    local.succeed(&words("cluster up"), "");
    local.succeed(&words("append in"), "after");
    until(|| values() == "before,after,");
    assert_eq!([&mut earlier, &mut later].map(|it| it.0.try_wait().unwrap()), [None, None]);
}

#[test]
fn an_output_that_its_topic_refuses_goes_to_the_errors_and_the_others_arrive_once() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    fs::write(&file, "name = 'r'\n[rules.copy]\nfrom = 'in'\nto = 'out'").unwrap();
    for topic in ["in", "out"] {
        local.succeed(&words(&format!("topic create {topic} -p 1")), "");
    }
    let keys = |topic| local.succeed(&["read", topic, "-f", "%k,"], "");
    let now = quipu_client::Clock::system().now_ms();
    let lines = [("a", json!(now)), ("old", json!("2013-01-05 10:00:00+00")), ("b", json!(now))];
    let lines = lines.map(|(key, at)| json!({"k": key, "at": at}).to_string()).join("\n");
    let append = |count| {
        local.succeed(&words("append in --key-path .k --time-path .at"), &lines);
        until(|| keys("out").matches("b,").count() == count);
    };
    let earlier = start(&local, &file);
    append(1);
    // The running runner learns of this limit by a refusal, and the next one at its start.
    for topic in ["out", "r.rejected"] {
        local.succeed(&["topic", "set", topic, "message.timestamp.before.max.ms=60000000"], "");
    }
    append(2);
    drop(earlier);
    let _later = start(&local, &file);
    append(3);
    assert_eq!([keys("out"), keys("r.rejected")], ["a,old,b,a,b,a,b,", "old,old,"]);
}

#[test]
fn a_runner_refuses_a_topic_of_the_user_that_is_named_like_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    let rule = "[rules.once]\nfrom = 'in'\nto = 'out'\nonce_per = '1h'\n";
    let alike = "-p 12 --set cleanup.policy=compact --set keys=indexed";
    for topic in ["in", "out", "c.rejected", "d.state -p 6"] {
        local.succeed(&words(&format!("topic create {topic}")), "");
    }
    for topic in ["a.tasks", "b.state", "e.tasks", "e.state"] {
        local.succeed(&words(&format!("topic create {topic} {alike}")), "");
    }
    for topic in ["in", "a.tasks", "b.state"] {
        local.succeed(&["append", topic, "--key", "order-1"], "{}");
    }
    let topics = local.succeed(&words("topic ls"), "").lines().count();
    for topic in ["a.tasks", "b.state", "c.rejected", "d.state"] {
        fs::write(&file, format!("name = '{}'\n{rule}", &topic[..1])).unwrap();
        let error = local.fail(&["run", file.to_str().unwrap()], "");
        assert!(error.contains(&format!("topic {topic}, which is not theirs")), "{error}");
    }
    assert_eq!(local.succeed(&words("topic ls"), "").lines().count(), topics);

    // Those of `e` are empty and fit, and this file names `c.rejected`.
    let own = "late = 'c.rejected'\nerrors = 'c.rejected'";
    for (count, text) in
        [(1, format!("name = 'e'\n{rule}")), (2, format!("name = 'c'\n{rule}{own}"))]
    {
        fs::write(&file, text).unwrap();
        let _runner = start(&local, &file);
        until(|| local.succeed(&words("read out"), "").lines().count() == count);
    }
}

#[test]
fn a_rule_goes_on_when_the_group_of_the_rule_before_it_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    let rules = "name = 'r'\n[rules.route]\nfrom = 'in'\nto = 'between'\n\
                 [rules.once]\nfrom = 'between'\nto = 'out'\nonce_per = '1h'";
    fs::write(&file, rules).unwrap();
    for topic in ["in -p 2", "between -p 1", "out -p 1"] {
        local.succeed(&words(&format!("topic create {topic}")), "");
    }
    let _runner = start(&local, &file);
    for key in ["a", "b", "c"] {
        local.succeed(&["append", "in", "-p", "0", "--key", key], "1");
        until(|| local.succeed(&words("read out -f %k"), "").ends_with(key));
        local.succeed(&words("group rm r.route --yes"), "");
    }
}

#[test]
fn a_runner_names_a_consumer_in_its_group_and_the_events_that_it_skips_for_that() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let file = folder.path().join("r.toml");
    fs::write(&file, "name = 'r'\n[rules.copy]\nfrom = 'in'\nto = 'out'").unwrap();
    for topic in ["in", "out"] {
        local.succeed(&["topic", "create", topic, "-p", "1"], "");
    }
    local.succeed(&["append", "in"], "a\n");
    let runner = start(&local, &file);
    until(|| !local.succeed(&["read", "out"], "").is_empty());
    drop(runner);
    local.succeed(&["append", "in"], "b\n");
    local.succeed(&words("consume in --group r.copy -n 1"), "");
    local.succeed(&["append", "in"], "c\n");
    let _member = local.background(&words("consume out --group r.copy"), &[]);
    until(|| local.succeed(&words("group describe r.copy -o json"), "").contains("\"out\""));

    let log = local.fail(&["run", file.to_str().unwrap()], "");
    assert!(log.contains("it goes on at in/0 offset 2 and not 1"), "{log}");
    assert!(log.contains("a consumer is in one of the runners' groups"), "{log}");
}

#[test]
fn states_are_refused_for_fewer_partitions_and_a_runner_warns_of_more() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let file = folder.path().join("r.toml");
    let rule = "from = 'in'\nto = 'out'\nfold = 'n += 1'\nwhen = 'state.n == 1 || state.n == 3'";
    fs::write(&file, format!("name = 'r'\n[rules.odd]\n{rule}")).unwrap();
    let outputs = || local.succeed(&["read", "out"], "").lines().count();
    local.succeed(&words("topic create in -p 2"), "");
    local.succeed(&words("topic create out -p 1"), "");
    local.succeed(&words("append in --key ada"), "{}\n");
    let runner = start(&local, &file);
    until(|| outputs() == 1);
    drop(runner);

    local.succeed(&words("topic rm in --yes"), "");
    local.succeed(&words("topic create in -p 1"), "");
    let log = local.fail(&["run", file.to_str().unwrap()], "");
    assert!(log.contains("run `quipu topic partitions in 2`"), "{log}");

    local.succeed(&words("topic partitions in 2"), "");
    local.succeed(&words("append in --key ada"), "{}\n{}\n");
    let runner = start(&local, &file);
    until(|| outputs() == 2);
    drop(runner);

    local.succeed(&words("topic partitions in 3"), "");
    start_until(&local, &file, "in has 3 partitions and had 2");
}

#[test]
fn a_runner_takes_back_a_task_whose_state_has_more_partitions_than_it_knew() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let file = folder.path().join("r.toml");
    let rule = "from = 'in'\nto = 'out'\nfold = 'n += 1'\nwhen = 'state.n % 2 == 1'";
    fs::write(&file, format!("name = 'r'\n[rules.count]\n{rule}")).unwrap();
    let append_and_wait = |count| {
        local.succeed(&words("append in --key ada"), "{}\n{}\n");
        until(|| local.succeed(&["read", "out"], "").lines().count() == count);
    };
    local.succeed(&words("topic create in -p 1"), "");
    local.succeed(&words("topic create out -p 1"), "");
    let earlier = start_until(&local, &file, "running 1 of 1 tasks");
    kill_process(Pid::from_child(&earlier.0), Signal::STOP).unwrap();
    local.succeed(&words("topic partitions in 2"), "");
    let later = start(&local, &file);
    append_and_wait(1);
    drop(later);
    kill_process(Pid::from_child(&earlier.0), Signal::CONT).unwrap();
    append_and_wait(2);
}
