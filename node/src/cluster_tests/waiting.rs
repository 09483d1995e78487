//! Calls that wait at a node for something to happen: thousands of them must cost next to nothing
//! while nothing does.

use std::pin::pin;

use super::*;

/// What a call answers, and how often it was woken until then. The last time is its answer.
async fn woken<T>(call: impl Future<Output = T>) -> (T, u32) {
    let mut call = pin!(call);
    let mut polls = 0;
    let answer = std::future::poll_fn(|context| {
        polls += 1;
        call.as_mut().poll(context)
    });
    let answer = answer.await;
    (answer, polls - 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waits_for_what_does_not_come_is_woken_for_the_answer_and_not_to_look() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let partition = local_replica(leader(&nodes, "t", 0).await, "t", 0).await;
    let query = FetchQuery {
        offset: 1,
        bytes_max: 1 << 20,
        bytes_min: 1,
        wait_until: soon(5),
        level: Level::Committed,
        deadline: soon(10),
    };
    let group: GroupName = "idle".parse().expect("a group name");
    commit(&nodes, &group, 1).await;
    let (member, mut changes) = until("the coordinator's leader", async || {
        nodes.iter().find_map(|node| {
            let member = node.member();
            let changes = member.group_changes(&group).ok()?;
            Some((member, changes))
        })
    })
    .await;

    // Tasks of their own, or one would be looked at whenever the other is woken.
    let fetched = tokio::spawn(woken(async move { partition.fetch(query).await }));
    let changed =
        tokio::spawn(woken(
            async move { member.group_changed(&group, &mut changes, soon(5)).await },
        ));

    let (fetched, fetch_woken) = fetched.await.expect("no panic");
    assert!(fetched.expect("an answer").record_set.is_empty());
    let (changed, beat_woken) = changed.await.expect("no panic");
    changed.expect("it leads");
    // One more may be for a change of the Raft group's members.
    assert!(fetch_woken <= 2 && beat_woken <= 2, "{fetch_woken} and {beat_woken} times in 5 s");
}
