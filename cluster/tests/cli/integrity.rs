//! Erasure, scrubbing and proofs in the files of three real nodes.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use quipu_client::{
    Aggregate, Client, ClientConfig, ConsumedRecord, Moment, Original, Repository, Snapshots,
    TopicPartition,
};

use crate::local::{LocalCluster, words};

/// The files below `folder` that have `text`.
pub(crate) fn search(folder: &Path, text: &str) -> Vec<PathBuf> {
    let found = Command::new("grep").args(["-rlF", text]).arg(folder).output();
    String::from_utf8(found.unwrap().stdout).unwrap().lines().map(PathBuf::from).collect()
}

#[track_caller]
pub(crate) fn until(is_reached: impl Fn() -> bool) {
    let pause = |_: &_| std::thread::sleep(Duration::from_millis(200));
    assert!((0..300).inspect(pause).any(|_| is_reached()), "not reached in a minute");
}

#[test]
fn an_erased_key_and_a_deleted_topic_leave_every_file() {
    let folder = tempfile::tempdir().unwrap();
    let (local, folder) = (LocalCluster::with_nodes(folder.path(), 3), folder.path());
    for (topic, line) in [("people", "lovelace:MARKED"), ("gone", "k:DELETED")] {
        local.succeed(&["topic", "create", topic, "-p", "2"], "");
        // Small entries are also in RocksDB, large ones only in segments.
        for padding in [0, 2_000] {
            let lines = format!("bob:KEPT\n{line}{}\n", ".".repeat(padding));
            local.succeed(&["append", topic, "-K", ":", "--compression", "none"], lines);
        }
    }
    let read = || local.succeed(&["read", "people", "-f", "%k,"], "");
    local.succeed(&["erase", "people", "--key", "lovelace", "--yes"], "");
    assert_eq!(read(), "bob,bob,");
    assert!(local.succeed(&["erasures"], "").contains("node 3 has not rewritten partition"));
    assert!(search(folder, "MARKED").len() >= 3);

    local
        .succeed(&["erase", "people", "--key", "lovelace", "--yes", "--now", "--within", "60"], "");
    let left = [search(folder, "MARKED"), search(folder, "lovelace")].concat();
    assert!(left.is_empty(), "{left:?}");
    assert_eq!(read(), "bob,bob,");

    local.succeed(&["topic", "rm", "gone", "--yes"], "");
    assert!(!search(folder, "DELETED").is_empty());
    local.succeed(&["cluster", "set", "erase.within.ms=4000"], "");
    until(|| search(folder, "DELETED").is_empty());
}

#[test]
fn damage_in_every_hundredth_block_of_a_node_is_repaired_without_a_reader() {
    let folder = tempfile::tempdir().unwrap();
    let (local, folder) = (LocalCluster::with_nodes(folder.path(), 3), folder.path());
    let lines = String::from_iter((0..8_000).map(|number| format!("VALUE{number:1000}\n")));
    for topic in ["log", "blocks"] {
        local.succeed(&["topic", "create", topic], "");
        local.succeed(&["append", topic, "--compression", "none"], &lines);
    }
    // This seals the one topic, and closes the newest segments.
    local.succeed(&["erase", "blocks", "--key", "nobody", "--yes", "--now", "--within", "60"], "");
    let segments = search(folder, "VALUE");
    for path in segments.iter().filter(|path| path.parent() == segments[0].parent()) {
        let file = fs::OpenOptions::new().write(true).open(path).unwrap();
        for position in (100_000..file.metadata().unwrap().len()).step_by(100 * 4_096) {
            file.write_all_at(b"FLIPPED", position).unwrap();
        }
    }
    local.succeed(&["cluster", "set", "scrub.interval.ms=1000"], "");
    until(|| search(folder, "FLIPPED").is_empty());
    let events = || String::from_utf8(local.run(&["read", "_repairs"], "").stdout).unwrap();
    until(|| events().contains("entry") && events().contains("block at offset"));
    assert!(local.succeed(&["cluster", "health"], "").contains("repaired"));
    for topic in ["log", "blocks"] {
        assert_eq!(local.succeed(&["verify", topic], "").matches(" 0  intact").count(), 3);
        assert!(local.succeed(&["read", topic, "-f", "%s\n"], "") == lines);
    }
}

#[test]
fn an_event_that_was_replaced_on_all_disks_fails_against_an_earlier_head() {
    let folder = tempfile::tempdir().unwrap();
    let (local, folder) = (LocalCluster::with_nodes(folder.path(), 3), folder.path());
    let head = folder.join("head.json");
    let copy = |from: &str, to: &str| {
        local.succeed(&["cluster", "down"], "");
        drop(fs::remove_dir_all(folder.join(to)));
        let copied = Command::new("cp").args(["-a", from, to]).current_dir(folder).status();
        assert!(copied.unwrap().success());
        local.succeed(&["cluster", "up"], "");
    };
    local.succeed(&["topic", "create", "t", "--set", "proofs=on"], "");
    local.succeed(&["append", "t"], "ordered\n");
    local.succeed(&["proof", "get", "t"], "");
    let beyond = local.fail(&["proof", "get", "t", "--offset", "999999"], "");
    assert!(beyond.contains("offset 999999 has no event yet"), "{beyond}");
    copy("quipu", "before");
    local.succeed(&["append", "t"], "paid 20\n");
    fs::write(&head, local.succeed(&["proof", "get", "t"], "")).unwrap();
    let check = ["proof", "get", "t", "--since", head.to_str().unwrap()];
    local.succeed(&check, "");

    // The nodes themselves compute the checksums of the false history, and sign it.
    copy("before", "quipu");
    local.succeed(&["append", "t"], "paid 10\nshipped\n");
    local.succeed(&["verify", "t"], "");
    let error = local.fail(&check, "");
    assert!(error.contains("rewritten") && error.contains("size 2"), "{error}");
}

#[test]
fn proofs_say_what_they_do_not_cover() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::with_nodes(folder.path(), 1);
    local.succeed(&["topic", "create", "t", "-p", "3", "--set", "proofs=on"], "");
    let [first, second] = ["first", "second"].map(|name| {
        local.succeed(&["append", "t", "-p", "0"], name);
        let got = local.run(&["proof", "get", "t"], "");
        assert!(String::from_utf8_lossy(&got.stderr).contains("only partition 0 of 3"), "{got:?}");
        let path = folder.path().join(name);
        fs::write(&path, got.stdout).unwrap();
        path.display().to_string()
    });
    let error = local.fail(&["proof", "check", &second, "--since", &first], "");
    assert!(error.contains("can't be compared"), "{error}");
}

#[derive(Clone)]
pub(crate) struct LastValue(pub(crate) Option<Bytes>);

impl Aggregate for LastValue {
    type Error = String;

    fn apply(&mut self, event: &ConsumedRecord) -> Result<(), String> {
        self.0.clone_from(&event.value);
        Ok(())
    }

    fn snapshot(&self) -> Option<Bytes> {
        self.0.clone()
    }

    fn restored(&self, snapshot: &[u8]) -> Option<Self> {
        Some(LastValue(Some(Bytes::copy_from_slice(snapshot))))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_leaves_no_snapshot_at_whichever_step_an_erasure_meets_it() {
    const KEYS: usize = 10;
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    for topic in ["people", "snapshots"] {
        local.succeed(&["topic", "create", topic, "--set", "keys=indexed"], "");
    }
    let people = String::from_iter((0..KEYS).map(|key| format!("{key}:street-{key}\n")));
    local.succeed(&words("append people -K :"), people);
    let client = Client::connect(ClientConfig::new([local.address()])).await.unwrap();
    let snapshots = Snapshots { topic: "snapshots".into(), name: "last".into(), every: 1 };
    let people = Repository::new(&client, "people", LastValue(None)).with_snapshots(snapshots);
    people.load("0", Moment::Now).await.unwrap();
    for steps in 1..KEYS {
        let mut load = people.load(steps.to_string(), Moment::Now).boxed().fuse();
        for _ in 0..steps {
            (&mut load).now_or_never().transpose().unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        local.succeed(&["erase", "people", "--key", &steps.to_string(), "--yes"], "");
        if !load.is_terminated() {
            load.await.unwrap();
        }
    }
    until(|| {
        let stored = local.succeed(&words("read snapshots"), "");
        (0..KEYS).filter(|key| stored.contains(&format!("street-{key}"))).eq([0])
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_copy_is_erased_unless_its_event_has_followed_the_erasure() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create people"), "");
    local.succeed(&words("topic create copies --set copies.of=people"), "");
    local.succeed(&words("append people -K :"), "ada:old\nbob:old\n");
    for key in ["ada", "bob"] {
        local.succeed(&["erase", "people", "--key", key, "--yes"], "");
        let header = format!("quipu-copy-of=people/{key}");
        local.succeed(&["append", "copies", "-H", &header], key);
    }
    local.succeed(&words("append people -K :"), "bob:new\n");
    let client = Client::connect(ClientConfig::new([local.address()])).await.unwrap();
    let events = [("ada", 0), ("bob", 2)].map(|(key, offset)| Original {
        partition: TopicPartition::new("people", 0),
        offset,
        key: key.into(),
    });
    client.erase_late_copies("copies", events.into()).await.unwrap();
    assert_eq!(local.succeed(&words("read copies -f %s"), "").trim(), "bob");
}
