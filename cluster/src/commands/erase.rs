//! `quipu erase` and `quipu erasures`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quipu_client::{Admin, AdminError};
use quipu_command::args::GlobalArgs;
use quipu_command::output::table::Column::{Number, Text};
use quipu_command::output::table::{NONE, table, time};
use quipu_command::output::{live, note, print, print_json, print_line};
use quipu_proto::v1;
use tokio::time::{Instant, sleep};

use crate::args::EraseArgs;
use crate::commands::{confirm, connect, is_json};

const POLL: Duration = Duration::from_millis(500);
/// How long a wait stays silent about what is missing.
const SILENT: Duration = Duration::from_secs(10);

pub(super) async fn erase(global: &GlobalArgs, args: EraseArgs) -> anyhow::Result<()> {
    let kind = if args.tag.is_some() { "tag" } else { "key" };
    confirm::deletion(&format!("the {kind}'s events in topic"), &args.topic, args.yes)?;
    let key = args.key.map(Into::into).or(args.key_base64);
    let admin = connect(global).await?.admin();
    let begun = match &args.tag {
        Some(tag) => admin.erase_tag(&args.topic, tag, args.now).await,
        None => admin.erase(&args.topic, key.context("name a key")?, args.now).await,
    };
    let begun = match begun {
        Err(error @ AdminError::UnknownTopic { .. }) => bail!(
            "{error}. If it was deleted, dead letters and a backup may still have the {kind}: \
             create the topic again, and erase the {kind} there"
        ),
        begun => begun?,
    };
    for (what, topics) in [
        ("restored topics or their sources", &begun.relatives),
        ("topics with copies", &begun.copies),
    ] {
        if !topics.is_empty() {
            note(&format!("it also reaches these {what}: {}", topics.join(", ")));
        }
    }
    begun.unreached.iter().for_each(|place| note(&format!("not reached: {place}")));
    let (id, within) = (begun.id, Duration::from_secs(args.within));
    let erasure = if args.now { complete(&admin, &begun, within).await? } else { begun.clone() };
    let v1::Erasure { relatives, copies, unreached, other_ids, .. } = begun;
    let erasure = v1::Erasure { relatives, copies, unreached, other_ids, ..erasure };
    if erasure.is_not_backed_up {
        note(
            "the backup lacks this erasure, so a restore would undo it; see `quipu backup status`",
        );
    }
    if !erasure.in_store.is_empty() {
        note(&format!("the object store keeps the events: {}", erasure.in_store));
    }
    match erasure.done_ms {
        _ if is_json(global) => print_json(&erasure),
        Some(_) => {
            print_line(&format!("erasure {id}: no node has an event of this {kind} any more"))
        }
        None => {
            let due = time(Some(erasure.due_ms));
            print_line(&format!(
                "erasure {id}: the events are hidden, and leave all nodes by {due}"
            ))
        }
    }
}

pub(super) async fn list(global: &GlobalArgs) -> anyhow::Result<()> {
    let erasures = connect(global).await?.admin().integrity().await?.erasures;
    if is_json(global) {
        return erasures.iter().try_for_each(print_json);
    }
    let mut columns = vec![Number("id")];
    columns.extend(["topic", "requested", "due", "done", "missing", "in the store"].map(Text));
    let rows = erasures.into_iter().map(|it| {
        let [requested, due, done] = [Some(it.requested_ms), Some(it.due_ms), it.done_ms].map(time);
        let missing = if it.missing.is_empty() { NONE.to_owned() } else { it.missing.join("; ") };
        let in_store = if it.in_store.is_empty() { NONE.to_owned() } else { it.in_store };
        vec![it.id.to_string(), it.topic, requested, due, done, missing, in_store]
    });
    print(table(&columns, rows).as_bytes())
}

/// Waits for all erasures of a call, and returns that of the topic it named.
async fn complete(
    admin: &Admin,
    begun: &v1::Erasure,
    within: Duration,
) -> anyhow::Result<v1::Erasure> {
    let bar = live::progress(None);
    let deadline = Instant::now() + within;
    let mut told_at = Instant::now();
    let mut erasure = begun.clone();
    loop {
        // The erasure of a copy may be open although that of its original is complete.
        let all =
            admin.integrity().await.with_context(|| format!("erasure {} goes on", begun.id))?;
        erasure = awaited(begun, &all.erasures).cloned().unwrap_or(erasure);
        if erasure.done_ms.is_some() {
            bar.finish_and_clear();
            return Ok(erasure);
        }
        let v1::Erasure { id, topic, missing, .. } = &erasure;
        let missing = format!("erasure {id} of {topic} goes on: {}", missing.join("; "));
        ensure!(Instant::now() < deadline, "{missing}");
        if bar.is_hidden() && told_at.elapsed() > SILENT {
            note(&missing);
            told_at = Instant::now();
        }
        bar.set_message(missing);
        sleep(POLL).await;
    }
}

/// An open one among the erasures that a call has begun, or else that of the topic it named.
fn awaited<'a>(begun: &v1::Erasure, all: &'a [v1::Erasure]) -> Option<&'a v1::Erasure> {
    let mut own = all.iter().filter(|it| it.id == begun.id || begun.other_ids.contains(&it.id));
    own.clone().find(|it| it.done_ms.is_none()).or_else(|| own.find(|it| it.id == begun.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complete_original_waits_for_its_copies_and_for_no_other_erasure() {
        let erasure = |id, done_ms| v1::Erasure { id, done_ms, ..v1::Erasure::default() };
        let begun = v1::Erasure { other_ids: vec![1], ..erasure(2, Some(5)) };
        let awaited_id = |copy_done_ms| {
            let all = [erasure(1, copy_done_ms), erasure(2, Some(5)), erasure(3, None)];
            awaited(&begun, &all).map(|it| it.id)
        };
        assert_eq!(awaited_id(None), Some(1));
        assert_eq!(awaited_id(Some(6)), Some(2));
    }
}
