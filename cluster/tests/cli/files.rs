//! Tests `quipu append` against a real `quipud`. Each file layout and encoding must give the same
//! records, or an error with line and cause. Open pipes must report errors promptly and end
//! cleanly.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};

use crate::local::{LocalCluster, free_port};

/// Returns the first flight events verbatim.
fn flights() -> Vec<String> {
    let flights = include_bytes!("../../data/flights.ndjson.zst");
    let lines = String::from_utf8(zstd::decode_all(&flights[..]).unwrap()).unwrap();
    lines.lines().take(12).map(str::to_owned).collect()
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn interrupt(child: &Child) {
    kill_process(Pid::from_child(child), Signal::INT).unwrap();
}

/// Waits for a line on stderr that holds `wanted`.
fn wait_for(child: &mut Child, wanted: &str) -> String {
    let mut errors = BufReader::new(child.stderr.as_mut().unwrap());
    let mut line = String::new();
    while !line.contains(wanted) {
        line.clear();
        assert!(errors.read_line(&mut line).unwrap() > 0, "ended without a word of {wanted}");
    }
    line
}

#[test]
fn a_file_gives_the_same_records_in_every_form() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let lines = flights();
    let clean = lines.join("\n") + "\n";
    let pretty: Vec<serde_json::Value> =
        lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    let layouts = [
        ("clean", clean.clone().into_bytes()),
        ("mark", format!("\u{feff}{clean}").into_bytes()),
        ("windows", clean.replace('\n', "\r\n").into_bytes()),
        ("old-mac", clean.replace('\n', "\r").into_bytes()),
        ("blank", format!("\n{}\n \n", clean.replace('\n', "\n\n")).into_bytes()),
        ("utf-16", utf16(&clean)),
        ("array", format!("[{}]", lines.join(",")).into_bytes()),
        ("pretty", serde_json::to_vec_pretty(&pretty).unwrap()),
    ];
    let events = |topic: &str| local.succeed(&["read", topic, "-o", "cloudevents"], "");
    for (name, bytes) in &layouts {
        local.succeed(&["topic", "create", name], "");
        local.succeed(&["append", name, "--cloudevents", "--key-path", ".subject"], bytes);
        assert_eq!(events(name), clean, "{name}");
    }

    // An export that is appended again gives the same records.
    let printed = local.succeed(&["read", "clean", "-o", "json"], "");
    for (name, input) in [("again", printed.clone()), ("windows-2", printed.replace('\n', "\r\n"))]
    {
        local.succeed(&["topic", "create", name], "");
        local.succeed(&["append", name, "-i", "json"], input);
        let again = local.succeed(&["read", name, "-o", "json"], "");
        assert_eq!(again.replace(&format!("\"topic\":\"{name}\""), "\"topic\":\"clean\""), printed);
    }

    let unpacked = local.fail(
        &["append", "again", "--cloudevents"],
        zstd::encode_all(clean.as_bytes(), 1).unwrap(),
    );
    assert!(unpacked.contains("zstd -dc"), "{unpacked}");
    let faulty = clean.replacen("\"id\"", "\"ID\"", 3).replacen("\"ID\"", "\"id\"", 2);
    let refused = local.fail(&["append", "again", "--cloudevents"], faulty);
    assert!(refused.starts_with("error: line 3: "), "{refused}");
    assert!(refused.contains("continue with --skip 2"), "{refused}");
}

#[test]
fn an_export_is_restored_into_the_same_partitions_unless_the_topic_needs_others() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let placements = |topic: &str| {
        let read = local.succeed(&["read", topic, "-f", "%s %p\n"], "");
        let mut lines: Vec<&str> = read.lines().collect();
        lines.sort_unstable();
        lines.join(", ")
    };
    local.succeed(&["topic", "create", "old", "-p", "3"], "");
    local.succeed(&["append", "old", "-p", "1"], "plain\n");
    // The key's hash chooses partition 0.
    local.succeed(&["append", "old", "-p", "2", "--key", "bob"], "keyed\n");
    let export = local.succeed(&["read", "old", "-o", "json"], "");
    let restore = |topic: &str, create: &[&str], flags: &[&str]| {
        local.succeed(&[&["topic", "create", topic], create].concat(), "");
        let ended = local.run(&[&["append", topic, "-i", "json"], flags].concat(), &export);
        assert!(ended.status.success(), "{ended:?}");
        (placements(topic), String::from_utf8(ended.stderr).unwrap().contains("--repartition"))
    };
    let expected = |placements: &str, warns| (placements.to_owned(), warns);

    assert_eq!(restore("same", &["-p", "3"], &[]), expected("keyed 2, plain 1", false));
    assert_eq!(restore("more", &["-p", "6"], &[]), expected("keyed 2, plain 1", true));
    assert_eq!(restore("fewer", &["-p", "1"], &[]), expected("keyed 0, plain 0", true));
    assert_eq!(restore("one", &["-p", "3"], &["-p", "1"]), expected("keyed 1, plain 1", false));
    assert!(restore("by-key", &["-p", "3"], &["--repartition"]).0.starts_with("keyed 0, "));
    let indexed = restore("indexed", &["-p", "3", "--set", "keys=indexed"], &[]);
    assert_eq!(indexed, expected("keyed 0, plain 1", false));
}

#[test]
fn lines_have_keys_headers_times_and_nulls_where_they_are_asked_for() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let append = |arguments: &[&str], input: &[u8]| {
        local.succeed(&[&["append", "t"], arguments].concat(), input)
    };
    local.succeed(&["topic", "create", "t"], "");
    append(&["-K", "\\t", "-Z", "-H", "from=a:b", "-H", "from: c"], b"k1\tv\t1\r\n\r\nk2\t\n");
    append(
        &["--time-path", ".at", "--skip", "1"],
        b"{\"at\":0}\n{\"at\":\"2013-01-05T10:00:00Z\"}\n",
    );
    append(&["-i", "whole"], b"one\r\ntwo\n");
    append(&[], b"a\r\n\nb");
    append(&["-i", "raw"], b"a\r\n");
    let read = local.succeed(&["read", "t", "-f", "%k|%s|%S|%h;"], "");
    let wanted = concat!(
        "k1|v\t1|3|from=a:b,from=c;k2||-1|from=a:b,from=c;",
        "|{\"at\":\"2013-01-05T10:00:00Z\"}|29|;|one\r\ntwo\n|9|;",
        "|a|1|;||0|;|b|1|;|a\r|2|;"
    );
    assert_eq!(read, wanted);
    let time = local.succeed(&["read", "t", "--from", "2", "-n", "1", "-f", "%T"], "");
    assert_eq!(time, "1357380000000");
    let usage = local.run(&["append", "t", "-i", "json", "--key", "k"], "");
    assert_eq!(usage.status.code(), Some(2));
}

#[test]
fn an_open_pipe_reports_rejected_records_and_ends_at_an_interrupt() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&["topic", "create", "t", "--set", "max.batch.bytes=1000"], "");
    let mut append = local.spawn(&["append", "t", "--compression", "none", "-o", "json"]);
    let mut input = append.stdin.take().unwrap();
    input.write_all(format!("{}\n", "x".repeat(2_000)).as_bytes()).unwrap();
    let error = wait_for(&mut append, "error: ");
    assert!(error.starts_with("error: line 1: "), "{error}");
    input.write_all(b"two\n").unwrap();
    let read = local.succeed(&["read", "t", "--follow", "-n", "1", "-f", "%s"], "");
    assert_eq!(read, "two");

    interrupt(&append);
    let ended = append.wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(130));
    let summary: serde_json::Value = serde_json::from_slice(&ended.stdout).unwrap();
    assert_eq!((&summary["records"], &summary["acked"]), (&2.into(), &1.into()));
    drop(input);
}

#[test]
fn a_closed_pipe_ends_the_command_and_commits_nothing_unread() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&["topic", "create", "t"], "");
    // More than a pipe holds, so that the reader certainly has not read all.
    let lines: String = (0..20_000).map(|number| format!("record {number}\n")).collect();
    local.succeed(&["append", "t"], lines);

    let mut follow = local.spawn(&["read", "t", "--follow", "--from", "latest"]);
    drop(follow.stdout.take());
    assert_eq!(follow.wait().unwrap().code(), Some(0));

    let mut consume = local.spawn(&["consume", "t", "--group", "g", "-f", "%s\n"]);
    let mut first = [0; 9];
    consume.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
    assert_eq!(&first, b"record 0\n");
    drop(consume.stdout.take());
    assert_eq!(consume.wait().unwrap().code(), Some(0));
    let next = local.succeed(&["consume", "t", "--group", "g", "-f", "%s", "-n", "1"], "");
    assert_eq!(next, "record 0");
}

#[test]
fn an_append_that_waits_for_a_cluster_says_so_and_ends_at_an_interrupt() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = format!("127.0.0.1:{}", free_port());
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quipu"));
    command.args(["append", "t", "--delivery-timeout", "unlimited", "--nodes", &nodes]);
    command.current_dir(folder.path()).stdin(std::process::Stdio::piped());
    let mut append = command.stderr(std::process::Stdio::piped()).spawn().unwrap();
    wait_for(&mut append, "# waiting for the cluster: ");
    interrupt(&append);
    assert_eq!(append.wait().unwrap().code(), Some(130));
}

#[test]
fn a_key_that_is_not_spelt_as_its_cell_is_noted_once() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&["topic", "create", "t"], "");
    let table = "price;item\n1,5;7\n2;1,10\n3;TRUE\n";
    let appended = local.run(&["append", "t", "-i", "csv", "--key-path", ".item"], table);
    let notes = String::from_utf8(appended.stderr).unwrap();
    assert!(notes.contains("line 3: `1,10` becomes the key `1.10`"), "{notes}");
    assert_eq!(notes.matches("becomes the key").count(), 1, "{notes}");
}
