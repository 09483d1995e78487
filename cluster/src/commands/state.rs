//! `quipu state`, `history` and `diff`: fold one key's events into a state, and show its changes.

use std::path::Path;

use anyhow::{anyhow, ensure};
use quipu_cel::Fold;
use quipu_client::{Loaded, Moment};
use quipu_command::args::GlobalArgs;
use quipu_command::output::table::Column::{Number, Text};
use quipu_command::output::table::table;
use quipu_command::output::{note, print, print_json, print_line};
use quipu_command::text_file;
use quipu_query::folded::{Change, Folded};
use quipu_query::state::{Difference, KeyQuery};
use quipu_query::summary::{EventSummary, cell};
use serde_json::{Value, json};

use crate::args::{FoldArgs, SpanArgs, StateArgs};
use crate::commands::{connect, is_json};

pub(super) async fn state(global: &GlobalArgs, args: StateArgs) -> anyhow::Result<()> {
    let at = args.at.or(args.at_version.map(Moment::Version)).unwrap_or(Moment::Now);
    let mut query = query(global, &args.of).await?;
    let loaded = query.state(at).await?;
    warn(&query, &loaded);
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
    let mut each = |version: u64, event: &EventSummary, changes: Vec<Change<'_>>| {
        if !is_json(global) {
            let fields =
                Vec::from_iter(changes.iter().map(|change| field(&change.path))).join(", ");
            let [kind, id] = [&event.kind, &event.id].map(|text| cell(text.as_ref()));
            rows.push(vec![version.to_string(), event.time.clone(), kind, id, fields]);
        } else if printed.is_ok() {
            printed =
                print_json(&json!({ "version": version, "event": event, "changes": changes }));
        }
    };
    let (mut query, mut loaded) = start_of(global, &args).await?;
    query.history(&mut loaded, args.to, &mut each).await?;
    warn(&query, &loaded);
    let columns = [Number("version"), Text("time"), Text("event"), Text("id"), Text("changes")];
    if is_json(global) { printed } else { print(table(&columns, rows).as_bytes()) }
}

pub(super) async fn diff(global: &GlobalArgs, args: SpanArgs) -> anyhow::Result<()> {
    let (mut query, mut loaded) = start_of(global, &args).await?;
    let mut differences = query.diff(&mut loaded, args.to).await?;
    warn(&query, &loaded);
    if is_json(global) {
        return differences.try_for_each(|difference| print_json(&difference));
    }
    let mut rows = Vec::new();
    for Difference { path, from, to, version, event } in differences {
        let [from, to] =
            [from, to].map(|value| cell(value.as_ref().map(Value::to_string).as_ref()));
        let [kind, id] = [&event.kind, &event.id].map(|text| cell(text.as_ref()));
        rows.push(vec![field(&path), from, to, version.to_string(), kind, id]);
    }
    let columns =
        [Text("field"), Text("from"), Text("to"), Number("version"), Text("event"), Text("id")];
    print(table(&columns, rows).as_bytes())
}

/// Loads the state at the start of the span.
async fn start_of(
    global: &GlobalArgs,
    args: &SpanArgs,
) -> anyhow::Result<(KeyQuery, Loaded<Folded>)> {
    let mut query = query(global, &args.of).await?;
    let loaded = query.state(args.from).await?;
    ensure!(!loaded.is_after(args.to), "--from is later than --to");
    Ok((query, loaded))
}

async fn query(global: &GlobalArgs, args: &FoldArgs) -> anyhow::Result<KeyQuery> {
    ensure!(args.snapshots.as_ref() != Some(&args.topic), "snapshots need a topic of their own");
    let empty = Folded::new(match &args.fold {
        Some(file) => read_fold(file).await?,
        None => Fold::default(),
    });
    let client = connect(global).await?;
    Ok(KeyQuery::new(&client, &args.topic, args.key.clone().into(), empty, args.snapshots.clone()))
}

async fn read_fold(file: &Path) -> anyhow::Result<Fold> {
    let text = text_file::read(file).await?;
    Fold::new(&text).map_err(|error| anyhow!("{}: {}", file.display(), error.shown_in(&text)))
}

fn warn(query: &KeyQuery, loaded: &Loaded<Folded>) {
    query.warnings(loaded).iter().for_each(|warning| note(warning));
}

fn field(path: &[String]) -> String {
    if path.is_empty() { "(all)".to_owned() } else { cell(Some(&path.join("."))) }
}
