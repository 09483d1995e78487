//! Who of a group's members is due to be expired, and when somebody looks.

use node_core::groups::sessions::{LOOK_GAP_MAX_MS, Sessions};

use super::desk::{Desk, group, member, profile};
use super::two_members;

#[test]
fn a_silent_member_is_due_after_its_session_and_others_are_not() {
    let desk = two_members();
    let joined = |id| desk.consumer_group().member(&member(id)).unwrap().0;
    let mut sessions = Sessions::default();
    let mut due_at = None;
    for now_ms in (50_000..65_000).step_by(500) {
        sessions.heard(&group(), joined("a"), now_ms);
        let due = sessions.look(&desk.table, now_ms);
        if let Some(members) = due.get(&group()) {
            assert_eq!(members, &[(member("b"), joined("b"))]);
            due_at = due_at.or(Some(now_ms));
        }
    }
    assert_eq!(due_at, Some(60_000), "a full session from the leader's first look");
}

#[test]
fn time_in_which_the_leader_stood_still_is_nobodys_silence() {
    let desk = two_members();
    let mut sessions = Sessions::default();
    assert!(sessions.look(&desk.table, 0).is_empty());
    assert!(sessions.look(&desk.table, 3_600_000).is_empty());
    let mut now_ms = 3_600_000;
    let mut looks = 0;
    while sessions.look(&desk.table, now_ms).is_empty() {
        now_ms += 1_000;
        looks += 1;
    }
    assert_eq!(looks, (10_000 - LOOK_GAP_MAX_MS) / 1_000);
}

#[test]
fn who_does_not_give_up_in_its_time_is_due_though_it_is_heard() {
    let mut desk = Desk::with_topics(&[("orders", 4)]);
    desk.join("a", profile(&["orders"]));
    desk.join("b", profile(&["orders"]));
    let joined = |id| desk.consumer_group().member(&member(id)).unwrap().0;
    let (a, b) = (joined("a"), joined("b"));
    let mut sessions = Sessions::default();
    let mut due_at = None;
    for now_ms in (0..70_000).step_by(1_000) {
        sessions.heard(&group(), a, now_ms);
        sessions.heard(&group(), b, now_ms);
        if !sessions.look(&desk.table, now_ms).is_empty() {
            due_at = due_at.or(Some(now_ms));
        }
    }
    assert_eq!(due_at, Some(60_000));
}

#[test]
fn members_that_stay_are_looked_through_when_a_session_could_end_and_not_with_every_look() {
    let mut desk = two_members();
    let mut sessions = Sessions::default();
    let mut looked_through = 0;
    for now_ms in (0..60_000).step_by(250) {
        if now_ms % 3_000 == 0 {
            for id in ["a", "b"] {
                let joined = desk.consumer_group().member(&member(id)).unwrap().0;
                sessions.heard(&group(), joined, now_ms);
            }
        }
        looked_through += u32::from(sessions.is_due(&desk.table, now_ms));
        assert!(sessions.look(&desk.table, now_ms).is_empty());
    }
    assert_eq!(looked_through, 7, "of 240 looks at sessions of 10 s");
    desk.join("c", profile(&["orders"]));
    assert!(sessions.is_due(&desk.table, 60_000), "its session has to begin");
}
