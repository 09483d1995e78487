//! Tests a claim of docs/operating/backup.md: a stopped cluster can be copied as a whole, and the
//! copy started on other hosts.

use std::collections::BTreeSet;
use std::fs;

use super::*;

const VALUES: [&str; 3] = ["first", "second", "third"];

/// Copies a directory recursively, like `cp -a`.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory").flatten() {
        let to = to.join(entry.file_name());
        if entry.file_type().expect("it is there").is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("it is copied");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_stopped_cluster_starts_elsewhere_with_all_acknowledged_records() {
    let original = tempfile::tempdir().expect("a directory");
    let elsewhere = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(original.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    for value in VALUES {
        append(&nodes, "t", 0, value).await;
    }
    let group: GroupName = "board".parse().expect("a group name");
    commit(&nodes, &group, 2).await;

    for node in nodes {
        node.node.stop().await;
        node.node.close().await;
    }
    copy(original.path(), elsewhere.path());
    // Delete the original, so that the copy can't depend on it.
    original.close().expect("it is deleted");

    let ports = [free_port(), free_port(), free_port()];
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let join: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let mut nodes = Vec::new();
    for (label, port) in (1..).zip(ports) {
        let directory = elsewhere.path().join(label.to_string());
        nodes.push(start(label, port, &directory, &join).await);
    }
    assert_eq!(append(&nodes, "t", 0, "after").await, 3);
    for node in &nodes {
        assert_eq!(read_all(node, "t", 0, 0).await, [&VALUES[..], &["after"]].concat());
        // Each node registers its new address asynchronously.
        until("all three new addresses", async || {
            let metadata = node.cluster_node().metadata();
            let registered = metadata.members().map(|(_, node)| node.address.to_string());
            (registered.collect::<BTreeSet<_>>() == addresses.clone().into()).then_some(())
        })
        .await;
    }
    // The consumer group continues from its committed offset.
    commit(&nodes, &group, 3).await;
}
