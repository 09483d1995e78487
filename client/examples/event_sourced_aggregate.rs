//! An event-sourced aggregate: load it by key, decide, and append if it has not changed.
//!
//! A `Repository` does all three. A writer that loses the race loads the new events and decides
//! again, so no update is lost and no rule is broken. Needs a cluster; its addresses are the
//! arguments, or 127.0.0.1:9400.
//!
//! ```text
//! cargo run -p quipu-client --example event_sourced_aggregate -- 127.0.0.1:9400
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it does")]
#![allow(unreachable_pub, missing_docs, reason = "a test of the repository runs it, too")]

use anyhow::{Result, ensure};
use bytes::Bytes;
use quipu_client::{
    AdminError, Aggregate, Client, ClientConfig, ConsumedRecord, Moment, NewEvent, NewTopic,
    Repository, RepositoryError, Snapshots,
};

const TOPIC: &str = "stock";
const SNAPSHOTS: &str = "stock-snapshots";
const KEY: &str = "warehouse-1/apples";
const WRITERS: u64 = 16;
const ORDERS_EACH: u64 = 5;
const APPLES: i64 = 60;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stock {
    pub apples: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum StockError {
    #[error("the apples are sold out")]
    SoldOut,
    #[error("its data is no number")]
    Unreadable,
}

impl Aggregate for Stock {
    type Error = StockError;

    fn apply(&mut self, event: &ConsumedRecord) -> Result<(), StockError> {
        self.apples += event.value.as_deref().and_then(number).ok_or(StockError::Unreadable)?;
        Ok(())
    }

    fn snapshot(&self) -> Option<Bytes> {
        Some(self.apples.to_string().into())
    }

    fn restored(&self, snapshot: &[u8]) -> Option<Stock> {
        Some(Stock { apples: number(snapshot)? })
    }
}

/// The commands. Each checks a rule, and returns the resulting events.
impl Stock {
    fn fill_up(&self) -> Result<Vec<NewEvent>, StockError> {
        let missing = APPLES - self.apples;
        Ok(vec![NewEvent::new("/warehouse", "apples.delivered").json(missing.to_string())])
    }

    fn take_one(&self) -> Result<Vec<NewEvent>, StockError> {
        if self.apples < 1 {
            return Err(StockError::SoldOut);
        }
        Ok(vec![NewEvent::new("/shop", "apples.taken").json("-1")])
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut nodes: Vec<String> = std::env::args().skip(1).collect();
    if nodes.is_empty() {
        nodes.push("127.0.0.1:9400".to_owned());
    }
    run(nodes).await
}

/// Runs sixteen concurrent writers on one aggregate.
pub async fn run(nodes: Vec<String>) -> Result<()> {
    let client = Client::connect(ClientConfig::new(nodes)).await?;
    for name in [TOPIC, SNAPSHOTS] {
        let mut topic = NewTopic::new(name, 3);
        topic.configs.insert("keys".to_owned(), "indexed".to_owned());
        match client.admin().create_topic(topic).await {
            Ok(_) | Err(AdminError::TopicExists { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let snapshots = Snapshots { topic: SNAPSHOTS.into(), name: "stock-1".into(), every: 20 };
    let stocks = Repository::new(&client, TOPIC, Stock::default()).with_snapshots(snapshots);
    let delivered = stocks.execute(KEY, Stock::fill_up).await? + 1;

    let writers = (0..WRITERS).map(|_| tokio::spawn(writer(stocks.clone())));
    let mut taken = 0;
    for writer in writers.collect::<Vec<_>>() {
        taken += writer.await??;
    }
    let stock = stocks.load(KEY, Moment::Now).await?;
    let (events, left) = (stock.version - delivered, stock.state.apples);
    println!("{WRITERS} writers: {taken} apples taken, {events} events, {left} left");
    // A lost update would show as an apple given out twice, or as a missing event.
    ensure!(events == taken && i64::try_from(taken)? == APPLES && left == 0, "an update was lost");
    Ok(())
}

/// Orders one apple at a time, and returns how many it got.
async fn writer(stocks: Repository<Stock>) -> Result<u64> {
    for taken in 0..ORDERS_EACH {
        match stocks.execute_speculatively(KEY, Stock::take_one).await {
            Ok(_) => {}
            Err(RepositoryError::Refused(StockError::SoldOut)) => return Ok(taken),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(ORDERS_EACH)
}

fn number(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok()
}
