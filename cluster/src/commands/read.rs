//! `quipu read`: reads partitions concurrently, each in offset order, where `read_in_order` does
//! not apply or has given up.
//!
//! Without `--follow`, one task per partition fetches its range, slightly ahead of the printer.
//! With `--follow`, a consumer of the client library waits for new records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::{StreamExt as _, TryStreamExt as _};
use quipu_client::{
    Client, ConsumeError, ConsumedRecord, Consumer, ConsumerConfig, FetchOptions, Fetched,
    ReadError, ReadLevel, StartAt,
};
use quipu_command::args::{GlobalArgs, LevelArg};
use quipu_command::output::note;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::args::{DEFAULT_FORMAT, KEY_FORMAT, OnGap, POSITIONS_FORMAT, ReadArgs};
use crate::commands::printer::{self, Printer};
use crate::commands::{connect, keys, offsets, read_in_order};
use crate::left_out::LeftOutReport;

/// Fetched batches queued for printing, over all partitions. Each holds about [`FETCH_BYTES`].
const FETCHES_WAITING: usize = 8;

/// Partitions read concurrently. Each holds one fetched batch besides the queue.
const PARTITIONS_AT_ONCE: usize = 16;

/// Size limit of one fetch.
const FETCH_BYTES: u32 = 1 << 20;

/// Longest time that a fetch waits for records on a lagging replica.
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// A fetch that takes longer gets a note.
pub(super) const FETCH_LATE: Duration = Duration::from_secs(10);

/// The read fails if a replica makes no progress for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const MALFORMED_ADVICE: &str =
    "use --skip-malformed to continue behind a malformed batch";

pub(super) async fn run(global: &GlobalArgs, args: ReadArgs) -> anyhow::Result<()> {
    let default = if args.key.is_some() { KEY_FORMAT } else { DEFAULT_FORMAT };
    let default = if args.positions { POSITIONS_FORMAT } else { default };
    let format = printer::format(global.output, args.format.as_ref(), default)?;
    let client = connect(global).await?;
    let printer = &mut Printer::new(format, args.count);
    printer.shows_positions = args.positions;
    let left_out = LeftOutReport::of(&client);
    if read_in_order::is_required(&args)? {
        Box::pin(read_in_order::read_all(&client, &args, printer)).await?;
    } else {
        read_one_topic(&client, &args, printer, &left_out).await?;
    }
    if !printer.has_printed() {
        left_out.explain_empty_result();
    }
    Ok(())
}

async fn read_one_topic(
    client: &Client,
    args: &ReadArgs,
    printer: &mut Printer,
    left_out: &LeftOutReport,
) -> anyhow::Result<()> {
    let partitions = offsets::partitions(client, &args.topic, &args.partitions).await?;
    if let Some(key) = &args.key {
        return keys::read(client, args, key, printer, left_out).await;
    }
    let level = level(args.level.unwrap_or(LevelArg::Linearizable));
    // Resolve all ranges BEFORE reading, so that they end where the log ended at the command's
    // start.
    let mut ranges: BTreeMap<u32, Range<u64>> = futures::stream::iter(partitions)
        .map(|partition| async move {
            anyhow::Ok((partition, range(client, args, partition, level).await?))
        })
        .buffered(PARTITIONS_AT_ONCE)
        .try_collect()
        .await?;
    if Box::pin(read_in_order::read_while_possible(client, args, &mut ranges, printer)).await? {
        Ok(())
    } else if args.follow {
        follow(client, args, ranges, printer).await
    } else {
        read_to_end(client, args, (ranges, level), printer).await
    }
}

pub(super) fn level(arg: LevelArg) -> ReadLevel {
    match arg {
        LevelArg::Linearizable => ReadLevel::Linearizable,
        LevelArg::Committed => ReadLevel::Committed,
        LevelArg::Bounded(ms) => ReadLevel::Bounded(Duration::from_millis(ms.into())),
    }
}

async fn read_to_end(
    client: &Client,
    args: &ReadArgs,
    (ranges, level): (BTreeMap<u32, Range<u64>>, ReadLevel),
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let (queue, mut fetched) = mpsc::channel(FETCHES_WAITING);
    let permits = Arc::new(Semaphore::new(PARTITIONS_AT_ONCE));
    let mut readers = JoinSet::new();
    for (partition, range) in ranges {
        let reader = Reader {
            client: client.clone(),
            topic: args.topic.clone(),
            partition,
            range,
            options: FetchOptions {
                level,
                max_bytes: FETCH_BYTES,
                min_bytes: 1,
                max_wait: FETCH_WAIT,
                node: args.node,
            },
            filter: args.filter.clone(),
            on_gap: args.on_gap,
            skip_malformed: args.skip_malformed,
            queue: queue.clone(),
        };
        let permits = Arc::clone(&permits);
        readers.spawn(async move {
            let _permit = permits.acquire().await.context("nobody closes the semaphore")?;
            reader.run().await
        });
    }
    drop(queue);

    while !printer.is_done() {
        let mut records = match fetched.try_recv() {
            Ok(records) => records,
            Err(_) => {
                // Flush before blocking, so that output is not delayed while the queue is empty.
                printer.flush()?;
                let Some(records) = fetched.recv().await else { break };
                records
            }
        };
        if args.decode {
            printer.decode(client, &mut records).await?;
        }
        printer.look_up_and_print(client, &records).await?;
    }
    // Print the records read before a failure, and only then report it.
    printer.flush()?;
    if printer.is_done() {
        return Ok(());
    }
    while let Some(ended) = readers.join_next().await {
        ended.context("a reader panicked")??;
    }
    Ok(())
}

/// Hands the records of one partition's range to `take`, in order.
pub(super) async fn for_each_batch(
    client: &Client,
    (topic, partition): (&str, u32),
    range: Range<u64>,
    mut take: impl FnMut(Vec<ConsumedRecord>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (queue, mut fetched) = mpsc::channel(1);
    let reader = Reader {
        client: client.clone(),
        topic: topic.to_owned(),
        partition,
        range,
        options: FetchOptions {
            max_bytes: FETCH_BYTES,
            min_bytes: 1,
            max_wait: FETCH_WAIT,
            ..FetchOptions::default()
        },
        filter: None,
        on_gap: OnGap::Start,
        skip_malformed: false,
        queue,
    };
    let taken = async {
        while let Some(records) = fetched.recv().await {
            take(records)?;
        }
        Ok(())
    };
    tokio::try_join!(reader.run(), taken).map(drop)
}

/// Resolves `--from` and `--to` to the offset range of a partition.
async fn range(
    client: &Client,
    args: &ReadArgs,
    partition: u32,
    level: ReadLevel,
) -> anyhow::Result<Range<u64>> {
    if args.follow {
        return Ok(
            offsets::resolve(client, &args.topic, partition, args.from).await?.offset..u64::MAX
        );
    }
    // Weaker levels use the replica's own bounds, because the partition may have no leader.
    let bounds = match level {
        ReadLevel::Linearizable => None,
        ReadLevel::Committed | ReadLevel::Bounded(_) => {
            Some(bounds(client, args, partition, level).await?)
        }
    };
    let resolve = async |position| {
        let known = |bounds| offsets::known(&args.topic, partition, position, bounds);
        let found = match bounds.and_then(known) {
            Some(known) => known,
            None => offsets::resolve(client, &args.topic, partition, position).await,
        };
        found.map(|found| found.offset)
    };
    Ok(resolve(args.from).await?..resolve(args.to).await?)
}

/// Returns the log start offset and high watermark of the serving replica, which may be lagging.
async fn bounds(
    client: &Client,
    args: &ReadArgs,
    partition: u32,
    level: ReadLevel,
) -> Result<(u64, u64), ReadError> {
    let options = FetchOptions { level, max_bytes: 1, node: args.node, ..Default::default() };
    // Fetch beyond the end, so that no batch is read.
    match client.fetch(&args.topic, partition, u64::MAX, options).await {
        Ok(fetched) => Ok((fetched.log_start_offset, fetched.high_watermark)),
        Err(ReadError::OffsetOutOfRange { log_start_offset, high_watermark, .. }) => {
            Ok((log_start_offset, high_watermark))
        }
        Err(error) => Err(error),
    }
}

/// Fetches one partition's range and queues the records for printing.
struct Reader {
    client: Client,
    topic: String,
    partition: u32,
    range: Range<u64>,
    options: FetchOptions,
    filter: Option<String>,
    on_gap: OnGap,
    skip_malformed: bool,
    queue: mpsc::Sender<Vec<ConsumedRecord>>,
}

impl Reader {
    async fn run(self) -> anyhow::Result<()> {
        let mut next = self.range.start;
        let mut progress_at = Instant::now();
        while next < self.range.end {
            let fetched = match self.fetch(next).await {
                Err(ReadError::OffsetOutOfRange { log_start_offset, .. })
                    if self.on_gap == OnGap::Start && log_start_offset > next =>
                {
                    let topic = &self.topic;
                    let partition = self.partition;
                    note(&format!(
                        "{topic}/{partition}: missed {} records, which retention has deleted; \
                         continuing at offset {log_start_offset}",
                        log_start_offset - next
                    ));
                    next = log_start_offset;
                    continue;
                }
                Err(error @ ReadError::Corrupt { .. }) => {
                    next = self.skip_malformed_batch(next, error).await?;
                    continue;
                }
                fetched => fetched?,
            };
            if fetched.next_offset == next {
                if progress_at.elapsed() > PROGRESS_TIMEOUT {
                    anyhow::ensure!(
                        fetched.high_watermark <= next,
                        "an open transaction holds {}/{} back; see `quipu \
                         transaction ls`, or wait for it with --follow",
                        self.topic,
                        self.partition
                    );
                    bail!(
                        "node {} has been at offset {next} of {}/{} for {} s; the end is {}",
                        fetched.served_by,
                        self.topic,
                        self.partition,
                        PROGRESS_TIMEOUT.as_secs(),
                        self.range.end
                    );
                }
                continue;
            }
            progress_at = Instant::now();
            next = fetched.next_offset;
            let mut records = fetched.records;
            records.retain(|record| record.offset < self.range.end);
            if self.queue.send(records).await.is_err() {
                // The printer has reached `--count`.
                return Ok(());
            }
        }
        Ok(())
    }

    /// Says so if the answer is late, because the client repeats a failed fetch for a long time.
    async fn fetch(&self, offset: u64) -> Result<Fetched, ReadError> {
        let (topic, partition, options) = (&self.topic, self.partition, self.options.clone());
        let mut fetch = pin!(async {
            match &self.filter {
                Some(filter) => {
                    self.client.fetch_where((topic, partition), offset, filter, options).await
                }
                None => self.client.fetch(topic, partition, offset, options).await,
            }
        });
        if let Ok(fetched) = timeout(FETCH_LATE, &mut fetch).await {
            return fetched;
        }
        note(&format!("{topic}/{partition}: offset {offset} is late; see `quipu cluster health`"));
        fetch.await
    }

    /// Handles a corrupt batch at `offset`: returns the offset after it with `--skip-malformed`,
    /// and otherwise fails.
    async fn skip_malformed_batch(&self, offset: u64, error: ReadError) -> anyhow::Result<u64> {
        let topic = &self.topic;
        let partition = self.partition;
        let options = self.options.clone();
        let end = self.client.malformed_batch_end(topic, partition, offset, options).await?;
        let Some(end) = end else { bail!("{topic}/{partition}: {error}") };
        if !self.skip_malformed {
            bail!("{topic}/{partition}: {error}; {MALFORMED_ADVICE}, at offset {end}");
        }
        note(&format!("{topic}/{partition}: {error}; continuing at offset {end}"));
        Ok(end)
    }
}

async fn follow(
    client: &Client,
    args: &ReadArgs,
    ranges: BTreeMap<u32, Range<u64>>,
    printer: &mut Printer,
) -> anyhow::Result<()> {
    let config = ConsumerConfig {
        level: level(args.level.unwrap_or(LevelArg::Committed)),
        node: args.node,
        out_of_range: args.on_gap.into(),
        ..Default::default()
    };
    let mut consumer: Consumer = match &args.filter {
        Some(filter) => client.consumer_where(filter, config)?,
        None => client.consumer(config)?,
    };
    consumer.on_missed(|missed| note(&missed.to_string()));
    if args.skip_malformed {
        consumer.skip_malformed();
    }
    let start =
        |(at, range): (u32, Range<u64>)| (args.topic.clone(), at, StartAt::Offset(range.start));
    consumer.assign(ranges.into_iter().map(start).collect()).await?;
    if args.partitions.is_empty() {
        consumer.follow_topic(&args.topic);
    }
    while !printer.is_done() {
        let Some(records) = consumer.next_batch().await else { break };
        let mut records = match records {
            Err(error) if error.retriable() => {
                note(&format!("{error}; trying again"));
                continue;
            }
            Err(error @ ConsumeError::Read { source: ReadError::Corrupt { .. }, .. })
                if !args.skip_malformed =>
            {
                return Err(anyhow::Error::from(error).context(MALFORMED_ADVICE));
            }
            records => records?,
        };
        if args.decode {
            printer.decode(client, &mut records).await?;
        }
        printer.look_up_and_print(client, &records).await?;
        // Flush each batch, because the user is waiting for it.
        printer.flush()?;
    }
    printer.flush()
}
