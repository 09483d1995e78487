//! Final checks of the event topic: every replica's index, and the filtering group's offsets, must
//! reach the end of the log.

use std::time::Duration;

use anyhow::ensure;
use quipu_client::{Client, FetchOptions, FindOptions, Position};

use super::SERVES_WITHIN;
use super::demands::require;
use crate::checkers::events_are_found::{Query, QueryResult};
use crate::violation::Violation;
use crate::workload::events::{EventWorkload, GROUP, TOPIC, member, number_of};

/// Event ids per search request.
const IDS_AT_ONCE: u16 = 1_000;

pub(super) async fn require_all(
    client: &Client,
    event_workload: &EventWorkload,
) -> Result<(), Violation> {
    if event_workload.next.get() == 0 {
        return Ok(());
    }
    require("every event from every index", SERVES_WITHIN, async || {
        for of in client.admin().describe_topic(TOPIC).await?.partitions {
            for node in of.replicas {
                search_all(client, event_workload, of.partition, node).await?;
                read_all(client, event_workload, of.partition, node).await?;
            }
        }
        anyhow::Ok(())
    })
    .await?;
    if event_workload.plan.retention_bytes.is_some() {
        return Ok(());
    }
    let mut member = member(client);
    let ends = event_workload.observed.borrow().ends.clone();
    require("no lag of the group that filters", SERVES_WITHIN, async || {
        event_workload.take_some(&mut member).await;
        let offsets = client.groups().fetch(GROUP, &[]).await?;
        let done = offsets
            .iter()
            .filter(|committed| ends.get(&committed.partition) == Some(&committed.offset));
        ensure!(done.count() == ends.len(), "{offsets:?}, and the ends are {ends:?}");
        Ok(())
    })
    .await?;
    let observed = &mut *event_workload.observed.borrow_mut();
    for (partition, end) in ends {
        let events = observed.delivered.remove(&partition).unwrap_or_default();
        let by = "the group".to_owned();
        let query = Query::Filter;
        observed.results.push(QueryResult { by, partition, offsets: 0..end, query, events });
    }
    Ok(())
}

async fn search_all(
    client: &Client,
    event_workload: &EventWorkload,
    partition: u32,
    node: u64,
) -> anyhow::Result<()> {
    for first in (0..event_workload.next.get()).step_by(IDS_AT_ONCE.into()) {
        let max_wait = Duration::from_secs(2);
        let mut options = FindOptions { node: Some(node), max_wait, ..FindOptions::default() };
        loop {
            let query = Query::Ids(first..first + u64::from(IDS_AT_ONCE));
            let found = event_workload.find(client, partition, query, &options).await?;
            if found.next_offset >= found.high_watermark {
                break;
            }
            ensure!(found.next_offset > options.offset, "node {node} is at {}", options.offset);
            options.offset = found.next_offset;
        }
    }
    Ok(())
}

async fn read_all(
    client: &Client,
    event_workload: &EventWorkload,
    partition: u32,
    node: u64,
) -> anyhow::Result<()> {
    let log = client.list_offsets(TOPIC, partition, Position::Earliest).await?;
    let mut offset = log.offset;
    while offset < log.high_watermark {
        let options = FetchOptions { node: Some(node), ..FetchOptions::default() };
        let fetched = client.fetch(TOPIC, partition, offset, options).await?;
        let seen =
            fetched.records.iter().map(|record| (partition, record.offset, number_of(record)));
        event_workload.observed.borrow_mut().observed_events.extend(seen);
        offset = fetched.next_offset;
    }
    event_workload.observed.borrow_mut().ends.insert(partition, offset);
    Ok(())
}
