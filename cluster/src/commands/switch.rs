//! `quipu backup hand-over` and `quipu backup lost`: the switch to another cluster, planned or not.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdin};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use node_backup::Moment;
use quipu_client::{Admin, Client, ClientConfig, Lineage, Position, Topic};
use quipu_command::args::GlobalArgs;
use quipu_command::output::{note, print_json, print_line};
use quipu_proto::v1::TransactionInfo;
use tokio::time::{sleep, timeout};

use crate::commands::backup::catch_up;
use crate::commands::printer::Printer;
use crate::commands::read::for_each_batch;
use crate::commands::{confirm, connect, connect_with, is_json};
use crate::output::record::RecordFormat;

const POLL: Duration = Duration::from_millis(100);
const TRANSACTIONS_END_WITHIN: Duration = Duration::from_secs(60);

pub(super) async fn hand_over(
    global: &GlobalArgs,
    within: Duration,
    yes: bool,
) -> anyhow::Result<()> {
    let admin = connect(global).await?.admin();
    if stdin().is_terminal() && !yes {
        confirm::question("Refuse all appends, until another cluster takes over?")?;
    }
    // BEFORE appends stop: the pause is then short, and a failing backup causes none.
    catch_up(&admin, within).await?;
    admin.hand_over().await?;
    let completed = async {
        timeout(within, end_transactions(&admin)).await.context("transactions stay open")??;
        catch_up(&admin, within).await
    };
    let status = completed.await.context("appends are refused; repeat this command")?;
    if is_json(global) {
        return print_json(&status);
    }
    print_line(&format!(
        "appends are refused, and the backup has everything; on the next cluster, run\n\
         quipu restore --from {} --cluster {} --take-over --quick",
        status.store, status.folder
    ))
}

/// Decides the transactions that are open now. Later ones can have no records.
async fn end_transactions(admin: &Admin) -> anyhow::Result<()> {
    let list = async || {
        let open = admin.transactions().await?.into_iter().filter(|it| it.state == "open");
        let name = |it: TransactionInfo| (it.transactional_id, it.producer_id);
        anyhow::Ok(BTreeSet::from_iter(open.map(name)))
    };
    let mut open = list().await?;
    while !open.is_empty() {
        sleep(POLL).await;
        // An atomic append has no id, and ends by itself.
        for transaction @ (id, _) in &(&open & &list().await?) {
            if !id.is_empty() && admin.abort_transaction(id).await.is_ok() {
                open.remove(transaction);
            }
        }
        open = &open & &list().await?;
    }
    Ok(())
}

pub(super) async fn print_lost(
    global: &GlobalArgs,
    successor: Vec<String>,
    look_back: Duration,
) -> anyhow::Result<()> {
    let old = connect(global).await?;
    let new = connect_with(global, ClientConfig::new(successor)).await?;
    let mut topics = Vec::new();
    let restored = new.admin().list_topics().await?;
    for name in old.admin().list_topics().await?.into_iter().map(|topic| topic.name) {
        let lineage = match restored.iter().any(|topic| topic.name == name) {
            true => new.admin().describe_with_lineage(&name).await?.1,
            false => Lineage::default(),
        };
        topics.push((old.admin().describe_topic(&name).await?, lineage));
    }
    let moment_of = |(topic, lineage): &(Topic, Lineage)| {
        lineage.ancestors.iter().find(|it| it.topic_id == topic.topic_id)?.as_of_ms
    };
    let moment_ms = topics.iter().find_map(moment_of);
    let moment_ms =
        moment_ms.context("no topic of the successor was restored from this cluster")?;
    let since_ms = moment_ms.saturating_sub(look_back.as_millis().try_into()?);
    let is_fenced = !old.admin().backup_status().await?.successor.is_empty();
    if is_fenced {
        // They can't go on, and would hold the reads back.
        let ended = timeout(TRANSACTIONS_END_WITHIN, end_transactions(&old.admin())).await;
        ended.context("transactions stay open; see `quipu transaction ls`")??;
    }
    let printer = Printer::new(RecordFormat::Json, None);
    let mut search = Search { old, new, since_ms, printer, count: 0 };
    // Each cluster has an audit of its own, with the same id.
    for (topic, lineage) in topics.iter().filter(|(old, new)| old.topic_id != new.topic_id) {
        for partition in (0..).take(topic.partitions.len()) {
            search
                .print(&topic.name, partition, lineage.shared_end(&topic.topic_id, partition))
                .await?;
        }
    }
    note(&format!("records lost by the restore as of {}: {}", Moment(moment_ms), search.count));
    ensure!(is_fenced, "this cluster is not fenced, so it may acknowledge more");
    Ok(())
}

struct Search {
    old: Client,
    new: Client,
    /// No transaction that was open at the restored moment has older records.
    since_ms: u64,
    printer: Printer,
    count: usize,
}

impl Search {
    /// `cut` is `None` if the successor lacks the whole topic.
    async fn print(&mut self, topic: &str, partition: u32, cut: Option<u64>) -> anyhow::Result<()> {
        let since = cut.map_or(Position::Earliest, |_| Position::EntryTime(self.since_ms));
        let old = self.old.list_offsets(topic, partition, since).await?;
        let (mut start, mut kept) = (old.offset, OffsetSet::default());
        if let Some(cut) = cut.filter(|cut| *cut > 0) {
            // Below the cut, the restore has aborted the transactions that were open.
            let retained = self.new.list_offsets(topic, partition, Position::Earliest).await?;
            start = start.max(retained.offset).min(cut);
            for_each_batch(&self.new, (topic, partition), start..cut, |records| {
                records.iter().for_each(|record| kept.push(record.offset));
                Ok(())
            })
            .await?;
        }
        let before = self.count;
        for_each_batch(&self.old, (topic, partition), start..old.high_watermark, |mut records| {
            records.retain(|record| !kept.contains(record.offset));
            self.count += records.len();
            self.printer.print(&records)
        })
        .await?;
        self.printer.flush()?;
        let cut = cut.map_or("not in the successor".to_owned(), |it| format!("cut at offset {it}"));
        if self.count > before {
            note(&format!("{topic}/{partition}: {cut}; records: {}", self.count - before));
        }
        Ok(())
    }
}

/// Ascending offsets, as ranges.
#[derive(Default)]
struct OffsetSet(Vec<Range<u64>>);

impl OffsetSet {
    fn push(&mut self, offset: u64) {
        match self.0.last_mut() {
            Some(last) if last.end == offset => last.end += 1,
            _ => self.0.push(offset..offset + 1),
        }
    }

    fn contains(&self, offset: u64) -> bool {
        let index = self.0.partition_point(|range| range.end <= offset);
        self.0.get(index).is_some_and(|range| range.contains(&offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_of_offsets_has_those_that_were_pushed() {
        let (mut set, offsets) = (OffsetSet::default(), [1, 2, 3, 5, 8, 9]);
        offsets.into_iter().for_each(|offset| set.push(offset));
        assert_eq!(Vec::from_iter((0..12).filter(|offset| set.contains(*offset))), offsets);
        assert_eq!(set.0.len(), 3);
    }
}
