//! `quipu query`: prints the events that match a query of types and tags.

use std::time::Duration;

use quipu_client::TagOptions;
use quipu_command::args::GlobalArgs;
use quipu_command::output::note;

use crate::args::{DEFAULT_FORMAT, QueryArgs};
use crate::commands::connect;
use crate::commands::printer::{self, Printer};

/// How long one call of `--follow` waits for an event.
const FOLLOW_WAIT: Duration = Duration::from_secs(10);

pub(super) async fn run(global: &GlobalArgs, args: QueryArgs) -> anyhow::Result<()> {
    let format = printer::format(global.output, args.format.as_ref(), DEFAULT_FORMAT)?;
    let (client, query) = (connect(global).await?, args.query());
    let mut printer = Printer::new(format, None);
    let mut options = TagOptions {
        from_offset: args.from_offset,
        token: args.query_token.clone().map(Into::into),
        backward: args.backward,
        wait: if args.follow { FOLLOW_WAIT } else { Duration::ZERO },
        ..TagOptions::default()
    };
    let (mut left, mut looked_up_to) = (args.count.unwrap_or(u64::MAX), 0);
    let (log_start, token) = loop {
        options.limit = left.try_into().unwrap_or(0);
        let mut page = client.query_tags(&args.topic, &query, options.clone()).await?;
        if args.decode {
            printer.decode(&client, &mut page.records).await?;
        }
        printer.look_up_and_print(&client, &page.records).await?;
        printer.flush()?;
        left = left.saturating_sub(page.records.len().try_into()?);
        looked_up_to = looked_up_to.max(page.next_offset);
        if left == 0 || !(page.more || args.follow) {
            break (page.log_start_offset, page.token);
        }
        options.token = Some(page.token);
        match args.backward {
            true => options.before_offset = Some(page.start_offset),
            false => options.from_offset = page.next_offset,
        }
    };
    if log_start > args.from_offset {
        note(&format!("the events before offset {log_start} are deleted"));
    }
    note(&format!("its condition takes --from-offset {looked_up_to} --query-token {token}"));
    Ok(())
}
