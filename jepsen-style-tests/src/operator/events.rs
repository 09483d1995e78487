//! Final checks of the event topic: every replica's index, and the filtering group's offsets, must
//! reach the end of the log.

use std::time::Duration;

use anyhow::ensure;
use quipu_client::{Client, FetchOptions, FindOptions, Position};

use super::SERVES_WITHIN;
use super::demands::demand;
use crate::checkers::events_are_found::{Claim, Question};
use crate::violation::Violation;
use crate::workload::events::{GROUP, Stories, TOPIC, member, number_of};

/// Event ids per search request.
const IDS_AT_ONCE: u16 = 1_000;

pub(super) async fn demand_all(client: &Client, stories: &Stories) -> Result<(), Violation> {
    if stories.next.get() == 0 {
        return Ok(());
    }
    demand("every event from every index", SERVES_WITHIN, async || {
        for of in client.admin().describe_topic(TOPIC).await?.partitions {
            for node in of.replicas {
                search_all(client, stories, of.partition, node).await?;
                read_all(client, stories, of.partition, node).await?;
            }
        }
        anyhow::Ok(())
    })
    .await?;
    if stories.plan.retention_bytes.is_some() {
        return Ok(());
    }
    let (mut member, ends) = (member(client), stories.ledger.borrow().ends.clone());
    demand("no lag of the group that filters", SERVES_WITHIN, async || {
        stories.take_some(&mut member).await;
        let offsets = client.groups().fetch(GROUP, &[]).await?;
        let done = offsets.iter().filter(|it| ends.get(&it.partition) == Some(&it.offset));
        ensure!(done.count() == ends.len(), "{offsets:?}, and the ends are {ends:?}");
        Ok(())
    })
    .await?;
    let ledger = &mut *stories.ledger.borrow_mut();
    for (partition, end) in ends {
        let events = ledger.delivered.remove(&partition).unwrap_or_default();
        let (by, question) = ("the group".to_owned(), Question::Filter);
        ledger.claims.push(Claim { by, partition, offsets: 0..end, question, events });
    }
    Ok(())
}

async fn search_all(
    client: &Client,
    stories: &Stories,
    partition: u32,
    node: u64,
) -> anyhow::Result<()> {
    for first in (0..stories.next.get()).step_by(IDS_AT_ONCE.into()) {
        let max_wait = Duration::from_secs(2);
        let mut options = FindOptions { node: Some(node), max_wait, ..FindOptions::default() };
        loop {
            let question = Question::Ids(first..first + u64::from(IDS_AT_ONCE));
            let found = stories.find(client, partition, question, &options).await?;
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
    stories: &Stories,
    partition: u32,
    node: u64,
) -> anyhow::Result<()> {
    let log = client.list_offsets(TOPIC, partition, Position::Earliest).await?;
    let mut offset = log.offset;
    while offset < log.high_watermark {
        let options = FetchOptions { node: Some(node), ..FetchOptions::default() };
        let fetched = client.fetch(TOPIC, partition, offset, options).await?;
        let seen = fetched.records.iter().map(|it| (partition, it.offset, number_of(it)));
        stories.ledger.borrow_mut().sightings.extend(seen);
        offset = fetched.next_offset;
    }
    stories.ledger.borrow_mut().ends.insert(partition, offset);
    Ok(())
}
