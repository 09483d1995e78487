//! Tests of the routing cache.

use proptest::prelude::*;

use super::*;

const LATER: Duration = Duration::from_secs(1);

fn routing() -> Routing {
    Routing::new(vec!["a:1".to_owned(), "b:1".to_owned()], 0)
}

fn update(epoch: u64, address: Option<&str>) -> LeaderUpdate {
    LeaderUpdate { partition: 0, epoch, address: address.map(str::to_owned) }
}

fn leads(address: &str) -> Lookup {
    Lookup::Leader(address.to_owned())
}

#[test]
fn an_uncached_topic_is_unknown_and_not_missing() {
    let now = Instant::now();
    let mut routing = routing();
    assert_eq!(routing.leader("t", 0), Lookup::TopicUnknown);
    assert_eq!(routing.partition_count("t"), None);
    routing.learn_topic("t", "id", &[update(1, None)], now);
    assert_eq!(routing.leader("t", 0), Lookup::LeaderUnknown);
    assert_eq!(routing.leader("t", 1), Lookup::NoSuchPartition(1));
    assert_eq!(routing.partition_count("t"), Some(1));
}

#[test]
fn an_update_from_an_older_epoch_is_ignored() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_topic("t", "id", &[update(5, Some("b:1"))], now);
    routing.learn_topic("t", "id", &[update(4, Some("a:1"))], now);
    assert_eq!(routing.leader("t", 0), leads("b:1"));
}

#[test]
fn a_node_that_knows_of_no_leader_does_not_make_us_forget_one() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_topic("t", "id", &[update(5, Some("b:1"))], now);
    routing.learn_topic("t", "id", &[update(5, None)], now);
    assert_eq!(routing.leader("t", 0), leads("b:1"));
    routing.learn_topic("t", "id", &[update(6, None)], now);
    assert_eq!(routing.leader("t", 0), Lookup::LeaderUnknown);
}

#[test]
fn a_topic_created_again_starts_from_nothing() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_topic("t", "old", &[update(9, Some("b:1"))], now);
    routing.learn_topic("t", "new", &[update(1, Some("a:1"))], now);
    assert_eq!(routing.leader("t", 0), leads("a:1"));
}

#[test]
fn a_rejection_overrides_stale_reports_from_other_nodes() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_topic("t", "id", &[update(5, Some("a:1"))], now);
    routing.on_refused(("t", 0), "a:1", None, now);
    assert_eq!(routing.leader("t", 0), Lookup::LeaderUnknown);
    routing.learn_topic("t", "id", &[update(5, Some("a:1"))], now);
    assert_eq!(routing.leader("t", 0), Lookup::LeaderUnknown);
    routing.learn_topic("t", "id", &[update(5, Some("a:1"))], now + LATER);
    assert_eq!(routing.leader("t", 0), leads("a:1"));
}

#[test]
fn a_reelected_node_is_accepted_at_once() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_topic("t", "id", &[update(5, Some("a:1"))], now);
    routing.on_unreachable("a:1", now);
    routing.learn_topic("t", "id", &[update(6, Some("a:1"))], now);
    assert_eq!(routing.leader("t", 0), leads("a:1"));
}

#[test]
fn a_hint_is_followed_but_not_back_to_the_one_who_gives_it() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_topic("t", "id", &[update(5, Some("a:1"))], now);
    routing.on_refused(("t", 0), "a:1", Some("a:1"), now);
    assert_eq!(routing.leader("t", 0), Lookup::LeaderUnknown);
    routing.on_refused(("t", 0), "a:1", Some("b:1"), now);
    assert_eq!(routing.leader("t", 0), leads("b:1"));
}

#[test]
fn an_unreachable_node_leads_nothing_and_is_tried_last() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_topic("t", "id", &[update(5, Some("a:1"))], now);
    routing.set_coordinator("g", Some("a:1"));
    routing.set_metadata_leader(Some("a:1"));
    routing.on_unreachable("a:1", now);
    assert_eq!(routing.leader("t", 0), Lookup::LeaderUnknown);
    assert_eq!(routing.coordinator("g"), None);
    assert_eq!(routing.metadata_leader(), None);
    for _ in 0..4 {
        // One that hangs would cost a timeout while its partitions elect new leaders.
        assert_eq!(routing.nodes_round_robin(now + 3 * LATER), ["b:1", "a:1"]);
    }
    let first: Vec<String> =
        (0..2).map(|_| routing.nodes_round_robin(now + 6 * LATER).swap_remove(0)).collect();
    assert_eq!(first, ["a:1", "b:1"], "after a while it has its turn again");
}

#[test]
fn a_node_that_keeps_failing_is_tried_last_for_longer_until_it_responds() {
    let mut now = Instant::now();
    let mut routing = routing();
    for _ in 0..10 {
        routing.on_unreachable("a:1", now);
        now += LATER * 60;
    }
    routing.on_unreachable("a:1", now);
    let asked_first =
        |routing: &mut Routing, at| (0..2).any(|_| routing.nodes_round_robin(at)[0] == "a:1");
    assert!(asked_first(&mut routing, now + 6 * LATER), "long ago is forgotten");
    for _ in 0..10 {
        routing.on_unreachable("a:1", now);
        now += LATER;
    }
    assert!(!asked_first(&mut routing, now + LATER * 20));
    assert!(asked_first(&mut routing, now + LATER * 40));
    routing.on_reachable("a:1");
    assert!(asked_first(&mut routing, now));
}

/// A node outside any cluster must not be tried as often as nodes that failed only once, or the
/// call runs out of time (simulation seed 9990026).
#[test]
fn of_nodes_that_failed_the_one_that_does_so_again_and_again_is_the_last() {
    let now = Instant::now();
    let mut routing = routing();
    for address in ["b:1", "a:1", "b:1"] {
        routing.on_unreachable(address, now);
    }
    for _ in 0..4 {
        assert_eq!(routing.nodes_round_robin(now), ["a:1", "b:1"]);
    }
}

#[test]
fn discovered_nodes_are_tried_too() {
    let now = Instant::now();
    let mut routing = routing();
    routing.learn_nodes("id", [known(7, "c:1"), known(8, "a:1")]).unwrap();
    assert_eq!(routing.node(7).as_deref(), Some("c:1"));
    assert_eq!(routing.nodes_round_robin(now).len(), 3);
    routing.learn_nodes("", []).unwrap();
    assert_eq!(routing.node(7).as_deref(), Some("c:1"), "a fresh node knows of nobody");
}

fn known(node_id: u64, address: &str) -> KnownNode {
    KnownNode { node_id, address: address.to_owned(), is_silent: false }
}

#[test]
fn the_nodes_of_another_cluster_are_not_taken_for_those_of_this_one() {
    let mut routing = routing();
    routing.learn_nodes("ours", [known(7, "c:1")]).unwrap();
    assert_eq!(routing.learn_nodes("theirs", [known(7, "d:1")]), Err("ours".to_owned()));
    assert_eq!(routing.node(7).as_deref(), Some("c:1"));
}

#[test]
fn where_nodes_were_before_is_remembered_up_to_a_bound() {
    let mut routing = routing();
    for port in 0..2 * FORMER_MAX {
        routing.learn_nodes("id", [known(7, &format!("c:{port}"))]).unwrap();
    }
    let former = routing.former_nodes();
    assert_eq!(former.len(), FORMER_MAX);
    assert_eq!(former[0], format!("c:{}", 2 * FORMER_MAX - 2));
}

#[test]
fn a_node_reported_as_silent_is_tried_after_responsive_ones() {
    let now = Instant::now();
    let mut routing = routing();
    let hangs = KnownNode { is_silent: true, ..known(1, "a:1") };
    routing.learn_nodes("id", [hangs, known(2, "b:1")]).unwrap();
    for _ in 0..4 {
        assert_eq!(routing.nodes_round_robin(now), ["b:1", "a:1"]);
    }
    routing.on_unreachable("b:1", now);
    assert_eq!(routing.nodes_round_robin(now), ["a:1", "b:1"], "what we saw ourselves counts more");
    routing.learn_nodes("id", [known(1, "a:1"), known(2, "b:1")]).unwrap();
    assert_eq!(routing.nodes_round_robin(now), ["a:1", "b:1"]);
}

#[test]
fn the_number_of_remembered_coordinators_is_bounded() {
    let mut routing = routing();
    for group in 0..2 * COORDINATORS_MAX {
        routing.set_coordinator(&group.to_string(), Some("a:1"));
        assert!(routing.coordinators.len() <= COORDINATORS_MAX);
    }
}

#[test]
fn a_bogus_partition_number_allocates_no_memory() {
    let now = Instant::now();
    let mut routing = routing();
    let far = LeaderUpdate { partition: u32::MAX, epoch: 1, address: None };
    routing.learn_topic("t", "id", &[far], now);
    assert_eq!(routing.partition_count("t"), Some(1));
}

proptest! {
    /// For any order of reports: the cached leader was named in the newest epoch and has not just
    /// failed in it, and there is always an address to try.
    #[test]
    fn the_cache_follows_both_routing_rules(
        steps in prop::collection::vec((0_u8..4, 0_u64..4, 0_usize..4, 0_u64..300), 1..100),
    ) {
        let nodes = [None, Some("a:1"), Some("b:1"), Some("c:1")];
        let mut routing = routing();
        let mut now = Instant::now();
        let mut newest = 0;
        let mut named: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        let mut failed: Option<(&str, u64, Instant)> = None;
        for (kind, epoch, node, wait_ms) in steps {
            now += Duration::from_millis(wait_ms);
            let node = nodes[node];
            match (kind, node) {
                (0, Some(address)) => {
                    if routing.leader("t", 0) == leads(address) {
                        failed = Some((address, newest, now + AVOIDED_UNREACHABLE));
                    }
                    routing.on_unreachable(address, now);
                }
                (1, Some(address)) => routing.on_reachable(address),
                _ => {
                    named.entry(epoch).or_default().extend(node);
                    newest = newest.max(epoch);
                    routing.learn_topic("t", "id", &[update(epoch, node)], now);
                }
            }
            if let Lookup::Leader(address) = routing.leader("t", 0) {
                prop_assert!(named[&newest].contains(&address.as_str()), "{address}");
                if let Some((avoided, under, until)) = failed {
                    prop_assert!(avoided != address || under < newest || until <= now);
                }
            }
            prop_assert!(!routing.nodes_round_robin(now).is_empty());
        }
    }
}
