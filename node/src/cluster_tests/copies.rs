//! What docs/operating/copies.md says of copies: a cluster that was stopped can be copied as a
//! whole, and the copy started on other hosts.

use std::collections::BTreeSet;
use std::fs;

use super::*;

const VALUES: [&str; 3] = ["first", "second", "third"];

/// As `cp -a` does it.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory").flatten() {
        let to = to.join(entry.file_name());
        match entry.file_type().expect("it is there").is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).expect("it is copied")),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_stopped_cluster_goes_on_elsewhere_with_all_that_was_acknowledged() {
    let (original, elsewhere) = (tempfile::tempdir(), tempfile::tempdir());
    let (original, elsewhere) = (original.expect("a directory"), elsewhere.expect("a directory"));
    let nodes = three(original.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    for value in VALUES {
        append(&nodes, "t", 0, value).await;
    }
    let group: GroupName = "board".parse().expect("a group name");
    commit(&nodes, &group, 2).await;

    for running in nodes {
        running.node.stop().await;
        running.node.close().await;
    }
    copy(original.path(), elsewhere.path());
    // Nothing of it can help the copy.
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
        // Each node registers its address in its own time.
        until("all three new addresses", async || {
            let metadata = node.member().metadata();
            let told = metadata.members().map(|(_, node)| node.address.to_string());
            (told.collect::<BTreeSet<_>>() == addresses.clone().into()).then_some(())
        })
        .await;
    }
    // It goes on from there, and not back.
    commit(&nodes, &group, 3).await;
}
