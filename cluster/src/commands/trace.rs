//! `quipu get` and `quipu trace`: find events by id and by causal links in the indexed topics.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use quipu_client::{Events, Trace};

use crate::args::{DEFAULT_FORMAT, GetArgs, GlobalArgs, SearchArgs, TraceArgs};
use crate::commands::printer::{self, Printer};
use crate::commands::{connect, is_json};
use crate::failure::usage;
use crate::output::event::cell;
use crate::output::trace_tree::{TraceTree, cells};
use crate::output::{note, print, print_json, print_line};

/// Poll interval of `trace --follow`.
const FOLLOW_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn get(global: &GlobalArgs, args: GetArgs) -> anyhow::Result<()> {
    let format = printer::format(global.output, args.format.as_ref(), DEFAULT_FORMAT)?;
    let events = events(global, &args.search).await?;
    let records = events.get(args.search.id.clone()).await?;
    ensure!(!records.is_empty(), not_found(&events, &args.search));
    let mut printer = Printer::new(format, None);
    printer.print(&records)?;
    printer.flush()
}

pub(super) async fn trace(global: &GlobalArgs, args: TraceArgs) -> anyhow::Result<()> {
    if args.mermaid && is_json(global) {
        return usage("use either --mermaid or -o, not both");
    }
    let events = events(global, &args.search).await?;
    let id = &args.search.id;
    let count_max = usize::try_from(args.count)?;
    let mut trace = events.trace(id.clone(), count_max).await?;
    ensure!(args.follow || !trace.records().is_empty(), not_found(&events, &args.search));
    let tree = TraceTree::of(trace.records());
    match (is_json(global), args.mermaid) {
        (true, _) => tree.events().try_for_each(print_json)?,
        (false, true) => print(tree.mermaid(id).as_bytes())?,
        (false, false) => print(tree.tree(id).as_bytes())?,
    }
    while args.follow && trace.records().len() < count_max {
        tokio::time::sleep(FOLLOW_PAUSE).await;
        print_more(global, &mut trace).await?;
    }
    if trace.is_cut() {
        note(&format!("the story has more than {count_max} events; -n allows more"));
    }
    Ok(())
}

async fn print_more(global: &GlobalArgs, trace: &mut Trace) -> anyhow::Result<()> {
    let known = trace.records().len();
    match trace.read_on().await {
        Err(error) if error.retriable() => note(&format!("{error}; trying again")),
        read => read?,
    }
    TraceTree::of(&trace.records()[known..]).events().try_for_each(|event| {
        let cause = cell(event.causationid.as_ref());
        if is_json(global) {
            print_json(event)
        } else {
            print_line(&format!("+ {}  caused by {cause}", cells(event).join("  ")))
        }
    })
}

async fn events(global: &GlobalArgs, args: &SearchArgs) -> anyhow::Result<Events> {
    let client = connect(global).await?;
    let events = if args.topics.is_empty() {
        client.events().await?
    } else {
        client.events_in(&args.topics).await?
    };
    let advice = "use `quipu topic set TOPIC events=indexed`";
    ensure!(!events.partitions().is_empty(), "no topic indexes its events; {advice}");
    Ok(events)
}

fn not_found(events: &Events, args: &SearchArgs) -> anyhow::Error {
    let mut topics =
        Vec::from_iter(events.partitions().iter().map(|partition| partition.topic.as_str()));
    topics.dedup();
    anyhow!("there is no event {:?} in {}", args.id, topics.join(", "))
}
