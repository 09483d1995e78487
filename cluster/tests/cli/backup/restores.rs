//! Rehearsals, take-overs, repeated restores, and erasures across them.

use std::fs;
use std::path::Path;

use super::{health, tier, with_store};
use crate::integrity::{search, until};
use crate::local::{LocalCluster, free_port, words};

/// Returns the moment through which the backup has everything.
fn back_up(local: &LocalCluster) -> String {
    local.succeed(&["backup", "now"], "").trim().rsplit(' ').next().unwrap().to_owned()
}

fn restore(local: &LocalCluster, store: &Path, flags: &str) -> String {
    let output = local.run(&words(&format!("restore --from {}{flags}", store.display())), "");
    String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
}

#[test]
fn a_rehearsal_leaves_its_source_alone_and_a_take_over_fences_it() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (old, store) = with_store(folders[0].path(), 1);
    old.succeed(&words("topic create orders --set keys=indexed"), "");
    old.succeed(&words("append orders --key ada"), "MARKED\n");
    tier(&old, "orders");
    old.succeed(&["cluster", "down"], "");
    let objects = search(&store, "");

    let rehearsal = LocalCluster::start(folders[1].path());
    assert!(restore(&rehearsal, &store, " --dry-run").contains("would restore"));
    assert!(restore(&rehearsal, &store, " --rehearse").contains("restored the cluster"));
    assert_eq!(search(&store, ""), objects);
    assert!(!search(folders[1].path(), "MARKED").is_empty());
    old.succeed(&["cluster", "up"], "");
    old.succeed(&words("append orders --key ada --expect-version 1"), "second\n");
    back_up(&old);
    old.succeed(&["cluster", "down"], "");

    let new = LocalCluster::start(folders[2].path());
    assert!(restore(&new, &store, "").contains("takes over"));
    new.succeed(&words("append orders --key ada --expect-version 2"), "third\n");
    old.succeed(&["cluster", "up"], "");
    let append = words("append orders --key ada --expect-version 2");
    assert!(old.fail(&append, "other\n").contains("has taken over"));
    until(|| health(&old).contains("taken_over"));
    assert!(health(&old).starts_with("not healthy"));
    assert!(old.fail(&["backup", "now"], "").contains("has taken over"));
    assert!(old.fail(&["backup", "enable", store.to_str().unwrap()], "").contains("--anew"));
    old.succeed(&["backup", "enable", "--anew"], "");
    old.succeed(&append, "other\n");
}

#[test]
fn a_take_over_from_a_superseded_backup_is_refused_unless_it_names_a_moment() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (first, store) = with_store(folders[0].path(), 1);
    first.succeed(&["topic", "create", "orders"], "");
    let at = back_up(&first);
    let status = first.succeed(&words("backup status -o json"), "");
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let take_over = format!(" --take-over --cluster {}", status["cluster_id"].as_str().unwrap());
    drop(first);
    let second = LocalCluster::start(folders[1].path());
    assert!(restore(&second, &store, &take_over).contains("restored the cluster"));
    second.succeed(&["append", "orders"], "later\n");
    back_up(&second);

    let third = LocalCluster::start(folders[2].path());
    let refusal = restore(&third, &store, &take_over);
    assert!(refusal.contains("take over from it with --cluster"), "{refusal}");
    assert!(!third.succeed(&["topic", "ls"], "").contains("orders"));
    let restored = restore(&third, &store, &format!("{take_over} --at {at}"));
    assert!(restored.contains("is not fenced: stop it"), "{restored}");
    assert!(restored.contains("restored the cluster"), "{restored}");
}

#[test]
fn a_restore_from_a_store_that_refuses_connections_fails_with_that_cause() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&["cluster", "down"], "");
    let closed = format!("http://127.0.0.1:{}", free_port());
    let mut up = local.command(&["cluster", "up"]);
    up.env("AWS_ENDPOINT_URL", closed).env("AWS_ACCESS_KEY_ID", "a");
    assert!(up.env("AWS_SECRET_ACCESS_KEY", "b").status().unwrap().success());
    let error = local.fail(&words("restore --from s3://bucket/quipu"), "");
    assert!(error.contains("can't be read") && error.contains("refused"), "{error}");
}

#[test]
fn a_hand_over_refuses_appends_until_a_new_backup_and_the_successor_has_all_before() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (old, store) = with_store(folders[0].path(), 3);
    old.succeed(&["topic", "create", "orders"], "");
    old.succeed(&["cluster", "kill", "3"], "");
    until(|| health(&old).contains("node_down"));
    assert!(old.fail(&["backup", "hand-over"], "").contains("node 3 is silent"));
    old.succeed(&["cluster", "up"], "");
    until(|| !health(&old).contains("node_down"));
    old.succeed(&["append", "orders"], "last\n");
    assert!(old.succeed(&["backup", "hand-over"], "").contains("quipu restore --from"));
    old.succeed(&["cluster", "down"], "");
    old.succeed(&["cluster", "up"], "");
    let append = words("append orders --delivery-timeout 5s");
    assert!(old.fail(&append, "late\n").contains("is being handed over"));
    until(|| health(&old).contains("is being handed over"));

    let new = LocalCluster::start(folders[1].path());
    assert!(!restore(&new, &store, "").contains("can't be read"));
    assert_eq!(new.succeed(&words(r"read orders -f %s"), ""), "last");
    old.succeed(&words("cluster set backup.interval.ms=1000"), "");
    until(|| old.succeed(&["backup", "status"], "").contains("has taken over"));
    assert!(old.fail(&append, "late\n").contains("has taken over"));
    assert!(old.succeed(&["backup", "enable", "--anew"], "").contains(store.to_str().unwrap()));
    old.succeed(&append, "again\n");
}

#[test]
fn a_cluster_that_was_killed_in_its_second_backup_is_fenced_until_it_disables_that() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (old, store) = with_store(folders[0].path(), 1);
    old.succeed(&["topic", "create", "orders"], "");
    back_up(&old);
    old.succeed(&["backup", "enable", store.to_str().unwrap(), "--anew"], "");
    old.succeed(&["append", "orders"], "a\n");
    back_up(&old);
    let status = old.succeed(&["backup", "status"], "");
    let folder = status.lines().find_map(|line| line.strip_prefix("folder: ")).unwrap();
    let verified = old.succeed(&["backup", "verify", store.to_str().unwrap()], "");
    assert!(verified.contains(&format!(", folder {folder}: whole")), "{verified}");
    old.succeed(&["cluster", "kill", "1"], "");

    let new = LocalCluster::start(folders[1].path());
    assert!(restore(&new, &store.join("mistyped"), "").contains("is missing or empty"));
    assert!(restore(&new, &store, &format!(" --cluster {folder}")).contains("takes over"));
    old.succeed(&["cluster", "up"], "");
    assert!(old.fail(&["append", "orders"], "b\n").contains("has taken over"));
    let disabled = String::from_utf8(old.run(&["backup", "disable"], "").stderr).unwrap();
    assert!(disabled.contains("takes appends again"), "{disabled}");
    old.succeed(&["append", "orders"], "b\n");
}

#[test]
fn a_repeat_changes_nothing_and_the_first_run_names_users_that_come_back() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (old, store) = with_store(folders[0].path(), 1);
    old.succeed(&words("user add intruder --no-password"), "");
    ["orders", "people"].iter().for_each(|it| drop(old.succeed(&["topic", "create", it], "")));
    old.succeed(&["append", "orders"], "a\nb\n");
    old.succeed(&words("consume orders --group billing -n 2"), "");
    let at = format!(" --at {}", back_up(&old));
    old.succeed(&words("user rm intruder"), "");
    back_up(&old);
    drop(old);

    let new = LocalCluster::start(folders[1].path());
    assert!(restore(&new, &store, &at).contains("come back: intruder"));
    new.succeed(&words("group seek billing --topic orders --to 1"), "");
    new.succeed(&words("topic rm people --yes"), "");
    assert!(restore(&new, &store, &at).contains("nothing has changed"));
    assert!(!new.succeed(&["topic", "ls"], "").contains("people"));
    assert_eq!(new.succeed(&words("consume orders --group billing -n 1 -f %s"), ""), "b");
}

#[test]
fn an_erasure_reaches_copies_earlier_topics_and_the_backup_before_a_take_over() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (old, store) = with_store(folders[0].path(), 1);
    old.succeed(&["topic", "create", "people"], "");
    old.succeed(&["append", "people", "-K", ":"], "ada:MARKED\nbob:1\n");
    back_up(&old);
    let first = fs::read_dir(&store).unwrap().map(|it| it.unwrap().file_name());
    let first = first.filter_map(|it| it.into_string().ok()).find(|it| it.len() == 36).unwrap();
    drop(old);

    let new = LocalCluster::start(folders[1].path());
    restore(&new, &store, "");
    let moment = back_up(&new);
    new.succeed(&words("restore --topic people --as copy"), "");
    new.succeed(&words("topic rm people --yes"), "");
    new.succeed(&["topic", "create", "people"], "");
    new.succeed(&words("erase people --key ada --yes --now --within 60"), "");
    new.succeed(&["restore", "--topic", "people", "--as", "earlier", "--at", &moment], "");
    for topic in ["copy", "earlier"] {
        assert_eq!(new.succeed(&["read", topic, "-f", "%s,"], ""), "1,");
    }
    until(|| search(folders[1].path(), "MARKED").is_empty());
    assert!(new.succeed(&["erasures"], "").contains(&format!("earlier backup {first}")));

    let third = LocalCluster::start(folders[2].path());
    restore(&third, &store, &format!(" --rehearse --cluster {first}"));
    assert_eq!(third.succeed(&words("read people -f %s,"), ""), "1,");
}

#[test]
fn a_restore_with_a_lost_object_changes_nothing_and_offers_the_other_topics() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (old, store) = with_store(folders[0].path(), 1);
    ["orders", "scratch"].iter().for_each(|it| drop(old.succeed(&["topic", "create", it], "")));
    old.succeed(&["append", "orders"], "a\n");
    old.succeed(&["append", "scratch"], "MARKED\n");
    tier(&old, "scratch");
    back_up(&old);
    drop(old);
    let is_segment = |path: &std::path::PathBuf| path.iter().any(|part| part == "segments");
    let segment = search(&store, "MARKED").into_iter().find(is_segment).unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    bytes[0] ^= 1;
    fs::write(&segment, bytes).unwrap();

    let new = LocalCluster::start(folders[1].path());
    let refusal = restore(&new, &store, "");
    let name = segment.file_name().unwrap().to_str().unwrap();
    assert!(refusal.contains(name) && refusal.contains("--without scratch"), "{refusal}");
    assert!(new.succeed(&["backup", "status"], "").contains("has no backup"));
    // Without the check, the download meets the damage.
    assert!(restore(&new, &store, " --rehearse --quick").contains("nothing is restored"));
    assert!(restore(&new, &store, " --without scratch").contains("topics: 1"));
}

#[test]
fn a_topic_that_is_restored_before_its_segments_have_their_key_index_is_backed_up() {
    let folder = tempfile::tempdir().unwrap();
    let (local, _) = with_store(folder.path(), 1);
    let settings = "--set remote.storage.enable=true --set checkpoint.ms=1000";
    local.succeed(&words(&format!("topic create people {settings}")), "");
    local.succeed(&["append", "people", "-K", ":"], "ada:MARKED\nbob:1\n");
    // The log keeps the records, so the backup's base has no segments.
    until(|| {
        let status = local.succeed(&["backup", "now", "-o", "json"], "");
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let mut topics = status["topics"].as_array().unwrap().iter();
        topics.any(|topic| topic["topic"] == "people" && topic["remote_bytes"] != 0)
    });
    // The moment comes before the cleaner has added the keys to the remote segment.
    local.succeed(&words("topic set people keys=indexed"), "");
    let moment = back_up(&local);
    // The cleaner reaches about every second copy while it is still hidden, which avoids the case.
    for copy in ["copy-1", "copy-2", "copy-3", "copy-4"] {
        local.succeed(&["restore", "--topic", "people", "--as", copy, "--at", &moment], "");
    }

    back_up(&local);
    local.succeed(&words("erase copy-1 --key ada --yes --now --within 30"), "");
    assert_eq!(local.succeed(&["read", "copy-4", "--key", "bob", "-f", "%s"], ""), "1");
}

#[test]
fn a_topic_that_was_trimmed_inside_a_segment_and_then_compacted_is_restored() {
    let folder = tempfile::tempdir().unwrap();
    let (local, store) = with_store(folder.path(), 1);
    local.succeed(&words("topic create t --set checkpoint.bytes=4096"), "");
    let lines: String = (1000..3000).map(|key| format!("{key}:x\n")).collect();
    local.succeed(&words("append t -K :"), lines);
    // That base has the segment in place of the entries, which the node's log still has.
    until(|| {
        let mut backups = fs::read_dir(&store).into_iter().flatten().flatten();
        backups.any(|backup| backup.path().join("bases/1000").exists())
    });
    back_up(&local);
    local.succeed(&words("partition trim t 0 --before 5 --yes"), "");
    local.succeed(&words("topic set t cleanup.policy=compact"), "");
    until(|| {
        let status = local.succeed(&words("backup now -o json"), "");
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let mut topics = status["topics"].as_array().unwrap().iter();
        topics.any(|topic| topic["topic"] == "t" && topic["remote_bytes"] == 0)
    });

    local.succeed(&words("restore --topic t --as copy"), "");
    let keys = |topic| local.succeed(&["read", topic, "-f", "%o=%k,"], "");
    assert!(keys("copy").starts_with("5=1005,") && keys("copy") == keys("t"));
}
