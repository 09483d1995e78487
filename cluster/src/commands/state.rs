//! `quipu state`, `history` and `diff`: fold one key's events into a state, and show its changes.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use quipu_cel::Fold;
use quipu_client::{Loaded, Moment, Repository, VersionedRecord};
use serde_json::{Value, json};

use crate::args::{FoldArgs, GlobalArgs, SpanArgs, StateArgs};
use crate::commands::{connect, is_json};
use crate::folded::{Change, Folded, changes};
use crate::input::text_file;
use crate::output::event::{EventSummary, cell};
use crate::output::table::Column::{Number, Text};
use crate::output::table::table;
use crate::output::{note, print, print_json, print_line};

pub(super) async fn state(global: &GlobalArgs, args: StateArgs) -> anyhow::Result<()> {
    let at = args.at.or(args.at_version.map(Moment::Version)).unwrap_or(Moment::Now);
    let loaded = repository(global, &args.of).await?.load(args.of.key.clone(), at).await?;
    check_reached(&loaded, at, &args.of)?;
    let Loaded { state: Folded { json: state, unused, .. }, version, .. } = loaded;
    note_unused(unused);
    if is_json(global) {
        return print_json(&json!({ "key": args.of.key, "version": version, "state": state }));
    }
    note(&format!("version {version}"));
    print_line(&format!("{state:#}"))
}

pub(super) async fn history(global: &GlobalArgs, args: SpanArgs) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    let mut printed = Ok(());
    let each = |event: &VersionedRecord, changes: Vec<Change<'_>>| {
        let version = event.version;
        let event = EventSummary::of(&event.record);
        if !is_json(global) {
            let fields = Vec::from_iter(changes.iter().map(field)).join(", ");
            let [kind, id] = [&event.kind, &event.id].map(|text| cell(text.as_ref()));
            rows.push(vec![version.to_string(), event.time, kind, id, fields]);
        } else if printed.is_ok() {
            printed =
                print_json(&json!({ "version": version, "event": event, "changes": changes }));
        }
    };
    walk(global, &args, each).await?;
    let columns = [Number("version"), Text("time"), Text("event"), Text("id"), Text("changes")];
    if is_json(global) { printed } else { print(table(&columns, rows).as_bytes()) }
}

pub(super) async fn diff(global: &GlobalArgs, args: SpanArgs) -> anyhow::Result<()> {
    let mut last_changes = BTreeMap::new();
    let each = |event: &VersionedRecord, changes: Vec<Change<'_>>| {
        let author = || (event.version, EventSummary::of(&event.record));
        last_changes.extend(changes.into_iter().map(|change| (change.path, author())));
    };
    let [from, to] = walk(global, &args, each).await?;
    let mut rows = Vec::new();
    for change @ Change { path, from, to } in &changes(&from, &to) {
        // The field's last change may be to an enclosing object, to the field, or to a nested
        // field.
        let around = (0..path.len()).filter_map(|depth| last_changes.get(&path[..depth]));
        let within =
            last_changes.range(path.clone()..).take_while(|entry| entry.0.starts_with(path));
        let last = around.chain(within.map(|entry| entry.1)).max_by_key(|(version, _)| *version);
        let (version, event) = last.context("a field has changed without an event")?;
        if is_json(global) {
            print_json(&json!({
                "path": path, "from": from, "to": to, "version": version, "event": event
            }))?;
        }
        let [from, to] = [from, to].map(|value| cell(value.map(Value::to_string).as_ref()));
        let [kind, id] = [&event.kind, &event.id].map(|text| cell(text.as_ref()));
        rows.push(vec![field(change), from, to, version.to_string(), kind, id]);
    }
    let columns =
        [Text("field"), Text("from"), Text("to"), Number("version"), Text("event"), Text("id")];
    if is_json(global) { Ok(()) } else { print(table(&columns, rows).as_bytes()) }
}

/// Calls `each` with the changes of every event in the span. Returns the first and the last state.
async fn walk(
    global: &GlobalArgs,
    args: &SpanArgs,
    mut each: impl FnMut(&VersionedRecord, Vec<Change<'_>>),
) -> anyhow::Result<[Value; 2]> {
    let repository = repository(global, &args.of).await?;
    let mut loaded = repository.load(args.of.key.clone(), args.from).await?;
    check_reached(&loaded, args.from, &args.of)?;
    ensure!(!loaded.is_after(args.to), "--from is later than --to");
    let [first, mut last] = [(); 2].map(|()| loaded.state.json.clone());
    let applied = |event: &VersionedRecord, state: &Folded| {
        each(event, changes(&last, &state.json));
        last.clone_from(&state.json);
    };
    repository.advance(&mut loaded, args.to, applied).await?;
    check_reached(&loaded, args.to, &args.of)?;
    note_unused(loaded.state.unused);
    Ok([first, last])
}

async fn repository(global: &GlobalArgs, args: &FoldArgs) -> anyhow::Result<Repository<Folded>> {
    ensure!(args.snapshots.as_ref() != Some(&args.topic), "snapshots need a topic of their own");
    let fold = match &args.fold {
        Some(file) => read_fold(file).await?,
        None => Fold::default(),
    };
    Ok(Folded::repository(&connect(global).await?, &args.topic, fold, args.snapshots.clone()))
}

async fn read_fold(file: &Path) -> anyhow::Result<Fold> {
    let text = text_file::read(file).await?;
    Fold::new(&text).map_err(|error| anyhow!("{}: {}", file.display(), error.shown_in(&text)))
}

fn check_reached(loaded: &Loaded<Folded>, at: Moment, args: &FoldArgs) -> anyhow::Result<()> {
    let FoldArgs { topic, key, .. } = args;
    let version = loaded.version;
    match at {
        Moment::Now => ensure!(version > 0, "{topic} has no events with the key {key:?}"),
        Moment::Version(wanted) => {
            ensure!(version == wanted, "{key:?} has only {version} versions")
        }
        Moment::Time(_) => {}
    }
    Ok(())
}

fn note_unused(count: u64) {
    if count > 0 {
        note(&format!("events that were left out because their data is no JSON: {count}"));
    }
}

fn field(change: &Change<'_>) -> String {
    if change.path.is_empty() { "(all)".to_owned() } else { cell(Some(&change.path.join("."))) }
}
