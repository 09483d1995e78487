//! Retries and dead letters on real nodes: `quipu consume --exec`, and webhooks against a service
//! that fails and hangs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use parking_lot::Mutex;
use quipu_client::{
    Client, ClientConfig, ConsumedRecord, GroupConfig, HandlerConfig, HandlerError,
};
use ring::hmac;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::integrity::until;
use crate::local::{LocalCluster, free_port, words};

const SECRET: &[u8] = b"a secret of twenty-four.";

/// Each letter's key, status, attempts and error.
fn letters(local: &LocalCluster, group: &str) -> Vec<String> {
    let listed = local.run(&["dead-letters", "ls", group, "-o", "json"], "").stdout;
    let brief = |it: Value| {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let [key, status, error] = [&it["record"]["key"], &it["status"], &it["error"]].map(text);
        format!("{key} {status} {} {error}", it["attempts"]).trim().to_owned()
    };
    serde_json::Deserializer::from_slice(&listed)
        .into_iter()
        .map(Result::unwrap)
        .map(brief)
        .collect()
}

#[test]
fn a_command_that_fails_or_hangs_holds_up_only_its_key() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create jobs"), "");
    let jobs = "a:fail\nb:hang\nc:bad\na:1\nb:2\nc:3\n$(false);:4\n";
    local.succeed(&words("append jobs -K :"), jobs);
    let consume = words(
        "consume jobs -g g --idle-exit 4s --attempts 2 --backoff 1ms --exec-timeout 2s --exec",
    );
    let exec = |command| local.succeed(&[&consume[..], &[command]].concat(), "");
    assert!(local.fail(&[&consume[..], &["./missing"]].concat(), "").contains("can't run"));
    assert!(letters(&local, "g").is_empty());

    let handler = "read job; case $job in fail) echo why >&2; exit 1;; hang) sleep 100;; \
                   bad) exit 65;; esac; echo \"$QUIPU_EVENT_KEY $job\"";
    assert_eq!(exec(handler), "$(false); 4\n");
    let failed = [
        "a failed 2 why (exit status: 1)",
        "b failed 2 killed after 2s",
        "c failed 1 exit status: 65",
    ];
    assert_eq!(
        letters(&local, "g"),
        [failed, ["a waiting 0", "b waiting 0", "c waiting 0"]].concat()
    );

    local.succeed(&words("dead-letters retry g --key a"), "");
    local.succeed(&words("dead-letters drop g jobs/0:1"), "");
    local.succeed(&words("dead-letters drop g --key c"), "");
    assert!(local.fail(&words("dead-letters drop g jobs/0:1"), "").contains("no dead letter"));
    assert_eq!(exec(handler), "b 2\n");
    assert_eq!(letters(&local, "g"), ["a failed 4 why (exit status: 1)", "a waiting 0"]);

    // After a seek, a letter is handled again in the turn of its event.
    let seek = words("group seek g --topic jobs --to earliest");
    local.succeed(&seek, "");
    assert_eq!(exec("[ $QUIPU_EVENT_KEY != a ] || exit 65"), "");
    assert_eq!(letters(&local, "g"), ["a failed 5 exit status: 65", "a waiting 0"]);
    local.succeed(&words("partition trim jobs 0 --before 1 --yes"), "");
    local.succeed(&seek, "");
    assert_eq!(exec("[ $QUIPU_EVENT_KEY != a ] || cat"), "fail\n1\n", "its event is trimmed");
    assert!(letters(&local, "g").is_empty());
}

#[test]
fn a_seek_handles_a_letter_whose_event_was_compacted_from_before_the_first_record() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create jobs"), "");
    local.succeed(&words("append jobs -K :"), "a:1\na:2\n");
    let consume = "consume jobs -g g --idle-exit 3s --attempts 1 --exec";
    local.succeed(&words(&format!("{consume} false")), "");
    local.succeed(&words("topic set jobs cleanup.policy=compact max.compaction.lag.ms=1"), "");
    until(|| local.succeed(&words("read jobs -f %o"), "").trim() == "1");
    local.succeed(&words("group seek g --topic jobs --to earliest"), "");
    assert_eq!(local.succeed(&words(&format!("{consume} cat")), ""), "1\n2\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_letter_keeps_its_turn_if_a_member_stops_and_could_not_store_its_mark() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let run = |command: &str| local.succeed(&words(command), "");
    run("topic create jobs");
    local.succeed(&words("append jobs -K :"), "a:1\n");
    run("consume jobs -g g --idle-exit 3s --attempts 1 --exec false");
    local.succeed(&words("append jobs -K :"), "b:2\n");
    run("partition trim jobs 0 --before 1 --yes");
    run("group seek g --topic jobs --to earliest");
    run("topic set g.dead-letters max.message.bytes=1");

    let client = Client::connect(ClientConfig::new([local.address()])).await.unwrap();
    let mut member = client.group_consumer(GroupConfig::new("g", ["jobs"])).unwrap();
    let calls = Semaphore::new(0);
    let handle = |record: ConsumedRecord| {
        calls.add_permits(1);
        ready((record.offset == 1).ok_or(HandlerError::postponed(Duration::from_secs(600))))
    };
    let stop = timeout(Duration::from_secs(60), calls.acquire_many(2)).map(drop);
    member.process_by_key(HandlerConfig::default(), stop, handle).boxed_local().await.unwrap();
    member.leave().await;

    run("topic set g.dead-letters max.message.bytes=1MiB");
    run("consume jobs -g g --idle-exit 3s --exec true");
    assert_eq!(letters(&local, "g"), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_brings_no_letter_back_at_whichever_step_an_erasure_meets_it() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create jobs"), "");
    let jobs = String::from_iter((0..6).map(|key| format!("{key}:street-{key}\n")));
    local.succeed(&words("append jobs -K :"), jobs);
    local.succeed(&words("consume jobs -g g --idle-exit 3s --attempts 1 --exec false"), "");
    let client = Client::connect(ClientConfig::new([local.address()])).await.unwrap();
    let topic = client.dead_letters("g");
    let listed = topic.list().await.unwrap().letters;
    for (steps, letter) in listed[..5].chunks(1).enumerate() {
        let mut retry = topic.retry(letter).boxed().fuse();
        for _ in 0..steps {
            (&mut retry).now_or_never().transpose().unwrap();
            sleep(Duration::from_millis(200)).await;
        }
        local.succeed(&["erase", "jobs", "--key", &steps.to_string(), "--yes"], "");
        if !retry.is_terminated() {
            retry.await.unwrap();
        }
    }
    let stored = local.succeed(&words("read g.dead-letters"), "");
    assert_eq!(Vec::from_iter((0..6).filter(|it| stored.contains(&format!("street-{it}")))), [5]);
    assert_eq!(letters(&local, "g"), ["5 failed 1 exit status: 1"]);
}

#[test]
fn the_offset_of_a_killed_handler_has_not_passed_its_unfinished_event() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create jobs"), "");
    local.succeed(&words("append jobs -K :"), "a:0\nb:1\nc:2\n");
    let retries = words("consume jobs -g g --session 2s --attempts 999 --exec");
    let member = local.background(&[&retries[..], &["grep -qv 1"]].concat(), &[]);
    let offset = || {
        let group = local.run(&words("group describe g -o json"), "").stdout;
        serde_json::from_slice::<Value>(&group).ok()?["offsets"][0]["offset"].as_u64()
    };
    until(|| offset() > Some(0));
    drop(member);
    assert_eq!(offset(), Some(1));
}

#[test]
fn a_handler_outlasts_the_deletion_and_the_replacement_of_its_letters() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create jobs"), "");
    let _member = local.background(&words("consume jobs -g g --attempts 1 --exec false"), &[]);
    let fails = |key: &str| {
        local.succeed(&words("append jobs -K :"), format!("{key}:1\n"));
        until(|| letters(&local, "g") == [format!("{key} failed 1 exit status: 1")]);
    };
    let delete = || local.succeed(&words("topic rm g.dead-letters --yes"), "");
    fails("a");
    delete();
    fails("b");
    delete();
    // Fails if the member was faster.
    local.run(&words("topic create g.dead-letters -p 1"), "");
    // The key would wait behind its letter if the member still knew that.
    fails("b");
}

#[test]
fn a_partition_moves_to_a_new_member_with_its_dead_letters_and_no_key_is_handled_twice_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    local.succeed(&words("topic create jobs -p 2"), "");
    let append = |first: u32| {
        let lines =
            (first..first + 20).flat_map(|job| (0..8).map(move |key| format!("{key}:{job}\n")));
        local.succeed(&words("append jobs -K :"), String::from_iter(lines));
    };
    // The keys below 4 are poisoned. A key's folder exists while one of its jobs is handled.
    let member = |name: &str| {
        let command = format!(
            "cd '{}'; key=$QUIPU_EVENT_KEY; [ $key -ge 4 ] || exit 65; mkdir $key || exit 65; \
             sleep 0.1; cat >> $key.jobs; touch {name}; rmdir $key",
            folder.path().display()
        );
        local.background(&["consume", "jobs", "-g", "g", "-q", "--exec", &command], &[])
    };
    append(0);
    let _first = member("first");
    until(|| folder.path().join("first").exists());
    let _second = member("second");
    append(20);
    let jobs =
        |key| fs::read_to_string(folder.path().join(format!("{key}.jobs"))).unwrap_or_default();
    until(|| (4..8).all(|key| jobs(key).ends_with("39\n")) && letters(&local, "g").len() >= 160);
    assert!(folder.path().join("second").exists());
    let letters = letters(&local, "g");
    assert_eq!(
        (letters.len(), letters.iter().filter(|it| it.contains("failed")).count()),
        (160, 4)
    );
    for key in 4..8 {
        let jobs = Vec::from_iter(jobs(key).lines().map(|job| job.parse::<u32>().unwrap()));
        assert!(jobs[0] == 0 && jobs.is_sorted_by(|one, next| *next <= one + 1), "{jobs:?}");
    }
}

/// A service whose answer is in each event's data, until it is `down` or `mended`.
#[derive(Default)]
struct Service {
    is_down: AtomicBool,
    is_mended: AtomicBool,
    /// Each call's time, `webhook-id` and event.
    calls: Mutex<Vec<(Instant, String, Value)>>,
    accepted: Mutex<Vec<String>>,
}

impl Service {
    /// Returns a service and its port.
    fn start(runtime: &Runtime) -> (Arc<Service>, u16) {
        let (service, port) = (Arc::new(Service::default()), free_port());
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", port))).unwrap();
        let serving = service.clone();
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = serving.clone();
                tokio::spawn(async move { service.answer(stream).await });
            }
        });
        (service, port)
    }

    async fn answer(&self, stream: TcpStream) -> Option<()> {
        let (mut stream, mut headers) = (BufReader::new(stream), BTreeMap::new());
        let mut line = String::new();
        while stream.read_line(&mut line).await.ok()? > 2 {
            let (name, value) = line.split_once(' ')?;
            headers.insert(name.trim_end_matches(':').to_owned(), value.trim().to_owned());
            line.clear();
        }
        let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
        stream.read_exact(&mut body).await.ok()?;
        let id = &headers["webhook-id"];
        let signed = [format!("{id}.{}.", headers["webhook-timestamp"]).as_bytes(), &body].concat();
        let signature = BASE64.decode(headers["webhook-signature"].strip_prefix("v1,")?).ok()?;
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), &signed, &signature).ok()?;

        let event: Value = serde_json::from_slice(&body).ok()?;
        let is_whole = event["partitionkey"].is_string() && event["time"].is_string();
        (is_whole && headers.get("authorization")? == "Bearer t").then_some(())?;
        self.calls.lock().push((Instant::now(), id.clone(), event.clone()));
        let status = match event["data"][0].as_u64() {
            _ if self.is_down.load(Ordering::Relaxed) => 503,
            _ if self.is_mended.load(Ordering::Relaxed) => 200,
            Some(0) => std::future::pending().await,
            status => status?,
        };
        self.accepted.lock().extend((status == 200).then(|| event["data"][1].to_string()));
        let answer =
            format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 2\r\n\r\nno");
        stream.write_all(answer.as_bytes()).await.ok()
    }
}

#[test]
fn a_webhook_is_signed_limited_and_retried_and_an_outage_makes_no_dead_letters() {
    let (folder, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
    let (service, port) = Service::start(&runtime);
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    let rule = format!(
        "name = 'w'\n[rules.call]\nfrom = 'jobs'\nwebhook = 'http://127.0.0.1:{port}/hook'\n\
         secret_env = 'SECRET'\nrate = 20\ntimeout = '2s'\nattempts = 6\nbackoff = '10ms'\n\
         authorization_env = 'TOKEN'"
    );
    fs::write(&file, rule).unwrap();
    local.succeed(&words("topic create jobs"), "");
    let run = ["run", file.to_str().unwrap()];
    assert!(local.fail(&run, "").contains("the environment has no TOKEN"));
    let append = |lines: &str| local.succeed(&words("append jobs -K :"), lines);
    let many = |first: usize| {
        String::from_iter((first..first + 40).map(|it| format!("{it}:[200,{it}]\n")))
    };
    let has_accepted = |count| BTreeSet::from_iter(service.accepted.lock().clone()).len() == count;

    append(&format!("fails:[500,-1]\nhangs:[0,-2]\nrefused:[422,-3]\nfails:[200,-4]\n{}", many(0)));
    let secret = format!("whsec_{}", BASE64.encode(SECRET));
    let _runner = local.background(&run, &[("SECRET", &secret), ("TOKEN", "Bearer t")]);
    until(|| has_accepted(40) && letters(&local, "w.call").len() == 4);
    let expected = [
        "fails failed 6 status 500 Internal Server Error no",
        "hangs failed 6 no answer in time",
        "refused failed 1 status 422 Unprocessable Entity no",
        "fails waiting 0",
    ];
    assert_eq!(letters(&local, "w.call"), expected);
    let calls = std::mem::take(&mut *service.calls.lock());
    assert!(calls[45].0 - calls[0].0 > Duration::from_secs(1), "20 calls a second at most");
    let of_failing = calls.iter().filter(|(.., event)| event["data"][1] == -1);
    assert_eq!(BTreeSet::from_iter(of_failing.map(|(_, id, it)| (id, it["id"].as_str()))).len(), 1);

    service.is_down.store(true, Ordering::Relaxed);
    append(&many(40));
    until(|| service.calls.lock().len() >= 5);
    std::thread::sleep(Duration::from_secs(6));
    let count = service.calls.lock().len();
    assert!(count <= 5 + 16 + 4, "the open circuit has let {count} calls through");
    service.is_down.store(false, Ordering::Relaxed);
    until(|| has_accepted(80));
    assert_eq!(letters(&local, "w.call"), expected);

    service.is_mended.store(true, Ordering::Relaxed);
    local.succeed(&words("dead-letters retry w.call --all"), "");
    until(|| has_accepted(84) && letters(&local, "w.call").is_empty());
    let position = |number: &str| service.accepted.lock().iter().position(|it| it == number);
    assert!(position("-1") < position("-4"));
}

#[test]
fn a_webhook_posts_no_erased_event_and_outlasts_the_topic_of_its_letters() {
    let (folder, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
    let (service, port) = Service::start(&runtime);
    let (local, file) = (LocalCluster::start(folder.path()), folder.path().join("r.toml"));
    let rule = format!(
        "name = 'w'\n[rules.call]\nfrom = 'jobs'\nwebhook = 'http://127.0.0.1:{port}/hook'\n\
         secret_env = 'SECRET'\nauthorization_env = 'TOKEN'"
    );
    fs::write(&file, rule).unwrap();
    local.succeed(&words("topic create jobs"), "");
    let append = |lines: &str| local.succeed(&words("append jobs -K :"), lines);
    let has_tried = |number: u64| service.calls.lock().iter().any(|it| it.2["data"][1] == number);
    let secret = format!("whsec_{}", BASE64.encode(SECRET));
    let variables = [("SECRET", secret.as_str()), ("TOKEN", "Bearer t")];

    service.is_down.store(true, Ordering::Relaxed);
    append("eve:[200,1]\neve:[200,2]\n");
    let _runner = local.background(&["run", file.to_str().unwrap()], &variables);
    until(|| has_tried(1));
    local.succeed(&words("erase jobs --key eve --yes"), "");
    append("eve:[200,3]\n");
    until(|| has_tried(3));
    service.is_down.store(false, Ordering::Relaxed);
    until(|| !service.accepted.lock().is_empty());
    assert!(!has_tried(2) && service.accepted.lock()[0] == "3");

    local.succeed(&words("topic rm w.call.dead-letters --yes"), "");
    append("bob:[422,4]\n");
    until(|| letters(&local, "w.call").len() == 1);

    let noted = local.run(&words("erase w.call.dead-letters --key bob --yes"), "").stderr;
    assert!(String::from_utf8_lossy(&noted).contains("erase the key in jobs"));
    local.succeed(&words("topic rm jobs --yes"), "");
    let erase = words("erase jobs --key bob --yes");
    assert!(local.fail(&erase, "").contains("create the topic again"));
    local.succeed(&words("topic create jobs"), "");
    local.succeed(&erase, "");
    assert!(letters(&local, "w.call").is_empty());
}
