//! `quipu backup`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use node_backup::{Backup, Moment, Verified};
use node_core::ids::ClusterId;
use node_core::metadata::BackupRecord;
use node_objects::Store;
use quipu_client::Admin;
use quipu_command::args::GlobalArgs;
use quipu_command::failure::usage;
use quipu_command::output::table::Column::{Number, Text};
use quipu_command::output::table::{bytes, table};
use quipu_command::output::{live, note, print, print_json, print_line};
use quipu_proto::v1::{BackupGap, BackupStatus};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::args::BackupCommand;
use crate::commands::{cluster_dir, connect, is_json, switch};

const STORE: &str = "object.store.url";
const POLL: Duration = Duration::from_millis(250);
/// How often a wait says what it waits for, where no progress bar does.
const SILENT: Duration = Duration::from_secs(10);

/// Whose backup was verified. A cluster has a folder for each backup that it has begun.
#[derive(Clone, Copy)]
struct Origin {
    cluster: ClusterId,
    folder: ClusterId,
}

pub(super) async fn run(global: &GlobalArgs, command: BackupCommand) -> anyhow::Result<()> {
    match command {
        BackupCommand::Enable { store, anew } => enable(global, store, anew).await,
        BackupCommand::Disable => disable(global).await,
        BackupCommand::Status => {
            show(global, &connect(global).await?.admin().backup_status().await?)
        }
        BackupCommand::Now { within } => {
            let status = catch_up(&connect(global).await?.admin(), within).await?;
            match status.through_ms.filter(|_| !is_json(global)) {
                Some(ms) => {
                    status.warnings.iter().for_each(|warning| note(warning));
                    print_line(&format!("the backup has everything through {}", Moment(ms)))
                }
                None => print_json(&status),
            }
        }
        BackupCommand::HandOver { within, yes } => switch::hand_over(global, within, yes).await,
        BackupCommand::Lost { successor, look_back } => {
            Box::pin(switch::print_lost(global, successor, look_back)).await
        }
        BackupCommand::Verify { store, cluster, quick } => {
            verify(global, store, cluster, quick).await
        }
    }
}

/// Says after a removal that a restore would undo it, if the backup is behind. A user who may not
/// describe the cluster is told nothing.
pub(super) async fn note_if_behind(global: &GlobalArgs) {
    let status = async { anyhow::Ok(connect(global).await?.admin().backup_status().await?) };
    let status = timeout(POLL * 4, status).await.ok().and_then(Result::ok).unwrap_or_default();
    if let Some(problem) = status.problems.first() {
        note(&format!("the backup may lack this change, so a restore would undo it: {problem}"));
    }
}

async fn disable(global: &GlobalArgs) -> anyhow::Result<()> {
    let admin = connect(global).await?.admin();
    let status = admin.backup_status().await?;
    admin.alter_cluster_settings([(STORE.to_owned(), String::new())]).await?;
    if let Some(fence) = describe_fence(&status) {
        note(&format!(
            "this cluster takes appends again, although {fence}; the other cluster may still need \
             the folder"
        ));
    }
    match status.store.as_str() {
        _ if is_json(global) => print_json(&json!({ "store": "" })),
        "" => print_line("this cluster has no backup"),
        store => print_line(&format!(
            "the backup has ended; later erasures don't reach {store}/{}, so delete it once you \
             need none of its moments",
            status.folder
        )),
    }
}

async fn enable(global: &GlobalArgs, store: Option<String>, anew: bool) -> anyhow::Result<()> {
    let dir = cluster_dir(global);
    let admin = connect(global).await?.admin();
    let store = match store {
        None => Some(admin.backup_status().await?.store).filter(|own| !own.is_empty()),
        named => named,
    };
    let store = match store {
        Some(store) => store,
        None if global.nodes.is_empty() && dir.load()?.is_some() => {
            dir.path().canonicalize()?.join("objects").to_string_lossy().into_owned()
        }
        None => return usage("name the object store, such as s3://BUCKET/FOLDER"),
    };
    if anew {
        let old = admin.backup_status().await?;
        admin.begin_backup(&store).await?;
        if !old.store.is_empty() {
            note(&format!("the backup in {}/{} has ended", old.store, old.folder));
        }
    } else {
        admin.alter_cluster_settings([(STORE.to_owned(), store.clone())]).await?;
        if let Some(fence) = describe_fence(&admin.backup_status().await.unwrap_or_default()) {
            bail!("{fence}; --anew ends that");
        }
    }
    if is_json(global) {
        return print_json(&json!({ "store": store }));
    }
    print_line(&format!("the backup goes to {store}; `quipu backup now` waits for the first one"))
}

/// Returns when the backup has all that is acknowledged now.
pub(super) async fn catch_up(admin: &Admin, within: Duration) -> anyhow::Result<BackupStatus> {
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
    if ![&status.cluster_id, ""].contains(&status.folder.as_str()) {
        print_line(&format!("folder: {}", status.folder))?;
    }
    print_line(&match status.since_ms.zip(status.through_ms) {
        Some((since, through)) => {
            let age = status.now_ms.saturating_sub(through) / 1_000;
            format!("restorable: from {} through {} ({age} s ago)", Moment(since), Moment(through))
        }
        None if status.problems.is_empty() => {
            "restorable: nothing yet; the first backup is not complete".to_owned()
        }
        None => "restorable: nothing".to_owned(),
    })?;
    let mut lines = describe_gaps(&status.gaps);
    lines.extend(status.problems.iter().map(|problem| format!("behind: {problem}")));
    let newer =
        status.topics.iter().filter(|it| status.through_ms.is_some_and(|ms| ms < it.through_ms));
    lines.extend(newer.map(|it| describe_newer(&it.topic, it.through_ms)));
    let failures =
        status.failures.iter().filter(|it| it.job != "round" || status.problems.is_empty());
    lines.extend(failures.map(|it| format!("failing: the {}: {}", it.job, it.error)));
    lines.extend(status.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.extend(describe_fence(status).map(|fence| format!("fenced: {fence}")));
    lines.extend(status.restoring.iter().map(|topic| format!("restoring: {topic}")));
    lines.iter().try_for_each(|line| print_line(line))?;
    let rows = status.topics.iter().map(|it| {
        let tier = if it.is_tiered { "on" } else { "off" };
        let tier = match (it.recalling_partitions, it.copying_partitions) {
            (0, 0) => tier.to_owned(),
            (0, count) => format!("{tier}; partitions being copied: {count}"),
            (count, _) => format!("{tier}; partitions with records in the store alone: {count}"),
        };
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
    let store = Store::new(node_objects::open(&url)?);
    let backups = Backup::find(&store, &cluster).await?;
    if backups.is_empty() {
        bail!(Backup::why_none(&store, &url).await?.unwrap_or(format!("{url} has no such backup")));
    }
    let mut is_whole = true;
    for mut backup in backups {
        let (bar, folder) = (live::progress(None), backup.folder);
        let latest = backup.latest().await.ok().flatten().unwrap_or_default();
        let cluster = node_backup::cluster_of(&latest, folder);
        for (folder, url) in node_backup::sources_of(&latest) {
            backup.others.extend(node_objects::open(url).map(|it| (folder, Store::new(it))));
        }
        let verified = backup.verify(is_quick, |read| bar.set_message(bytes(read))).await;
        bar.finish_and_clear();
        let verified = verified.unwrap_or_else(|error| Verified::failed(&error));
        is_whole &= verified.faults.is_empty();
        show_verified(global, Origin { cluster, folder }, &verified)?;
    }
    ensure!(is_whole, "a backup is damaged or incomplete");
    Ok(())
}

fn show_verified(global: &GlobalArgs, origin: Origin, verified: &Verified) -> anyhow::Result<()> {
    let (cluster, folder) = (origin.cluster.to_string(), origin.folder.to_string());
    let Verified { since_ms, through_ms, topics, bytes: size, faults, gaps, newer, .. } = verified;
    if is_json(global) {
        return print_json(&json!({
            "cluster_id": cluster, "folder": folder, "since_ms": since_ms, "through_ms": through_ms,
            "topics": topics, "bytes": size, "faults": faults, "gaps": gaps, "newer": newer,
        }));
    }
    let (since, through, size) = (Moment(*since_ms), Moment(*through_ms), bytes(*size));
    let state = if faults.is_empty() { "whole" } else { "damaged; restorable outside its gaps" };
    let mut lines = Vec::from_iter(faults.iter().cloned());
    lines.extend(
        (*since_ms > 0)
            .then(|| format!("{state} from {since} through {through}; topics: {topics}, {size}")),
    );
    let name = if cluster == folder { cluster } else { format!("{cluster}, folder {folder}") };
    lines.iter().try_for_each(|line| print_line(&format!("cluster {name}: {line}")))?;
    let newer = newer.iter().map(|(topic, ms)| describe_newer(topic, *ms));
    describe_gaps(gaps).into_iter().chain(newer).try_for_each(|line| print_line(&line))
}

/// Why the cluster refuses appends, if it does.
fn describe_fence(BackupStatus { successor, .. }: &BackupStatus) -> Option<String> {
    Some(match ClusterId(successor.parse().ok()?) {
        BackupRecord::AWAITED_SUCCESSOR => "it is being handed over".to_owned(),
        _ => format!("cluster {successor} has taken over"),
    })
}

/// Neighbours that differ only in their topic share a line.
fn describe_gaps(gaps: &[BackupGap]) -> Vec<String> {
    let is_alike = |a: &BackupGap, b: &BackupGap| {
        (a.after_ms, a.before_ms, &a.cause) == (b.after_ms, b.before_ms, &b.cause)
    };
    gaps.chunk_by(is_alike).map(describe_alike).collect()
}

fn describe_alike(gaps: &[BackupGap]) -> String {
    let BackupGap { after_ms, before_ms, cause, .. } = &gaps[0];
    let topics = Vec::from_iter(gaps.iter().map(|gap| gap.topic.as_str()));
    let topic = if topics.contains(&"") { "all topics".to_owned() } else { topics.join(", ") };
    let start = if *after_ms == 0 {
        "from the start".to_owned()
    } else {
        format!("after {}", Moment(*after_ms))
    };
    let end = before_ms.map_or(String::new(), |ms| format!(" and before {}", Moment(ms)));
    format!("gap: {topic}, {start}{end}: {cause}")
}

fn describe_newer(topic: &str, through_ms: u64) -> String {
    format!("newer: {topic}, restorable through {}", Moment(through_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_of_the_same_moments_and_cause_share_a_line() {
        let gap = |topic: &str, cause: &str| BackupGap {
            topic: topic.to_owned(),
            cause: cause.to_owned(),
            ..BackupGap::default()
        };
        assert_eq!(
            describe_gaps(&[gap("a", "new"), gap("b", "new"), gap("c", "lost"), gap("", "lost")]),
            ["gap: a, b, from the start: new", "gap: all topics, from the start: lost"]
        );
    }
}
