//! What outlives a topic on real nodes: heads, rules, readers and dead letters after a restore, a
//! recovery and a deletion (docs/adr/0022-identity-of-topics.md).

use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use quipu_client::{AppendRecord, Client, ClientConfig, Header, Moment, Repository, Snapshots};
use serde_json::Value;

use crate::integrity::{LastValue, until};
use crate::local::{LocalCluster, Running, words};

/// `counted` emits a key's count at its third event, which shows whether its state is right.
const RULES: &str = r#"
name = "shop"
[rules.copied]
from = "orders"
to = "copies"
[rules.counted]
from = "orders"
to = "counts"
fold = "count += 1"
when = "state.count == 3"
data = "state.count"
"#;

fn with_backup(folder: &Path) -> LocalCluster {
    let local = LocalCluster::start(folder);
    local.succeed(&["backup", "enable", folder.join("store").to_str().unwrap()], "");
    local
}

/// Returns a moment that the backup has.
fn back_up(local: &LocalCluster) -> String {
    local.succeed(&["backup", "now"], "").trim().rsplit(' ').next().unwrap().to_owned()
}

fn restore(local: &LocalCluster, topic: &str, moment: &str) {
    local.succeed(&["topic", "rm", topic, "--yes"], "");
    local.succeed(&["restore", "--topic", topic, "--at", moment], "");
}

fn append(local: &LocalCluster, topic: &str, lines: &str) {
    local.succeed(&["append", topic, "-K", ":"], lines.replace(' ', "\n"));
}

fn read(local: &LocalCluster, topic: &str, format: &str) -> String {
    local.succeed(&["read", topic, "-f", format], "")
}

fn describe(local: &LocalCluster, topic: &str) -> Value {
    serde_json::from_str(&local.succeed(&["topic", "describe", topic, "-o", "json"], "")).unwrap()
}

fn run_rules(local: &LocalCluster, folder: &Path) -> Running {
    let file = folder.join("rules.toml");
    fs::write(&file, RULES).unwrap();
    local.background(&["run", file.to_str().unwrap(), "--session", "2s"], &[])
}

fn with_rules(folder: &Path) -> (LocalCluster, Running) {
    let local = with_backup(folder);
    for topic in ["orders", "copies", "counts"] {
        local.succeed(&["topic", "create", topic], "");
    }
    let runner = run_rules(&local, folder);
    (local, runner)
}

/// Waits for this many copies, and returns their values and ids.
fn copies(local: &LocalCluster, count: usize) -> (String, Vec<String>) {
    until(|| read(local, "copies", "%s\n").lines().count() >= count);
    let events = local.succeed(&words("read copies -o cloudevents"), "");
    let id = |line| serde_json::from_str::<Value>(line).unwrap()["id"].to_string();
    (read(local, "copies", "%s"), events.lines().map(id).collect())
}

#[test]
fn a_head_extends_over_a_restore_or_the_check_says_why_not() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let local = with_backup(folder.path());
    local.succeed(&words("topic create t --set proofs=on"), "");
    let save = |name: &str, proof: &[u8]| {
        let path = folder.path().join(name);
        fs::write(&path, proof).unwrap();
        path.display().to_string()
    };
    let head = |name| save(name, local.succeed(&words("proof get t"), "").as_bytes());
    append(&local, "t", "a:1 a:2");
    let kept = head("kept");
    append(&local, "t", "a:3");
    let moment = back_up(&local);
    let sealed_later = head("sealed-later");
    append(&local, "t", "a:4 a:5");
    let (lost, old) = (head("lost"), describe(&local, "t"));
    restore(&local, "t", &moment);
    let ancestor = &describe(&local, "t")["ancestors"][0];
    assert_eq!(ancestor["topic_id"], old["topic_id"]);
    assert_eq!(ancestor["end_offsets"][0], 3);

    for new in ["a:6", "a:7 a:8"] {
        append(&local, "t", new);
        let proof = local.succeed(&["proof", "get", "t", "--since", &kept], "");
        let proof = save("proof", proof.as_bytes());
        let checked = local.succeed(&["proof", "check", &proof, "--since", &kept], "");
        assert!(
            checked.contains("of size 2\nbetween the two, the topic was restored"),
            "{checked}"
        );
        let refusal = local.fail(&["proof", "get", "t", "--since", &lost], "");
        assert!(refusal.contains("has lost offsets 3 to 4"), "{refusal}");
        let refusal = local.fail(&["proof", "get", "t", "--since", &sealed_later], "");
        assert!(refusal.contains("new leaves"), "{refusal}");
    }

    back_up(&local);
    let (elsewhere, store) = (LocalCluster::start(other.path()), folder.path().join("store"));
    let from = ["restore", "--from", store.to_str().unwrap()];
    elsewhere.succeed(&[&from[..], &words("--topic t --as copy")].concat(), "");
    let got = elsewhere.run(&["proof", "get", "copy", "--since", &kept], "");
    assert!(String::from_utf8_lossy(&got.stderr).contains("another key has signed it"), "{got:?}");
    let proof: Value = serde_json::from_slice(&got.stdout).unwrap();
    let (key, proof) = (proof["head"]["public_key"].as_str().unwrap(), save("copy", &got.stdout));
    local.succeed(&["proof", "check", &proof, "--since", &kept, "--public-key", key], "");
}

#[test]
fn a_running_rule_and_reader_go_on_at_the_first_offset_that_a_restore_has_lost() {
    let folder = tempfile::tempdir().unwrap();
    let (local, _runner) = with_rules(folder.path());
    let mut reader = local.spawn(&words("read orders --follow -n 6 -f %s"));
    append(&local, "orders", "a:1");
    copies(&local, 1);
    append(&local, "orders", "a:2");
    let moment = back_up(&local);
    append(&local, "orders", "b:3");
    copies(&local, 3);
    reader.stdout.as_mut().unwrap().read_exact(&mut [0; 3]).unwrap();
    restore(&local, "orders", &moment);
    append(&local, "orders", "a:4 c:5 c:6");

    let (values, mut ids) = copies(&local, 6);
    ids.sort();
    ids.dedup();
    assert_eq!((values.as_str(), ids.len()), ("123456", 6));
    until(|| read(&local, "counts", "%k=%s") == "a=3");
    let read = reader.wait_with_output().unwrap();
    assert_eq!(read.stdout, b"456", "{read:?}");

    local.succeed(&words("topic rm orders --yes"), "");
    local.succeed(&words("topic create orders"), "");
    append(&local, "orders", "d:7");
    assert_eq!(copies(&local, 7).0, "1234567");
}

#[test]
fn a_rule_skips_nothing_of_a_new_topic_to_which_its_last_commit_has_come_late() {
    let folder = tempfile::tempdir().unwrap();
    let (local, runner) = with_rules(folder.path());
    append(&local, "orders", "a:1 a:2");
    copies(&local, 2);
    drop(runner);
    local.succeed(&words("topic rm orders --yes"), "");
    local.succeed(&words("topic create orders"), "");
    append(&local, "orders", "a:3 a:4 a:5");
    local.succeed(&words("group seek shop.copied --topic orders --to 2"), "");
    let _runner = run_rules(&local, folder.path());
    until(|| read(&local, "copies", "%s").ends_with('5'));
    assert_eq!(read(&local, "copies", "%s"), "12345");
}

#[test]
fn an_erasure_reaches_the_letters_in_a_topic_that_is_restored_later() {
    let folder = tempfile::tempdir().unwrap();
    let local = with_backup(folder.path());
    local.succeed(&words("topic create orders"), "");
    append(&local, "orders", "ada:street-1 bob:street-2");
    local.succeed(&words("consume orders -g g --idle-exit 3s --attempts 1 --exec false"), "");
    let moment = back_up(&local);
    local.succeed(&words("topic rm g.dead-letters --yes"), "");
    local.succeed(&words("erase orders --key ada --yes"), "");
    local.succeed(&["restore", "--topic", "g.dead-letters", "--at", &moment], "");
    let letters = read(&local, "g.dead-letters", "%s\n");
    assert_eq!(["street-1", "street-2"].map(|it| letters.contains(it)), [false, true]);
}

#[test]
fn an_output_that_a_restore_repeats_has_the_same_id() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (local, runner) = with_rules(folder.path());
    append(&local, "orders", "a:1");
    copies(&local, 1);
    drop(runner);
    append(&local, "orders", "a:2");
    let moment = back_up(&local);
    append(&local, "orders", "a:3");
    let runner = run_rules(&local, folder.path());
    let (_, before) = copies(&local, 3);
    drop((runner, local));

    let (local, store) = (LocalCluster::start(other.path()), folder.path().join("store"));
    local.succeed(&["restore", "--from", store.to_str().unwrap(), "--at", &moment], "");
    append(&local, "orders", "a:4");
    let _runner = run_rules(&local, other.path());
    let (values, after) = copies(&local, 3);
    assert_eq!((values.as_str(), &after[..2]), ("124", &before[..2]));
    assert_ne!(after[2], before[2]);
    until(|| read(&local, "counts", "%k=%s") == "a=3");
}

#[test]
fn a_running_rule_and_a_head_outlive_a_recovery() {
    let folder = tempfile::tempdir().unwrap();
    let (local, _runner) = with_rules(folder.path());
    local.succeed(&words("topic set orders proofs=on"), "");
    append(&local, "orders", "a:1 a:2");
    copies(&local, 2);
    let head = folder.path().join("head");
    fs::write(&head, local.succeed(&words("proof get orders"), "")).unwrap();
    local.succeed(&["cluster", "down"], "");
    let mut recover = Command::new(Path::new(env!("CARGO_BIN_EXE_quipu")).with_file_name("quipud"));
    recover.args(words("--recover --yes --node-id 1 --data-dir"));
    assert!(
        recover.arg(folder.path().join("quipu/node-1/data")).output().unwrap().status.success()
    );
    local.succeed(&["cluster", "up"], "");
    until(|| local.run(&words("topic describe orders"), "").status.success());

    append(&local, "orders", "a:3");
    assert_eq!(copies(&local, 3).0, "123");
    until(|| read(&local, "counts", "%k=%s") == "a=3");
    assert!(local.succeed(&words("topic describe orders"), "").contains("recovered from"));
    local.succeed(&["proof", "get", "orders", "--since", head.to_str().unwrap()], "");
}

#[test]
fn a_dead_letter_holds_for_a_restored_event_and_not_for_a_new_one_at_its_offset() {
    let folder = tempfile::tempdir().unwrap();
    let local = with_backup(folder.path());
    let consume = words("consume t -g g --idle-exit 3s --attempts 1 --quiet --exec");
    let handle = |command| {
        let printed = local.succeed(&[&consume[..], &[command]].concat(), "");
        let mut lines = Vec::from_iter(printed.lines());
        lines.sort_unstable();
        lines.join(" ")
    };
    let (numbers, all) = ("grep '^[0-9]'", "grep .");
    local.succeed(&words("topic create t"), "");
    append(&local, "t", "ada:kept");
    let moment = back_up(&local);
    append(&local, "t", "bob:lost eve:lost");
    assert_eq!(handle(numbers), "");
    restore(&local, "t", &moment);

    append(&local, "t", "bob:1 eve:new ada:2 bob:3");
    assert_eq!(handle(numbers), "1 3");
    let letters = local.succeed(&words("dead-letters ls g"), "");
    let origins = letters.lines().skip(1).map(|line| line.split(' ').next().unwrap());
    let new = format!("t/0:2@{}", describe(&local, "t")["topic_id"].as_str().unwrap());
    assert_eq!(Vec::from_iter(origins), ["t/0:0", "t/0:1", "t/0:2", &new, "t/0:3"]);
    local.succeed(&words("dead-letters drop g t/0:2"), "");
    local.succeed(&words("dead-letters retry g --all"), "");
    assert_eq!(handle(all), "2 kept lost new");
    assert_eq!(local.succeed(&words("dead-letters ls g -o json"), ""), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_an_ancestor_is_used_only_if_its_version_has_the_same_event() {
    let folder = tempfile::tempdir().unwrap();
    let local = with_backup(folder.path());
    for topic in ["orders", "snapshots"] {
        local.succeed(&["topic", "create", topic, "--set", "keys=indexed"], "");
    }
    append(&local, "orders", "b:other a:event");
    let client = Client::connect(ClientConfig::new([local.address()])).await.unwrap();
    let ancestor = client.admin().describe_topic("orders").await.unwrap().topic_id;
    restore(&local, "orders", &back_up(&local));
    let snapshots = Snapshots { topic: "snapshots".into(), name: "last".into(), every: 9 };
    let orders = Repository::new(&client, "orders", LastValue(None)).with_snapshots(snapshots);
    // The second is as if the restore had aborted an event of the key at offset 0.
    for (offset, expected) in [("1", "snapshot"), ("0", "event")] {
        let names = ["topic-id", "partition", "offset", "version", "time-ms"];
        let headers = names.into_iter().zip([&ancestor, "0", offset, "1", "0"]);
        let headers =
            headers.map(|(it, value)| Header::new(format!("snapshot-{it}"), value.to_owned()));
        let (key, headers) = (Some("orders\0last\0a".into()), headers.collect());
        let snapshot = AppendRecord { key, headers, ..AppendRecord::new("snapshot") };
        client.append("snapshots", 0, vec![snapshot], Default::default()).await.unwrap();
        let loaded = orders.load("a", Moment::Now).await.unwrap();
        assert_eq!(loaded.state.0.unwrap(), expected);
    }
}

#[test]
fn a_topic_that_the_backup_lacks_is_refused_with_its_beginning_if_the_moment_is_older() {
    let folder = tempfile::tempdir().unwrap();
    let local = with_backup(folder.path());
    let refusal = |moment: &str| local.fail(&["restore", "--topic", "gone", "--at", moment], "");
    assert!(refusal(&back_up(&local)).contains("no complete backup with a topic gone"));
    assert!(refusal("2020-01-01T00:00:00Z").contains("the backup begins at"));
}
