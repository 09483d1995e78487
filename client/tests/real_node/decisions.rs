//! A decision over several aggregates counts only for states that were all current at once.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use quipu_client::testing::Scenario;
use quipu_client::{
    AppendError, AtomicAppend, Cause, Decision, Moment, NewEvent, NewTopic, ReadKeyOptions,
    Repository, RepositoryError,
};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use crate::course_booking::{self, Course, SchoolError, SchoolEvent};
use crate::start;

#[test]
fn the_last_seat_is_booked_once() {
    let course = Scenario::new(Course::default()).given([SchoolEvent::Opened { seats: 1 }]);
    let booked = || SchoolEvent::Booked { student: "ada".into() };
    course.clone().when(|course| course.book("ada")).then([booked()]);
    let refusal = course.given([booked()]).when(|course| course.book("bob")).then_refused();
    assert_eq!(refusal, SchoolError::Full);
}

#[test]
fn a_course_of_the_first_shape_has_its_seats() {
    let old = NewEvent::new("/school", "course.opened").json(r#"{"capacity":3}"#);
    assert_eq!(Scenario::new(Course::default()).given([old]).state().seats, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_bookings_keep_both_limits() {
    let (_node, school) = start().await;
    course_booking::run(school).await.unwrap();
}

#[tokio::test]
async fn a_change_between_two_loads_repeats_a_command_whatever_it_returns() {
    let (_node, school) = start().await;
    for result in ["appends", "returns", "refuses"] {
        let calls = AtomicUsize::new(0);
        let decided = school.client.decide(async |decision: Decision<_>| {
            let seats = decision.load(&school.courses, result).await?.seats;
            if calls.fetch_add(1, SeqCst) == 0 {
                school.open(result, 7).await?;
            }
            // The second load of a key must not hide that the first is stale.
            decision.load(&school.courses, result).await?;
            match result {
                "appends" => {
                    decision.append(&school.students, "ada", [NewEvent::new("/", "noted")])
                }
                "refuses" if seats == 0 => return Err(RepositoryError::Refused(SchoolError::Full)),
                _ => {}
            }
            Ok(seats)
        });
        assert_eq!((decided.await, calls.load(SeqCst)), (Ok(7), 2), "{result}");
    }
    assert_eq!(school.students.load("ada", Moment::Now).await.unwrap().version, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_runs_again_each_time_that_its_topic_is_created_again() {
    let (_node, school) = start().await;
    let replace_topic = async |seats| {
        let admin = school.client.admin();
        admin.delete_topic("courses").await.unwrap();
        let configs = [("keys".into(), "indexed".into())].into();
        admin.create_topic(NewTopic { configs, ..NewTopic::new("courses", 1) }).await.unwrap();
        school.open("rust", seats).await.unwrap();
    };
    for how in ["execute", "decide"] {
        replace_topic(1).await;
        let seen = Mutex::new(Vec::new());
        let command = |course: &Course| {
            seen.lock().unwrap().push(course.seats);
            if course.seats < 3 {
                block_in_place(|| Handle::current().block_on(replace_topic(course.seats + 1)));
            }
            vec![NewEvent::new("/", "noted")]
        };
        if how == "execute" {
            school.courses.execute("rust", |course| Ok(command(course))).await.unwrap();
        } else {
            let decided = school.client.decide(async |decision: Decision<_>| {
                let course = decision.load(&school.courses, "rust").await?;
                decision.append(&school.courses, "rust", command(&course));
                Ok(())
            });
            decided.await.unwrap();
        }
        assert_eq!(*seen.lock().unwrap(), [1, 2, 3], "{how}");
    }
}

#[tokio::test]
async fn an_atomic_append_conflicts_unless_all_its_tokens_are_current() {
    let (_node, school) = start().await;
    let client = &school.client;
    school.open("rust", 1).await.unwrap();
    let (_, token) = client.load_key("courses", "rust", ReadKeyOptions::default()).await.unwrap();
    let (current, stale) = (token.unwrap().to_string(), "1-1");
    let append = async |tokens: &[&str]| {
        let append = tokens.iter().fold(AtomicAppend::new(), |append, token| {
            append.expect_after_load("courses", "rust", 1, Some(token.to_string().into()))
        });
        client.append_atomic(append).await
    };
    append(&[&current]).await.unwrap();
    for tokens in [&[stale][..], &[&current, stale], &[stale, &current]] {
        assert!(matches!(append(tokens).await, Err(AppendError::VersionConflict { .. })));
    }
    assert!(append(&["x"]).await.unwrap_err().to_string().contains("load_token"));
}

#[tokio::test]
async fn a_command_that_fails_appends_nothing() {
    let (_node, school) = start().await;
    let decided = school.client.decide(async |decision: Decision<_>| {
        decision.append(&school.students, "ada", [NewEvent::new("/", "noted")]);
        decision.load(&school.students, "ada").await.map(drop)
    });
    assert!(decided.await.unwrap_err().to_string().contains("before you append"));
    assert_eq!(school.students.load("ada", Moment::Now).await.unwrap().version, 0);
}

#[tokio::test]
async fn the_events_of_a_command_share_its_cause_or_else_the_id_of_the_first() {
    let (_node, school) = start().await;
    school.open("rust", 9).await.unwrap();
    school.book("rust", "ada").await.unwrap();
    Cause::of_id("request-1").during(school.book("rust", "bob")).await.unwrap();
    let read = async |topic, key| {
        let page = school.client.read_key(topic, key, ReadKeyOptions::default()).await;
        Vec::from_iter(page.unwrap().records.into_iter().map(|it| it.record))
    };
    let (course, ada) = (read("courses", "rust").await, read("students", "ada").await);
    let first = course[1].envelope().id;
    assert_eq!([&course[1], &ada[0]].map(|it| it.envelope().correlation), [first; 2]);
    for event in [&course[2], &read("students", "bob").await[0]] {
        let links = event.envelope();
        assert_eq!([links.cause, links.correlation], [Some(&b"request-1"[..]); 2]);
    }
}

#[tokio::test]
async fn with_unique_ids_only_a_repeat_of_the_whole_command_succeeds() {
    let (_node, school) = start().await;
    let configs = [("keys", "indexed"), ("ids", "unique")].map(|(a, b)| (a.into(), b.into()));
    let topic = NewTopic { configs: configs.into(), ..NewTopic::new("unique", 1) };
    school.client.admin().create_topic(topic).await.unwrap();
    let courses = Repository::new(&school.client, "unique", Course::default());
    for (key, ids, succeeds) in [
        ("a", "12", true),
        ("a", "12", true),
        ("b", "12", false),
        ("a", "33", false),
        ("a", "24", false),
    ] {
        let decided = school.client.decide(async |decision: Decision<SchoolError>| {
            let events = ids.chars().map(|id| NewEvent::new("/", "noted").id(id.to_string()));
            decision.append(&courses, key, events);
            Ok(())
        });
        assert_eq!(decided.await.is_ok(), succeeds, "{key} {ids}");
    }
    assert_eq!(courses.load("a", Moment::Now).await.unwrap().version, 2);
}
