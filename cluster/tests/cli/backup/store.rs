//! A store that is swapped, emptied or lost, or that loses single objects.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::{health, tier, with_store};
use crate::integrity::{search, until};
use crate::local::{LocalCluster, words};

fn values(local: &LocalCluster, topic: &str) -> String {
    local.succeed(&["read", topic, "-f", "%s,"], "")
}

#[test]
fn nothing_goes_into_the_mount_point_of_a_store_that_is_unmounted() {
    let folder = tempfile::tempdir().unwrap();
    let ((local, store), share) = (with_store(folder.path(), 1), folder.path().join("share"));
    local.succeed(&["topic", "create", "orders"], "");
    local.succeed(&["append", "orders"], "a\n");
    tier(&local, "orders");
    fs::rename(&store, &share).unwrap();
    fs::create_dir(&store).unwrap();
    local.succeed(&["append", "orders"], "MARKED\n");
    until(|| health(&local).contains("backup_failing"));
    assert!(local.succeed(&["backup", "status"], "").contains("restorable: nothing"));
    assert!(local.fail(&words("backup now --within 1s"), "").contains("lacks round"));
    assert_eq!(search(&store, "MARKED").len(), 0);
    fs::remove_dir_all(&store).unwrap();
    fs::rename(&share, &store).unwrap();
    tier(&local, "orders");
    assert_eq!(values(&local, "orders"), "a,MARKED,");
    until(|| !health(&local).contains("_failing"));
}

#[test]
fn a_manifest_that_went_into_the_mount_point_does_not_make_that_the_store() {
    let folder = tempfile::tempdir().unwrap();
    let ((local, store), share) = (with_store(folder.path(), 1), folder.path().join("share"));
    let (data, earlier) = (folder.path().join("quipu/node-1/data"), folder.path().join("earlier"));
    local.succeed(&["backup", "now"], "");
    local.succeed(&["cluster", "down"], "");
    assert!(Command::new("cp").arg("-a").arg(&data).arg(&earlier).status().unwrap().success());
    local.succeed(&["cluster", "up"], "");
    local.succeed(&["backup", "now"], "");
    local.succeed(&["cluster", "down"], "");
    // As if the share was unmounted during the last upload: the node has not recorded that round.
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&earlier, &data).unwrap();
    let is_manifest = |path: &PathBuf| {
        path.parent().unwrap().ends_with("manifests") && !path.to_str().unwrap().contains('#')
    };
    let last = search(&store, "").into_iter().filter(is_manifest).max().unwrap();
    fs::rename(&store, &share).unwrap();
    fs::create_dir_all(last.parent().unwrap()).unwrap();
    fs::copy(share.join(last.strip_prefix(&store).unwrap()), &last).unwrap();

    local.succeed(&["cluster", "up"], "");
    until(|| local.succeed(&["backup", "status"], "").contains("lacks round"));
    assert_eq!(search(&store, ""), [last]);
}

#[test]
fn a_failure_and_the_age_outlast_a_restart_and_a_new_backup_ends_them() {
    let folder = tempfile::tempdir().unwrap();
    let ((local, store), second) = (with_store(folder.path(), 1), folder.path().join("second"));
    local.succeed(&words("topic create orders --set checkpoint.ms=1s"), "");
    local.succeed(&["append", "orders"], "MARKED\n");
    until(|| search(&store, "MARKED").iter().any(|it| it.iter().any(|part| part == "segments")));
    fs::rename(&store, folder.path().join("lost")).unwrap();
    until(|| health(&local).contains("backup_failing"));
    local.succeed(&["cluster", "down"], "");
    local.succeed(&["cluster", "up"], "");
    assert!(health(&local).contains("backup_failing"));
    let second = second.to_str().unwrap();
    assert!(local.fail(&["backup", "enable", second], "").contains("--anew"));
    local.succeed(&["backup", "enable", second, "--anew"], "");
    local.succeed(&["backup", "now"], "");
    local.succeed(&["backup", "verify"], "");
    local.succeed(&words("restore --topic orders --as copy"), "");
    assert_eq!(values(&local, "copy"), "MARKED,");
    assert!(!health(&local).contains("_failing"));
}

#[test]
fn a_scrub_has_lost_objects_uploaded_again_and_names_the_gap() {
    let folder = tempfile::tempdir().unwrap();
    let (local, store) = with_store(folder.path(), 1);
    local.succeed(&words("topic create orders --set checkpoint.ms=1s --set keys=indexed"), "");
    local.succeed(&words("append orders --key ada"), "MARKED\n");
    until(|| search(&store, "MARKED").iter().any(|it| it.iter().any(|part| part == "segments")));
    local.succeed(&["backup", "now"], "");
    search(&store, "MARKED").into_iter().for_each(|object| fs::remove_file(object).unwrap());
    local.succeed(&words("cluster set scrub.interval.ms=1000"), "");
    until(|| local.succeed(&["backup", "status"], "").contains("gap: orders"));
    local.succeed(&["backup", "now"], "");
    local.succeed(&words("restore --topic orders --as copy"), "");
    assert_eq!(local.succeed(&words("read copy --key ada -f %s,"), ""), "MARKED,");
}

#[test]
fn records_leave_the_nodes_only_after_their_segment_was_read_back_whole() {
    let folder = tempfile::tempdir().unwrap();
    let (local, store) = with_store(folder.path(), 1);
    local.succeed(&words("topic create orders --set checkpoint.ms=1s"), "");
    local.succeed(&["append", "orders"], "MARKED\n");
    let is_segment = |path: &PathBuf| path.iter().any(|part| part == "segments");
    until(|| search(&store, "MARKED").iter().any(is_segment));
    local.succeed(&["backup", "now"], "");
    let segment = search(&store, "MARKED").into_iter().find(is_segment).unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    bytes[0] ^= 1;
    fs::write(&segment, bytes).unwrap();
    tier(&local, "orders");
    assert_eq!(values(&local, "orders"), "MARKED,");
}

#[test]
fn the_records_before_a_damaged_block_can_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let (local, store) = with_store(folder.path(), 1);
    local.succeed(&["topic", "create", "orders"], "");
    local.succeed(&["append", "orders"], "first\n");
    // These fill the first block.
    local.succeed(&["append", "orders"], format!("{}\n", "x".repeat(1_000)).repeat(300));
    local.succeed(&["append", "orders"], "MARKED\n");
    tier(&local, "orders");
    local.succeed(&["cluster", "down"], "");
    for object in search(&store, "MARKED") {
        let mut bytes = fs::read(&object).unwrap();
        let at = bytes.windows(6).position(|window| window == b"MARKED").unwrap();
        bytes[at] ^= 1;
        fs::write(&object, bytes).unwrap();
    }
    local.succeed(&["cluster", "up"], "");
    assert_eq!(local.succeed(&words("read orders -n 1 -f %s,"), ""), "first,");
}

#[test]
fn without_the_tier_all_records_come_home_and_the_store_can_go() {
    let folder = tempfile::tempdir().unwrap();
    let (local, store) = with_store(folder.path(), 3);
    local.succeed(&words("topic create people --set keys=indexed"), "");
    local.succeed(&["append", "people", "-K", ":"], "ada:1\nbob:2\n");
    tier(&local, "people");
    local.succeed(&words("restore --topic people --as copy --set remote.storage.enable=false"), "");
    assert!(local.fail(&["backup", "disable"], "").contains("people is tiered"));
    local.succeed(&words("topic set people remote.storage.enable=false"), "");
    until(|| local.run(&["backup", "disable"], "").status.success());
    fs::remove_dir_all(&store).unwrap();
    local.succeed(&["cluster", "down"], "");
    local.succeed(&["cluster", "up"], "");
    local.succeed(&words("erase people --key ada --yes --now --within 60"), "");
    for topic in ["people", "copy"] {
        assert_eq!(local.succeed(&["read", topic, "--key", "bob", "-f", "%s,"], ""), "2,");
        assert_eq!(values(&local, topic), "2,");
    }
    assert!(!store.exists());
}

#[test]
fn status_shows_a_deletion_and_a_change_of_the_tier_before_the_next_round() {
    let folder = tempfile::tempdir().unwrap();
    let (local, store) = with_store(folder.path(), 1);
    ["orders", "scratch"].iter().for_each(|it| drop(local.succeed(&["topic", "create", it], "")));
    local.succeed(&["append", "orders"], "a\n");
    tier(&local, "orders");
    // No round ends from here on.
    fs::rename(&store, folder.path().join("away")).unwrap();
    local.succeed(&words("topic set orders remote.storage.enable=false"), "");
    local.succeed(&words("topic rm scratch --yes"), "");
    let status = local.succeed(&["backup", "status"], "");
    assert!(status.contains("off; partitions with records in the store alone: 1"), "{status}");
    assert!(!status.lines().any(|line| line.starts_with("scratch")), "{status}");
}

#[test]
fn a_node_that_has_missed_a_restore_gets_its_replica_after_the_store_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let ((local, store), second) = (with_store(folder.path(), 3), folder.path().join("second"));
    local.succeed(&["topic", "create", "orders"], "");
    local.succeed(&["append", "orders"], "a\n");
    local.succeed(&["backup", "now"], "");
    local.succeed(&["cluster", "kill", "3"], "");
    local.succeed(&words("restore --topic orders --as copy"), "");
    // Requests to a file fail, as those to a bucket whose server is gone.
    fs::rename(&store, folder.path().join("lost")).unwrap();
    fs::write(&store, "").unwrap();
    local.succeed(&["backup", "enable", second.to_str().unwrap(), "--anew"], "");
    local.succeed(&["cluster", "up"], "");
    until(|| local.run(&words("read copy --node 3 -f %s,"), "").stdout == b"a,");
}

#[test]
fn a_deletion_and_an_erasure_say_that_the_backup_lacks_them() {
    let folder = tempfile::tempdir().unwrap();
    let (local, store) = with_store(folder.path(), 1);
    local.succeed(&["topic", "create", "people"], "");
    local.succeed(&["backup", "now"], "");
    fs::rename(&store, folder.path().join("away")).unwrap();
    let said = |command| String::from_utf8(local.run(&words(command), "").stderr).unwrap();
    assert!(said("erase people --key ada --yes").contains("the backup lacks this erasure"));
    assert!(said("topic rm people --yes").contains("the backup may lack"));
}

#[test]
fn an_erasure_in_an_empty_partition_leaves_no_gap() {
    let folder = tempfile::tempdir().unwrap();
    let ((local, store), away) = (with_store(folder.path(), 1), folder.path().join("away"));
    local.succeed(&["topic", "create", "people"], "");
    local.succeed(&["backup", "now"], "");
    fs::rename(&store, &away).unwrap();
    // A node looks for entries to purge every 5 s.
    let waited = local.fail(&words("erase people --key ada --yes --now --within 8"), "");
    assert!(waited.contains("goes on"), "{waited}");
    fs::rename(&away, &store).unwrap();
    local.succeed(&["backup", "now"], "");
    let status = local.succeed(&["backup", "status"], "");
    assert!(!status.contains("gap:"), "{status}");
}
