//! `quipu backup` and `quipu restore`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use node_backup::{Backup, Moment};
use node_objects::Store;
use quipu_client::Admin;
use quipu_proto::v1::{BackupStatus, RestoreProgress, RestoreRequest};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::{BackupCommand, GlobalArgs, RestoreArgs};
use crate::commands::{cluster_dir, connect, is_json};
use crate::failure::usage;
use crate::output::table::Column::{Number, Text};
use crate::output::table::{bytes, table};
use crate::output::{live, note, print, print_json, print_line};

const POLL: Duration = Duration::from_millis(250);
/// How often a wait says what it waits for, where no progress bar does.
const SILENT: Duration = Duration::from_secs(10);

pub(super) async fn run(global: &GlobalArgs, command: BackupCommand) -> anyhow::Result<()> {
    match command {
        BackupCommand::Enable { store } => enable(global, store).await,
        BackupCommand::Status => {
            show(global, &connect(global).await?.admin().backup_status().await?)
        }
        BackupCommand::Now { within } => {
            let status = catch_up(&connect(global).await?.admin(), within).await?;
            match status.through_ms.filter(|_| !is_json(global)) {
                Some(ms) => {
                    print_line(&format!("the backup has everything through {}", Moment(ms)))
                }
                None => print_json(&status),
            }
        }
        BackupCommand::Verify { store, cluster, quick } => {
            verify(global, store, cluster, quick).await
        }
    }
}

pub(super) async fn restore(global: &GlobalArgs, args: RestoreArgs) -> anyhow::Result<()> {
    let RestoreArgs { from, at, topic, new_name, cluster } = args;
    let [store, topic, new_name, cluster_id] =
        [from, topic, new_name, cluster].map(Option::unwrap_or_default);
    let request = RestoreRequest { store, cluster_id, at_ms: at, topic, new_name };
    let (admin, bar) = (connect(global).await?.admin(), live::progress(None));
    let mut told_at = Instant::now();
    note("restoring; if this is interrupted, the same command goes on");
    let progress = loop {
        let progress = admin.restore(&request).await?;
        if progress.done {
            break progress;
        }
        let RestoreProgress { at_ms, partitions, partitions_serving, .. } = progress;
        let text = match at_ms {
            0 => "reading the backup".to_owned(),
            _ => format!("{partitions_serving} of {partitions} partitions serve"),
        };
        if bar.is_hidden() && told_at.elapsed() > SILENT {
            note(&format!("{text}; `quipu cluster health` says what holds a partition up"));
            told_at = Instant::now();
        }
        bar.set_message(text);
        sleep(POLL).await;
    };
    bar.finish_and_clear();
    if is_json(global) {
        return print_json(&progress);
    }
    progress.notes.iter().for_each(|text| note(text));
    let RestoreProgress { at_ms, topics, partitions, groups, .. } = progress;
    let (what, count) = match &topics[..] {
        [topic] if !request.topic.is_empty() => (format!("topic {topic}"), String::new()),
        topics => ("the cluster".to_owned(), format!("topics: {}, ", topics.len())),
    };
    print_line(&format!(
        "restored {what} as of {}; {count}partitions: {partitions}, groups: {groups}",
        Moment(at_ms)
    ))
}

async fn enable(global: &GlobalArgs, store: Option<String>) -> anyhow::Result<()> {
    let dir = cluster_dir(global);
    let store = match store {
        Some(store) => store,
        None if global.nodes.is_empty() && dir.load()?.is_some() => {
            dir.path().canonicalize()?.join("objects").to_string_lossy().into_owned()
        }
        None => return usage("name the object store, such as s3://BUCKET/FOLDER"),
    };
    let admin = connect(global).await?.admin();
    admin.alter_cluster_settings([("object.store.url".to_owned(), store.clone())]).await?;
    if is_json(global) {
        return print_json(&json!({ "store": store }));
    }
    print_line(&format!("the backup goes to {store}; `quipu backup now` waits for the first one"))
}

/// Returns when the backup has all that is acknowledged now.
async fn catch_up(admin: &Admin, within: Duration) -> anyhow::Result<BackupStatus> {
    let (began, bar) = (Instant::now(), live::progress(None));
    let mut status = admin.back_up().await?;
    let (moment_ms, mut asked_at) = (status.now_ms, began);
    while status.through_ms < Some(moment_ms) || !status.problems.is_empty() {
        let text = format!(
            "the backup is behind: {}",
            Some(status.problems.join("; "))
                .filter(|it| !it.is_empty())
                .unwrap_or("it is uploading".to_owned())
        );
        ensure!(began.elapsed() < within, "{text}");
        sleep(POLL).await;
        if asked_at.elapsed() > SILENT {
            if bar.is_hidden() {
                note(&text);
            }
            // A new leader does not know that somebody waits.
            (status, asked_at) = (admin.back_up().await?, Instant::now());
        } else {
            status = admin.backup_status().await?;
        }
        bar.set_message(text);
    }
    bar.finish_and_clear();
    Ok(status)
}

fn show(global: &GlobalArgs, status: &BackupStatus) -> anyhow::Result<()> {
    if is_json(global) {
        return print_json(status);
    }
    if status.store.is_empty() {
        return print_line("this cluster has no backup; run `quipu backup enable`");
    }
    print_line(&format!("store: {}\ncluster: {}", status.store, status.cluster_id))?;
    print_line(&match status.since_ms.zip(status.through_ms) {
        Some((since, through)) => {
            let age = status.now_ms.saturating_sub(through) / 1_000;
            format!("restorable: from {} through {} ({age} s ago)", Moment(since), Moment(through))
        }
        None => "restorable: nothing yet; the first backup is not complete".to_owned(),
    })?;
    for problem in &status.problems {
        print_line(&format!("behind: {problem}"))?;
    }
    let rows = status.topics.iter().map(|it| {
        let tier = if it.is_tiered { "on" } else { "off" };
        let copying = format!("{tier}; {} partitions are being copied", it.copying_partitions);
        let tier = if it.copying_partitions > 0 { copying } else { tier.to_owned() };
        vec![it.topic.clone(), bytes(it.local_bytes), bytes(it.remote_bytes), tier]
    });
    print(
        table(&[Text("topic"), Number("local"), Number("remote"), Text("tier")], rows).as_bytes(),
    )?;
    status.deleted.iter().try_for_each(|it| {
        print_line(&format!("deleted: {}, restorable through {}", it.topic, Moment(it.through_ms)))
    })
}

async fn verify(
    global: &GlobalArgs,
    url: Option<String>,
    cluster: Option<String>,
    is_quick: bool,
) -> anyhow::Result<()> {
    let (url, cluster) = match url {
        Some(url) => (url, cluster.unwrap_or_default()),
        None => {
            let admin =
                connect(global).await.context("name the store, or a cluster that has one")?.admin();
            let status = admin.backup_status().await?;
            ensure!(!status.store.is_empty(), "this cluster has no backup; name a store");
            (status.store, cluster.unwrap_or(status.cluster_id))
        }
    };
    let backups = Backup::find(&Store::new(node_objects::open(&url)?), &cluster).await?;
    ensure!(!backups.is_empty(), "{url} has no such backup");
    let mut is_whole = true;
    for backup in backups {
        let (id, bar) = (backup.cluster.0.to_string(), live::progress(None));
        let verified = backup.verify(is_quick, |read| bar.set_message(bytes(read))).await;
        bar.finish_and_clear();
        let node_backup::Verified { since_ms, through_ms, topics, bytes: size, faults } = verified
            .unwrap_or_else(|error| node_backup::Verified {
                faults: [error.to_string()].into(),
                ..Default::default()
            });
        is_whole &= faults.is_empty();
        if is_json(global) {
            print_json(&json!({
                "cluster_id": id, "since_ms": since_ms, "through_ms": through_ms,
                "topics": topics, "bytes": size, "faults": faults,
            }))?;
        } else if faults.is_empty() {
            let (since, through, size) = (Moment(since_ms), Moment(through_ms), bytes(size));
            print_line(&format!(
                "cluster {id}: whole from {since} through {through}; topics: {topics}, {size}"
            ))?;
        } else {
            faults.iter().try_for_each(|fault| print_line(&format!("cluster {id}: {fault}")))?;
        }
    }
    ensure!(is_whole, "a backup is damaged or incomplete");
    Ok(())
}
