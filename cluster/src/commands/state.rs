//! `quipu state`, `history` and `diff`: fold one key's events into a state, and show its changes.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use quipu_cel::Fold;
use quipu_client::{Client, Loaded, Moment, ReadKeyOptions, VersionedRecord};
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
    let empty = empty_state(&args.of).await?;
    let client = connect(global).await?;
    let repository = empty.repository(&client, &args.of.topic, args.of.snapshots.clone());
    let loaded = repository.load(args.of.key.clone(), at).await?;
    check_reached(&client, &loaded, at, &args.of).await?;
    warn(&loaded);
    let (state, version) = (loaded.state.json, loaded.version);
    if is_json(global) {
        return print_json(&json!({ "key": args.of.key, "version": version, "state": state }));
    }
    note(&format!("version {version}"));
    print_line(&format!("{state:#}"))
}

pub(super) async fn history(global: &GlobalArgs, args: SpanArgs) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    let mut printed = Ok(());
    let each = |version: u64, event: &EventSummary, changes: Vec<Change<'_>>| {
        if !is_json(global) {
            let fields = Vec::from_iter(changes.iter().map(field)).join(", ");
            let [kind, id] = [&event.kind, &event.id].map(|text| cell(text.as_ref()));
            rows.push(vec![version.to_string(), event.time.clone(), kind, id, fields]);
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
    let each = |version: u64, event: &EventSummary, changes: Vec<Change<'_>>| {
        let author = || (version, event.clone());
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

/// Calls `each` with the version, summary and changes of every event in the span. Returns the
/// first and the last state.
async fn walk(
    global: &GlobalArgs,
    args: &SpanArgs,
    mut each: impl FnMut(u64, &EventSummary, Vec<Change<'_>>),
) -> anyhow::Result<[Value; 2]> {
    let empty = empty_state(&args.of).await?;
    let client = connect(global).await?;
    let repository = empty.repository(&client, &args.of.topic, args.of.snapshots.clone());
    let mut loaded = repository.load(args.of.key.clone(), args.from).await?;
    check_reached(&client, &loaded, args.from, &args.of).await?;
    loaded.state.keeps_event = true;
    ensure!(!loaded.is_after(args.to), "--from is later than --to");
    let [first, mut last] = [(); 2].map(|()| loaded.state.json.clone());
    let applied = |event: &VersionedRecord, state: &Folded| {
        let summary = state.last_event.as_ref().expect("the state keeps its event");
        each(event.version, summary, changes(&last, &state.json));
        last.clone_from(&state.json);
    };
    repository.advance(&mut loaded, args.to, applied).await?;
    check_reached(&client, &loaded, args.to, &args.of).await?;
    warn(&loaded);
    Ok([first, last])
}

/// Returns the state before the first event.
async fn empty_state(args: &FoldArgs) -> anyhow::Result<Folded> {
    ensure!(args.snapshots.as_ref() != Some(&args.topic), "snapshots need a topic of their own");
    Ok(Folded::new(match &args.fold {
        Some(file) => read_fold(file).await?,
        None => Fold::default(),
    }))
}

async fn read_fold(file: &Path) -> anyhow::Result<Fold> {
    let text = text_file::read(file).await?;
    Fold::new(&text).map_err(|error| anyhow!("{}: {}", file.display(), error.shown_in(&text)))
}

/// Fails for an unknown key, and for a version that the key does not have. Warns if an invalid
/// time has decided where the state ends.
async fn check_reached(
    client: &Client,
    loaded: &Loaded<Folded>,
    at: Moment,
    args: &FoldArgs,
) -> anyhow::Result<()> {
    let FoldArgs { topic, key, .. } = args;
    let version = loaded.version;
    if version == 0 {
        let no_records = ReadKeyOptions { after_version: u64::MAX, ..ReadKeyOptions::default() };
        let is_known = client.read_key(topic, key.clone(), no_records).await?.version > 0;
        ensure!(is_known, "{topic} has no events with the key {key:?}");
    }
    if let Some(error) = &loaded.invalid_time_next {
        let (next, error) = (version + 1, cell(Some(&error.to_string())));
        note(&format!("the state ends before version {next}: {error}, so its timestamp counts"));
    }
    if let Moment::Version(wanted) = at {
        ensure!(version == wanted, "{key:?} has only {version} versions");
    }
    Ok(())
}

fn warn(loaded: &Loaded<Folded>) {
    if loaded.version > 0 {
        loaded.state.warnings().iter().for_each(|warning| note(warning));
    }
}

fn field(change: &Change<'_>) -> String {
    if change.path.is_empty() { "(all)".to_owned() } else { cell(Some(&change.path.join("."))) }
}
