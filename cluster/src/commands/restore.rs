//! `quipu restore`.

use std::io::{IsTerminal as _, stdin};
use std::time::Duration;

use node_backup::Moment;
use quipu_client::Admin;
use quipu_command::args::GlobalArgs;
use quipu_command::output::{live, note, print_json, print_line};
use quipu_proto::v1::{RestoreOptions, RestoreProgress, RestoreRequest};
use tokio::time::{Instant, sleep};

use crate::args::RestoreArgs;
use crate::commands::{confirm, connect, is_json};

const POLL: Duration = Duration::from_millis(250);
/// How often a wait says what it waits for, where no progress bar does.
const SILENT: Duration = Duration::from_secs(10);
/// The names in one line of the plan.
const NAMES_MAX: usize = 20;

pub(super) async fn run(global: &GlobalArgs, args: RestoreArgs) -> anyhow::Result<()> {
    let RestoreArgs { from, at, topic, new_name, cluster, without, set, .. } = args;
    let RestoreArgs { rehearse, take_over, dry_run, quick, cancel, yes, .. } = args;
    let [store, topic, new_name, cluster_id] =
        [from, topic, new_name, cluster].map(Option::unwrap_or_default);
    let request = RestoreRequest { store, cluster_id, at_ms: at, topic, new_name };
    let configs = set.into_iter().map(|setting| (setting.name, setting.value)).collect();
    let options = RestoreOptions { without, configs, rehearse, take_over, dry_run, quick, cancel };
    let (admin, mut told) = (connect(global).await?.admin(), Vec::new());
    if request.topic.is_empty() && stdin().is_terminal() && !(yes || rehearse || dry_run || cancel)
    {
        let look = RestoreOptions { dry_run: true, quick: true, ..options.clone() };
        // The restore itself says why it can't be done.
        let plan = follow(&admin, &request, &look, &mut told).await.unwrap_or_default();
        if plan.takes_over && !plan.is_repeat {
            confirm::question("Take over? A rehearsal needs --rehearse instead.")?;
        }
    }
    let progress = follow(&admin, &request, &options, &mut told).await?;
    if is_json(global) {
        return print_json(&progress);
    }
    let RestoreProgress { at_ms, topics, partitions, groups, is_repeat, .. } = progress;
    let (what, count) = match &topics[..] {
        _ if cancel => return print_line("the restore is cancelled, and its topics are deleted"),
        [topic] if !request.topic.is_empty() => (format!("topic {topic}"), String::new()),
        topics => ("the cluster".to_owned(), format!("topics: {}, ", topics.len())),
    };
    if is_repeat && told.is_empty() {
        note("this restore was finished before; nothing has changed");
    }
    let verb =
        if dry_run && !is_repeat { "nothing has changed; this would restore" } else { "restored" };
    print_line(&format!(
        "{verb} {what} as of {}; {count}partitions: {partitions}, groups: {groups}",
        Moment(at_ms)
    ))
}

/// Repeats the call until it is done. Prints each line of its plan that is not in `told` yet.
async fn follow(
    admin: &Admin,
    request: &RestoreRequest,
    options: &RestoreOptions,
    told: &mut Vec<String>,
) -> anyhow::Result<RestoreProgress> {
    let (bar, mut told_at) = (live::progress(None), Instant::now());
    loop {
        let progress = admin.restore_with(request, options).await?;
        if progress.at_ms > 0 && !progress.is_repeat && !options.cancel {
            for line in plan_lines(&progress) {
                if !told.contains(&line) {
                    bar.suspend(|| note(&line));
                    told.push(line);
                }
            }
        }
        if progress.done {
            bar.finish_and_clear();
            return Ok(progress);
        }
        let RestoreProgress { at_ms, partitions, partitions_serving, step, .. } = progress;
        let text = match at_ms {
            0 => "reading and checking the backup".to_owned(),
            _ => format!("{partitions_serving} of {partitions} partitions are ready; {step}"),
        };
        if bar.is_hidden() && told_at.elapsed() > SILENT {
            note(&text);
            told_at = Instant::now();
        }
        bar.set_message(text);
        sleep(POLL).await;
    }
}

fn plan_lines(plan: &RestoreProgress) -> Vec<String> {
    let listed = |names: &[String]| match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    };
    let cluster = &plan.cluster_id;
    let mut lines =
        vec![format!("from the backup of cluster {cluster}, as of {}", Moment(plan.at_ms))];
    lines.extend((!plan.users.is_empty()).then(|| format!("users: {}", listed(&plan.users))));
    lines.extend(plan.notes.iter().cloned());
    lines.extend(plan.takes_over.then(|| {
        "this cluster takes over: the old one refuses appends if it reaches the store".to_owned()
    }));
    lines
}
