//! Which members are due for expiry, and when the sessions are scanned.

use node_core::groups::sessions::{Sessions, TICK_GAP_MAX_MS};

use super::coordinator::{Coordinator, group, member, profile};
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
fn a_member_that_does_not_release_in_time_expires_despite_heartbeats() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    coordinator.join("a", profile(&["orders"]));
    coordinator.join("b", profile(&["orders"]));
    let joined = |id| coordinator.consumer_group().member(&member(id)).unwrap().0;
    let a = joined("a");
    let b = joined("b");
    let mut sessions = Sessions::default();
    let mut due_at = None;
    for now_ms in (0..70_000).step_by(1_000) {
        sessions.renew(&group(), a, now_ms);
        sessions.renew(&group(), b, now_ms);
        if !sessions.tick(&coordinator.table, now_ms).is_empty() {
            due_at = due_at.or(Some(now_ms));
        }
    }
    assert_eq!(due_at, Some(60_000));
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
