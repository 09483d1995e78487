//! `quipu run`: runs a file of rules, plays it without writing, or draws it.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use quipu_batch::names;
use quipu_client::{Clock, ConsumedRecord, EventReader};
use quipu_command::args::{GlobalArgs, OutputForm};
use quipu_command::failure::usage;
use quipu_command::interrupts::Interrupts;
use quipu_command::output::{note, print, print_json};
use quipu_command::{failure, text_file};
use quipu_rules::{DryRun, Flow, History, Rules, RunError, RunOptions};

use crate::args::RulesArgs;
use crate::commands::dead_letters::text;
use crate::commands::printer::{self, Printer};
use crate::commands::{connect, exec, is_json};
use crate::input::events::EventFile;

pub(super) async fn run(global: &GlobalArgs, args: RulesArgs) -> anyhow::Result<()> {
    let in_file = |error: RunError| match error {
        RunError::File(error) => anyhow::anyhow!("{}, {error}", args.file.display()),
        other => other.into(),
    };
    let rules =
        Rules::parse(&text_file::read(&args.file).await?).map_err(|it| in_file(it.into()))?;
    if args.dry_run {
        let played = Box::pin(dry_run(global, &args, &rules)).await;
        return played.map_err(|error| error.downcast().map_or_else(|other| other, in_file));
    }
    if args.mermaid {
        let mut flow = Flow::of(&rules);
        match connect(global).await {
            Ok(client) => flow.measure(&client, rules.name()).await.map_err(in_file)?,
            Err(error) if is_json(global) => return Err(error),
            Err(error) => note(&format!("without rates: {}", failure::text(&error))),
        }
        return if is_json(global) { print_json(&flow) } else { print(flow.mermaid().as_bytes()) };
    }
    let mut client = connect(global).await?;
    let mut interrupts = Interrupts::with_grace_period(exec::GRACE_PERIOD)?;
    let options = RunOptions {
        client: format!("quipu run, process {}", std::process::id()),
        instance_id: args.instance.clone(),
        session_timeout: args.session,
        report: Arc::new(|line| note(&text(Some(line.as_bytes())))),
    };
    let rules = Arc::new(rules);
    loop {
        let ran =
            quipu_rules::run(client.clone(), rules.clone(), options.clone(), interrupts.next());
        let successor =
            quipu_rules::successor(&client, &rules, || async { connect(global).await.ok() });
        client = tokio::select! {
            // A signal is a service's usual end, so it is a success.
            ended = Box::pin(ran) => return ended.map_err(in_file),
            new = Box::pin(successor) => new,
        };
        note("the cluster was restored or recovered; the rules go on from its checkpoints");
    }
}

async fn dry_run(global: &GlobalArgs, args: &RulesArgs, rules: &Rules) -> anyhow::Result<()> {
    let mut printer = Printer::new(printer::format(global.output, None, "%s")?, None);
    let mut show = |run: &mut DryRun<'_>| {
        let outputs = std::mem::take(&mut run.outputs);
        match global.output {
            OutputForm::Table => print(String::from_iter(outputs.iter().map(line)).as_bytes()),
            _ => printer.print(&outputs).and_then(|()| printer.flush()),
        }
    };
    let now_ms = Clock::system().now_ms();
    let mut run = DryRun::new(rules, now_ms);
    if args.input.is_empty() {
        let mut history = History::open(&connect(global).await?, rules).await?;
        while history.play(&mut run).await? {
            show(&mut run)?;
        }
    }
    let mut files = Vec::new();
    for input in &args.input {
        let (topic, path) = topic_and_path(rules, input)?;
        files.push(EventFile::open(topic, path, args, now_ms).await?);
    }
    // The files are merged by time, as partitions are.
    while let Some(file) =
        files.iter_mut().filter(|it| it.time_ms().is_some()).min_by_key(|it| it.time_ms())
    {
        run.play(&file.take().await?.context("a file's next event")?, &EventReader::default())?;
        if run.outputs.len() >= 1_000 {
            show(&mut run)?;
        }
    }
    show(&mut run)?;
    run.finish()?;
    if !run.outputs.is_empty() {
        note("the events have ended; the rest is emitted later, if no further one comes");
    }
    show(&mut run)?;
    for (rule, counts, unapplied) in run.summary() {
        let optional = [
            ("late", counts.late),
            ("errors", counts.errors),
            ("expired", counts.expired),
            ("lacked a field of a condition", counts.undecided),
        ];
        let optional = optional.iter().filter(|(_, count)| *count > 0);
        let optional = String::from_iter(optional.map(|(what, count)| format!(", {what} {count}")));
        note(&format!("{rule}: read {}, emitted {}{optional}", counts.read, counts.emitted));
        unapplied
            .iter()
            .for_each(|line| note(&format!("{rule}: `{line}` has applied to no event")));
    }
    Ok(())
}

/// A file needs no topic if only one is not filled by the rules themselves.
fn topic_and_path<'a>(rules: &'a Rules, input: &'a str) -> anyhow::Result<(&'a str, &'a str)> {
    let mut topics = Vec::from_iter(rules.inputs());
    if let Some(named) = input.split_once('=').filter(|(topic, _)| topics.contains(topic)) {
        return Ok(named);
    }
    let all = topics.join(", ");
    if topics.len() > 1 {
        topics.retain(|topic| !rules.writes(topic));
    }
    match topics[..] {
        [topic] if !input.contains('=') || Path::new(input).exists() => Ok((topic, input)),
        _ => usage(format!("write --input TOPIC=FILE, with one of the topics {all}")),
    }
}

/// An output's time, topic, key, type and data.
fn line(record: &ConsumedRecord) -> String {
    let reason = record.header("ce_rejected").map(|reason| format!(" ({})", text(Some(reason))));
    let [key, kind, data] =
        [record.key.as_deref(), record.header(names::TYPE), record.value.as_deref()].map(text);
    let (time, topic) = (quipu_event::rfc3339(record.timestamp_ms), &record.topic);
    format!("{time} {topic} {key} {kind} {data}{}\n", reason.unwrap_or_default())
}
