//! What the cloud stores send, and what they make of the answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::net::TcpListener;

use super::server::{Server, answer, refusal};
use super::{assert_fails_with, put};
use crate::deadline::{self, Deadline};
use crate::settings::open_in;
use crate::{Observed, PutMode, StoreError};

#[tokio::test]
async fn an_upload_to_s3_has_a_checksum_unless_that_is_turned_off() {
    let mut server = Server::start(|_| answer(200, "", "")).await;
    put(&server.open("s3").unwrap(), "x").await.unwrap();
    let header = "x-amz-checksum-sha256: iNQmb9TmM40TuEX88olXnSCciXgjuSF9o+Fhk28DFYk=";
    assert!(server.last_request().contains(header));
    server.set("AWS_CHECKSUM_ALGORITHM", "none");
    put(&server.open("s3").unwrap(), "x").await.unwrap();
    assert!(!server.last_request().contains("x-amz-checksum"));
}

#[tokio::test]
async fn an_error_has_the_reason_but_none_of_the_credentials_that_it_repeats() {
    let server = Server::start(|request| {
        let is_secret = |it: &&str| it.starts_with("authorization") || it.starts_with("x-amz-sec");
        let repeated: Vec<_> = request.lines().filter(is_secret).collect();
        refusal(403, "AccessDenied", &format!("no kms:GenerateDataKey {}", repeated.join(" ")))
    })
    .await;
    for scheme in ["s3", "gs", "az"] {
        let text = put(&server.open(scheme).unwrap(), "x").await.unwrap_err().to_string();
        assert!(text.contains("AccessDenied: no kms:GenerateDataKey"), "{text}");
        let request = server.last_request();
        let signature = request.lines().find(|it| it.starts_with("authorization"));
        let signature = signature.filter(|_| scheme != "gs").map(|it| &it[it.len() - 20..]);
        for secret in signature.into_iter().chain(["dummy-id", "dummy/token"]) {
            assert!(!text.contains(secret), "{text}");
        }
    }
}

#[tokio::test]
async fn only_a_version_of_s3_or_azure_shows_that_deleted_objects_are_kept() {
    let cases = [
        ("s3", "", false),
        ("s3", "x-amz-version-id: null\r\n", false),
        ("s3", "x-amz-version-id: 3HL4\r\n", true),
        ("az", "", false),
        ("az", "x-ms-version-id: 2021-01-01T00:00:00Z\r\n", true),
        ("gs", "x-goog-generation: 1\r\n", false),
    ];
    for (scheme, header, is_kept) in cases {
        let store = Server::start(move |_| answer(200, header, "")).await.open(scheme).unwrap();
        assert!(!store.keeps_deleted());
        put(&store, "x").await.unwrap();
        assert_eq!(store.keeps_deleted(), is_kept, "{scheme} {header}");
    }
}

#[tokio::test]
async fn an_object_that_ends_before_the_range_is_no_outage() {
    let answers = [
        answer(206, "content-range: bytes 4-5/6\r\n", "ef"),
        answer(206, "content-range: bytes 4-1/2\r\n", ""),
        refusal(416, "InvalidRange", "not satisfiable"),
        answer(200, "", ""),
    ];
    for answer in answers {
        let server = Server::start(move |_| answer.clone()).await;
        for scheme in ["s3", "gs", "az"] {
            let store = server.open(scheme).unwrap();
            let store = store.observed(|it| assert!(matches!(it, Observed::Done { .. }), "{it:?}"));
            assert_eq!(store.get_range("x", 4..8).await, Err(StoreError::CutShort("x".into())));
        }
    }
    let server = Server::start(|_| answer(200, "", "ignores ranges")).await;
    assert_fails_with(server.open("s3").unwrap().get_range("x", 4..8).await, "non-partial");
}

#[tokio::test]
async fn a_missing_bucket_is_no_missing_object() {
    for (scheme, code) in
        [("s3", "NoSuchBucket"), ("gs", "NoSuchBucket"), ("az", "ContainerNotFound")]
    {
        let store = Server::start(move |_| refusal(404, code, "")).await.open(scheme).unwrap();
        assert_fails_with(store.get("x").await, code);
        assert_fails_with(put(&store, "x").await, code);
        assert_fails_with(store.delete(&["x".into()]).await, code);
    }
    let store = Server::start(|_| refusal(404, "NoSuchKey", "")).await.open("s3").unwrap();
    assert_eq!(store.get("x").await, Err(StoreError::NotFound("x".into())));
    assert_fails_with(store.delete(&["x".into()]).await, "cannot delete x");
}

#[tokio::test]
async fn a_deletion_tries_all_names_and_names_the_first_that_fails() {
    let mut server = Server::start(|request| {
        let locked = "<DeleteResult><Error><Key>folder/7#1</Key><Code>AccessDenied</Code>\
                      <Message>locked</Message></Error></DeleteResult>";
        match request.contains("<Key>folder/7#1<") {
            true => answer(200, "", locked),
            false => refusal(403, "AccessDenied", "no right"),
        }
    })
    .await;
    let names: Vec<_> = (0..2_001).map(|number| format!("{number}#1")).collect();
    let store = server.open("s3").unwrap();
    let text = store.delete(&names).await.unwrap_err().to_string();
    assert!(text.contains("cannot delete 7#1") && text.contains("locked"), "{text}");
    assert!(server.last_request().contains("<Key>folder/2000#1<"));
    assert_fails_with(store.delete(&names[1_000..]).await, "AccessDenied: no right");

    server.requests.lock().clear();
    server.set("AWS_DISABLE_BULK_DELETE", "true");
    assert_fails_with(server.open("s3").unwrap().delete(&names[..50]).await, "cannot delete 0#1");
    assert_eq!(server.requests.lock().len(), 50);
}

#[tokio::test]
async fn a_conditional_upload_is_repeated_after_a_closed_connection() {
    let was_closed = Arc::new(AtomicBool::new(false));
    let server = Server::start(move |_| match was_closed.swap(true, Ordering::Relaxed) {
        false => String::new(),
        true => refusal(412, "PreconditionFailed", ""),
    })
    .await;
    let created = server.open("s3").unwrap().put("x", vec!["a".into()], PutMode::Create).await;
    assert_eq!(created, Err(StoreError::Exists("x".into())));
}

#[tokio::test]
async fn the_bytes_that_move_in_each_direction_extend_the_deadline() {
    let object = "0123456789".repeat(100_000);
    let whole = answer(200, "", &object);
    let server = Server::start(move |_| whole.clone()).await;
    let objects = open_in("s3://bucket", &server.environment).unwrap();
    let transfers = async {
        let (deadline, start) = (Deadline::current(), Deadline::current().at());
        assert_eq!(objects.get("x", None).await.unwrap(), object);
        assert!(deadline.at() > start);
        objects.put("x", vec![object.clone().into()], PutMode::Create).await.unwrap();
        assert!(deadline.at() > start + Duration::from_secs(120));
    };
    deadline::watch(transfers).await.unwrap();
    assert!(server.last_request().ends_with(&object));
}

#[tokio::test]
async fn a_server_that_hangs_fails_a_small_request_after_a_minute() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut server = Server::start(|_| String::new()).await;
    server.set("AWS_ENDPOINT_URL", format!("http://{}", listener.local_addr().unwrap()));
    let store = server.open("s3").unwrap();
    let hangs = async {
        let mut socket = listener.accept().await.unwrap().0;
        tokio::io::AsyncReadExt::read_u8(&mut socket).await.unwrap();
        tokio::time::pause();
        socket
    };
    let (result, _socket) = tokio::join!(put(&store, "x"), hangs);
    assert_fails_with(result, "no answer within 60s for x");
}
