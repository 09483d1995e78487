//! Measures one reader scanning one partition: unfiltered, filtered on the node, and with the same
//! filter in the client.

use anyhow::ensure;
use quipu_cel::Filter;
use quipu_client::{Client, ConsumedRecord, FetchOptions};
use quipu_event::Event;
use tokio::time::Instant;

use super::orders::Orders;
use crate::figure;
use crate::report::Run;

const TOPIC: &str = "scanned";
const ROUNDS: usize = 3;

/// Where the filter runs.
#[derive(Clone, Copy)]
enum FilterSite<'a> {
    Unfiltered,
    Node(&'a Filter),
    Client(&'a Filter),
}

pub(super) async fn measure(client: &Client, count: u64, run: &mut Run) -> anyhow::Result<()> {
    super::create(client, TOPIC, 1, &[]).await?;
    Orders::new(count).append(client, TOPIC).await?;
    let header = Filter::new("type == 'order.paid'")?;
    let data = Filter::new("data.amount > 98")?;
    for (figure, site, wanted) in [
        (figure::RECORDS_PER_S, FilterSite::Unfiltered, count),
        (figure::HEADER_FILTER_PER_S, FilterSite::Node(&header), count / 100),
        (figure::HEADER_FILTER_CLIENT_PER_S, FilterSite::Client(&header), count / 100),
        (figure::DATA_FILTER_PER_S, FilterSite::Node(&data), count / 100),
        (figure::DATA_FILTER_CLIENT_PER_S, FilterSite::Client(&data), count / 100),
    ] {
        let mut took = Vec::new();
        for _ in 0..ROUNDS {
            let begun = Instant::now();
            ensure!(scan(client, count, site).await? == wanted, "a filter's result is wrong");
            took.push(begun.elapsed());
        }
        took.sort();
        run.set(figure, count as f64 / took[ROUNDS / 2].as_secs_f64());
    }
    Ok(client.admin().delete_topic(TOPIC).await?)
}

/// Returns the number of matching events.
async fn scan(client: &Client, end: u64, site: FilterSite<'_>) -> anyhow::Result<u64> {
    let is_wanted = |record: &&ConsumedRecord| {
        let FilterSite::Client(filter) = site else { return true };
        filter.evaluate(&Event::new(0, record.view())).is_ok_and(|verdict| verdict.is_wanted())
    };
    let mut offset = 0;
    let mut wanted = 0;
    while offset < end {
        let options =
            FetchOptions { level: quipu_client::ReadLevel::Committed, ..Default::default() };
        let fetched = match site {
            FilterSite::Node(filter) => {
                client.fetch_where((TOPIC, 0), offset, filter.text(), options).await?
            }
            FilterSite::Unfiltered | FilterSite::Client(_) => {
                client.fetch(TOPIC, 0, offset, options).await?
            }
        };
        wanted += fetched.records.iter().filter(is_wanted).count() as u64;
        offset = fetched.next_offset;
    }
    Ok(wanted)
}
