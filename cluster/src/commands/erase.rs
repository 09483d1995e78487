//! `quipu erase` and `quipu erasures`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quipu_client::AdminError;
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
    confirm::deletion("the key's events in topic", &args.topic, args.yes)?;
    let key = args.key.map(Into::into).or(args.key_base64).context("name a key")?;
    let admin = connect(global).await?.admin();
    let begun = match admin.erase(&args.topic, key, args.now).await {
        Err(error @ AdminError::UnknownTopic { .. }) => bail!(
            "{error}. If it was deleted, dead letters and a backup may still have the key: create \
             the topic again, and erase the key there"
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
    let (id, bar, mut erasure) = (begun.id, live::progress(None), begun.clone());
    let (deadline, mut told_at) =
        (Instant::now() + Duration::from_secs(args.within), Instant::now());
    while args.now && erasure.done_ms.is_none() {
        let missing = format!(
            "erasure {} of {} goes on: {}",
            erasure.id,
            erasure.topic,
            erasure.missing.join("; ")
        );
        ensure!(Instant::now() < deadline, "{missing}");
        if bar.is_hidden() && told_at.elapsed() > SILENT {
            note(&missing);
            told_at = Instant::now();
        }
        bar.set_message(missing);
        sleep(POLL).await;
        let all = admin.integrity().await.with_context(|| format!("erasure {id} goes on"))?;
        let own = all.erasures.iter().filter(|it| it.id == id || begun.other_ids.contains(&it.id));
        let open = own.clone().find(|it| it.done_ms.is_none());
        erasure = open.or(own.clone().find(|it| it.id == id)).cloned().unwrap_or(erasure);
    }
    bar.finish_and_clear();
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
        Some(_) => print_line(&format!("erasure {id}: no node has an event of this key any more")),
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
