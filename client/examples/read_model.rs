//! A read model: the balances of accounts in SQLite, made from their events.
//!
//! The offsets are stored in the same transaction as the balances, so a crash neither loses an
//! event nor counts one twice. A reader can wait for a version, to see what it has just written. A
//! new model is built from the start while the old one serves. Needs a cluster; its addresses are
//! the arguments, or 127.0.0.1:9400.
//!
//! ```text
//! cargo run -p quipu-client --example read_model -- 127.0.0.1:9400
//! ```

#![allow(clippy::print_stdout, reason = "an example shows what it does")]
#![allow(unreachable_pub, missing_docs, reason = "a test of the repository runs it, too")]

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quipu_client::{
    AdminError, AppendOptions, Client, ClientConfig, ConsumedRecord, Consumer, ConsumerConfig,
    NewEvent, NewTopic, OutOfRange, Position, ReadKeyOptions, StartAt,
};
use rusqlite::{Connection, OptionalExtension as _};
use tokio::sync::watch;
use tokio::task::{JoinHandle, block_in_place};

const TOPIC: &str = "accounts";
const WAIT_MAX: Duration = Duration::from_secs(30);

const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, balance INT, version INT);
    CREATE TABLE IF NOT EXISTS offsets (part INT PRIMARY KEY, next INT);";

const BOOK: &str = "
    INSERT INTO accounts VALUES (?1, ?2 ->> 'amount', 1)
    ON CONFLICT DO UPDATE SET balance = balance + excluded.balance, version = version + 1";

/// One database, and the task that keeps it up to date with the topic.
struct ReadModel {
    database: Connection,
    /// Changes with each transaction.
    commits: watch::Receiver<()>,
    projection: JoinHandle<Result<()>>,
}

impl ReadModel {
    /// Resumes from the offsets in the file; a new file starts at the beginning.
    async fn open(client: &Client, file: &Path) -> Result<ReadModel> {
        let database = Connection::open(file)?;
        database.execute_batch(SCHEMA)?;
        let mut starts = Vec::new();
        for partition in 0..client.partition_count(TOPIC).await? {
            let start = StartAt::Offset(next_offset(&database, partition)?);
            starts.push((TOPIC.to_owned(), partition, start));
        }
        // Without the events that retention has deleted, the balances would be wrong.
        let config = ConsumerConfig { out_of_range: OutOfRange::Error, ..Default::default() };
        let mut consumer = client.consumer(config)?;
        consumer.assign(starts).await?;
        let (committed, commits) = watch::channel(());
        let projection = tokio::spawn(project(consumer, Connection::open(file)?, committed));
        Ok(ReadModel { database, commits, projection })
    }

    /// The balance of an account, as soon as the model has this version of it or a later one.
    async fn balance(&mut self, name: &str, version: u64) -> Result<i64> {
        let query = "SELECT balance FROM accounts WHERE name = ? AND version >= ?";
        self.wait(|database| {
            database.query_row(query, (name, version), |row| row.get(0)).optional()
        })
        .await
    }

    /// Waits until the model has all events that are in the topic now.
    async fn catch_up(&mut self, client: &Client) -> Result<()> {
        for partition in 0..client.partition_count(TOPIC).await? {
            let end = client.list_offsets(TOPIC, partition, Position::Latest).await?.offset;
            self.wait(|database| Ok((next_offset(database, partition)? >= end).then_some(())))
                .await?;
        }
        Ok(())
    }

    async fn wait<T>(
        &mut self,
        look: impl Fn(&Connection) -> rusqlite::Result<Option<T>>,
    ) -> Result<T> {
        loop {
            if let Some(found) = look(&self.database)? {
                return Ok(found);
            }
            if tokio::time::timeout(WAIT_MAX, self.commits.changed()).await?.is_err() {
                (&mut self.projection).await??;
            }
        }
    }

    /// Stops the projection between two transactions, as a crash would.
    async fn stop(self) {
        self.projection.abort();
        drop(self.projection.await);
    }
}

/// Applies events to the database until an error occurs.
async fn project(
    mut consumer: Consumer,
    mut database: Connection,
    committed: watch::Sender<()>,
) -> Result<()> {
    loop {
        match consumer.next_batch().await.context("no partition is left")? {
            Err(error) if error.retriable() => {}
            events => block_in_place(|| book(&mut database, &events?))?,
        }
        committed.send_replace(());
    }
}

/// Books events of one partition and stores the next offset, in one transaction.
fn book(database: &mut Connection, events: &[ConsumedRecord]) -> Result<()> {
    let transaction = database.transaction()?;
    for event in events {
        let [name, data] =
            [&event.key, &event.value].map(|field| field.as_deref().unwrap_or_default());
        transaction
            .prepare_cached(BOOK)?
            .execute([str::from_utf8(name)?, str::from_utf8(data)?])?;
    }
    let last = events.last().context("a batch is never empty")?;
    transaction.execute("REPLACE INTO offsets VALUES (?, ?)", (last.partition, last.offset + 1))?;
    Ok(transaction.commit()?)
}

fn next_offset(database: &Connection, partition: u32) -> rusqlite::Result<u64> {
    let query = "SELECT coalesce(max(next), 0) FROM offsets WHERE part = ?";
    database.query_row(query, [partition], |row| row.get(0))
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut nodes: Vec<String> = std::env::args().skip(1).collect();
    if nodes.is_empty() {
        nodes.push("127.0.0.1:9400".to_owned());
    }
    run(nodes).await
}

/// Deposits while the model is restarted and rebuilt.
pub async fn run(nodes: Vec<String>) -> Result<()> {
    let client = Client::connect(ClientConfig::new(nodes)).await?;
    let mut topic = NewTopic::new(TOPIC, 3);
    topic.configs.insert("keys".to_owned(), "indexed".to_owned());
    match client.admin().create_topic(topic).await {
        Ok(_) | Err(AdminError::TopicExists { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let folder = tempfile::tempdir()?;
    let [old, new] = ["old.db", "new.db"].map(|name| folder.path().join(name));

    let mut serving = ReadModel::open(&client, &old).await?;
    deposit(&client, &mut serving, "at first").await?;
    serving.stop().await;
    let mut serving = ReadModel::open(&client, &old).await?;
    deposit(&client, &mut serving, "after a restart").await?;

    let mut rebuilt = ReadModel::open(&client, &new).await?;
    tokio::try_join!(rebuilt.catch_up(&client), deposit(&client, &mut serving, "meanwhile"))?;
    std::mem::replace(&mut serving, rebuilt).stop().await;
    deposit(&client, &mut serving, "rebuilt").await?;
    serving.stop().await;
    Ok(())
}

/// Deposits 10 into two accounts, and reads balances that include the deposits.
async fn deposit(client: &Client, model: &mut ReadModel, when: &str) -> Result<()> {
    for name in ["ann", "bob"] {
        let account = client.read_key(TOPIC, name, ReadKeyOptions::default()).await?;
        let event = NewEvent::new("/bank", "deposited").subject(name).json(r#"{"amount":10}"#);
        client
            .append(TOPIC, account.partition, vec![event.into()], AppendOptions::default())
            .await?;
        let version = account.version + 1;
        let balance = model.balance(name, version).await?;
        println!("{when}: {name} has {balance} at version {version}");
        ensure!(balance == 10 * i64::try_from(version)?, "an event was lost or counted twice");
    }
    Ok(())
}
