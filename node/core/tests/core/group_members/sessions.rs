//! Which members are due for expiry, and when the sessions are scanned.

use node_core::groups::sessions::{Sessions, TICK_GAP_MAX_MS};

use super::coordinator::{Coordinator, group, member, profile, topic};
use super::two_members;

#[test]
fn a_silent_member_is_due_after_its_session_and_others_are_not() {
    let coordinator = two_members();
    let joined = |id| coordinator.consumer_group().member(&member(id)).unwrap().0;
    let mut sessions = Sessions::default();
    let mut due_at = None;
    for now_ms in (50_000..65_000).step_by(500) {
        sessions.renew(&group(), joined("a"), now_ms);
        let due = sessions.tick(&coordinator.table, now_ms);
        if let Some(members) = due.get(&group()) {
            assert_eq!(members, &[(member("b"), joined("b"))]);
            due_at = due_at.or(Some(now_ms));
        }
    }
    assert_eq!(due_at, Some(60_000), "a full session from the leader's first look");
}

#[test]
fn time_in_which_the_leader_stood_still_is_nobodys_silence() {
    let coordinator = two_members();
    let mut sessions = Sessions::default();
    assert!(sessions.tick(&coordinator.table, 0).is_empty());
    assert!(sessions.tick(&coordinator.table, 3_600_000).is_empty());
    let mut now_ms = 3_600_000;
    let mut looks = 0;
    while sessions.tick(&coordinator.table, now_ms).is_empty() {
        now_ms += 1_000;
        looks += 1;
    }
    assert_eq!(looks, (10_000 - TICK_GAP_MAX_MS) / 1_000);
}

#[test]
fn a_member_expires_despite_heartbeats_once_it_has_released_nothing_for_its_rebalance_timeout() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    let (a, _) = coordinator.join("a", profile(&["orders"]));
    let (b, _) = coordinator.join("b", profile(&["orders"]));
    let mut owned = coordinator.consumer_group().giving_up(a);
    assert_eq!(coordinator.consumer_group().waiting_for(b), owned);
    assert!(coordinator.consumer_group().waiting_for(a).is_empty());
    owned.get_mut(&topic("orders")).unwrap().pop_first();
    let (generation, _) = coordinator.response("a");
    let releases_one = coordinator.heartbeat("a", generation, profile(&["orders"]), owned);
    let mut sessions = Sessions::default();
    for now_ms in (0..=90_000).step_by(1_000) {
        if now_ms == 30_000 {
            coordinator.send_heartbeat(&releases_one).unwrap();
        }
        sessions.renew(&group(), a, now_ms);
        sessions.renew(&group(), b, now_ms);
        let due = sessions.tick(&coordinator.table, now_ms).remove(&group());
        assert_eq!(due, (now_ms == 90_000).then(|| vec![(member("a"), a)]), "at {now_ms} ms");
    }
}

#[test]
fn unchanged_members_are_scanned_only_when_a_session_could_end() {
    let mut coordinator = two_members();
    let mut sessions = Sessions::default();
    let mut scanned = 0;
    for now_ms in (0..60_000).step_by(250) {
        if now_ms % 3_000 == 0 {
            for id in ["a", "b"] {
                let joined = coordinator.consumer_group().member(&member(id)).unwrap().0;
                sessions.renew(&group(), joined, now_ms);
            }
        }
        scanned += u32::from(sessions.is_due(&coordinator.table, now_ms));
        assert!(sessions.tick(&coordinator.table, now_ms).is_empty());
    }
    assert_eq!(scanned, 7, "of 240 looks at sessions of 10 s");
    coordinator.join("c", profile(&["orders"]));
    assert!(sessions.is_due(&coordinator.table, 60_000), "its session has to begin");
}
