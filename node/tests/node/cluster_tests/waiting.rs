//! Long polls must not wake up while nothing happens, because a node holds thousands of them.

use std::pin::pin;

use super::*;
use node_partition::Isolation;

/// Returns the output of `call` and the number of its wake-ups, including the one that completed
/// it.
async fn count_wakeups<T>(call: impl Future<Output = T>) -> (T, u32) {
    let mut call = pin!(call);
    let mut polls = 0;
    let response = std::future::poll_fn(|context| {
        polls += 1;
        call.as_mut().poll(context)
    });
    let response = response.await;
    (response, polls - 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_long_poll_is_woken_only_to_return() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let partition = wait_for_replica(leader(&nodes, "t", 0).await, "t", 0).await;
    let query = FetchQuery {
        isolation: Isolation::Native,
        offset: 1,
        bytes_max: 1 << 20,
        bytes_min: 1,
        wait_until: deadline_in(5),
        level: Level::Committed,
        deadline: deadline_in(10),
    };
    let group: GroupName = "idle".parse().expect("a group name");
    commit(&nodes, &group, 1).await;
    let (cluster_node, mut changes) = until("the coordinator's leader", async || {
        nodes.iter().find_map(|node| {
            let cluster_node = node.cluster_node();
            let changes = cluster_node.coordinators().group_changes(&group).ok()?;
            Some((cluster_node, changes))
        })
    })
    .await;

    // Use separate tasks, or each future would be polled whenever the other is woken.
    let fetched = tokio::spawn(count_wakeups(async move { partition.fetch(query).await }));
    let changed = tokio::spawn(count_wakeups(async move {
        cluster_node.coordinators().group_changed(&group, &mut changes, deadline_in(5)).await
    }));

    let (fetched, fetch_wakeups) = fetched.await.expect("no panic");
    assert!(fetched.expect("an answer").record_set.is_empty());
    let (changed, heartbeat_wakeups) = changed.await.expect("no panic");
    changed.expect("it leads");
    // Allow one extra wake-up for a Raft membership change.
    assert!(
        fetch_wakeups <= 2 && heartbeat_wakeups <= 2,
        "{fetch_wakeups} and {heartbeat_wakeups} times in 5 s"
    );
}
