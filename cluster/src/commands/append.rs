//! `quipu append`: appends records from a file or a pipe.
//!
//! A pipe may stay open for months, so problems are reported when they occur: invalid input here,
//! and rejected records and stalls in `crate::deliveries`.

mod atomic;
mod versions;

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use quipu_client::{
    AppendRecord, Client, ClientConfig, Compression, ProduceRecord, Producer, ProducerConfig, Topic,
};
use quipu_command::args::{CompressionArg, GlobalArgs};
use quipu_command::failure::{self, CommandError, usage};
use quipu_command::interrupts::{FINAL_REQUEST_TIMEOUT, Interrupts};
use quipu_command::latency::{Latencies, per_second, seconds};
use quipu_command::output::live::progress;
use quipu_command::output::table::{Column, grouped, table};
use quipu_command::output::{note, print, print_error, print_json};
use tokio::io::{AsyncBufRead, BufReader};
use tokio::time::{Instant, sleep, timeout};

use self::versions::{append_if, version_after};
use crate::args::{AppendArgs, InputArg};
use crate::commands::{connect_with, is_json, nodes, offsets};
use crate::deliveries::{Deliveries, OffsetSpan, STALL_REPORT_AFTER, Summary, Tally};
use crate::input::{Input, InputError, Parsed, Placement, record_of};

/// Size of the read buffer for the file or stdin.
const READ_BYTES: usize = 256 << 10;

/// Pause between attempts to connect to the cluster.
const CONNECT_PAUSE: Duration = Duration::from_millis(500);

type Bytestream = Box<dyn AsyncBufRead + Unpin + Send>;

pub(super) async fn run(global: &GlobalArgs, args: AppendArgs) -> anyhow::Result<()> {
    if let Err(why) = args.check() {
        return usage(why);
    }
    let mut interrupts = Interrupts::listen()?;
    let input = open(args.file.as_deref()).await?;
    let extension = args.file.as_deref().and_then(Path::extension).filter(|_| args.input.is_none());
    if extension.is_some_and(|extension| extension.eq_ignore_ascii_case("csv")) {
        note("each line becomes a record as it is; -i csv makes JSON objects of a table's rows");
    }
    let input = Input::new(input, &args);
    let records = Records { input, args: &args, consumed: 0, blank: 0, keys: Keys::None };
    let (client, topic) = tokio::select! {
        client = connect_with_retry(global, &args) => client?,
        () = interrupts.next() => return Err(CommandError::Interrupted.into()),
    };
    if !args.is_one_call() {
        return append_all(global, &client, &topic, records, interrupts).await;
    }
    let appending = async {
        if args.atomic.is_on {
            atomic::append(global, &client, &topic, records).await
        } else {
            append_if(global, &client, &topic, records).await
        }
    };
    tokio::select! {
        ended = appending => ended,
        () = interrupts.next() => Err(CommandError::Interrupted.into()),
    }
}

async fn open(file: Option<&Path>) -> anyhow::Result<Bytestream> {
    let Some(path) = file.filter(|path| *path != Path::new("-")) else {
        return Ok(Box::new(BufReader::with_capacity(READ_BYTES, tokio::io::stdin())));
    };
    let file = tokio::fs::File::open(path)
        .await
        .with_context(|| format!("can't read {}", path.display()))?;
    Ok(Box::new(BufReader::with_capacity(READ_BYTES, file)))
}

/// Connects to the cluster, retrying for up to `--delivery-timeout` if that is given.
async fn connect_with_retry(
    global: &GlobalArgs,
    args: &AppendArgs,
) -> anyhow::Result<(Client, Topic)> {
    let retry_timeout = args.delivery_timeout.unwrap_or_default();
    let began = Instant::now();
    let mut is_reported = false;
    loop {
        let error = match connect_once(global, args).await {
            Err(error) if failure::is_retriable(&error) && began.elapsed() < retry_timeout => error,
            found => return found,
        };
        if !std::mem::replace(&mut is_reported, true) {
            note(&format!("waiting for the cluster: {}", failure::text(&error)));
        }
        sleep(CONNECT_PAUSE).await;
    }
}

/// Connects and checks that the topic exists, so that an unknown topic is one error instead of one
/// per line.
async fn connect_once(global: &GlobalArgs, args: &AppendArgs) -> anyhow::Result<(Client, Topic)> {
    let connecting = async {
        let mut config = ClientConfig::new(nodes(global)?);
        if let Some(timeout) = args.delivery_timeout.filter(|_| args.is_one_call()) {
            config.retry_timeout = timeout.min(Duration::from_hours(24));
        }
        let client = connect_with(global, config).await?;
        match args.partition {
            Some(partition) => {
                offsets::partitions(&client, &args.topic, &[partition]).await?;
            }
            None => {
                client.partition_count(&args.topic).await?;
            }
        }
        let topic = client.admin().describe_topic(&args.topic).await?;
        Ok((client, topic))
    };
    let mut connecting = std::pin::pin!(connecting);
    if let Ok(found) = timeout(STALL_REPORT_AFTER, &mut connecting).await {
        return found;
    }
    note(&format!("waiting for a node that knows the partitions of {}", args.topic));
    connecting.await
}

/// Parses the input into records, honoring `--skip`.
struct Records<'a> {
    input: Input<Bytestream>,
    args: &'a AppendArgs,
    /// Records returned or skipped so far: the value of `--skip` that resumes after them.
    consumed: u64,
    /// Empty lines that became records.
    blank: u64,
    keys: Keys,
}

/// The keys of the records so far.
enum Keys {
    /// There was no record yet.
    None,
    One(Bytes),
    /// They differ, or a record has none.
    Several,
}

impl Records<'_> {
    /// Returns the next record and the line on which it starts.
    async fn next(&mut self) -> Result<Option<(u64, Parsed)>, InputError> {
        while let Some(item) = self.input.next().await? {
            if self.consumed >= self.args.skip {
                let record = record_of(&item.bytes, self.args)
                    .map_err(|error| InputError::new(item.line, failure::text(&error)))?;
                self.consumed += 1;
                self.blank += u64::from(item.bytes.is_empty());
                match (&self.keys, &record.record.key) {
                    (Keys::None, Some(key)) => self.keys = Keys::One(key.clone()),
                    (Keys::One(first), Some(key)) if first == key => {}
                    _ => self.keys = Keys::Several,
                }
                return Ok(Some((item.line, record)));
            }
            self.consumed += 1;
        }
        Ok(None)
    }

    /// The key of all records, if they have the same.
    fn only_key(&self) -> Option<Bytes> {
        if let Keys::One(key) = &self.keys { Some(key.clone()) } else { None }
    }

    /// Warns of likely mistakes: empty input from a failed export, or blank lines left by an
    /// editor.
    fn note_blanks(&self) {
        match (self.consumed, self.blank) {
            (0, _) => note("the input is empty"),
            (_, 0) => {}
            (_, blank) if self.args.form() == InputArg::Lines => {
                note(&format!("blank lines, appended as records without text: {blank}"))
            }
            (_, _) => {}
        }
    }
}

/// Why reading the input stopped.
enum End {
    Whole,
    Faulty,
    Interrupted,
}

/// Appends all records through a producer, in input order.
async fn append_all(
    global: &GlobalArgs,
    client: &Client,
    topic: &Topic,
    mut records: Records<'_>,
    mut interrupts: Interrupts,
) -> anyhow::Result<()> {
    let args = records.args;
    let defaults = ProducerConfig::default();
    let producer = client.producer(ProducerConfig {
        linger: Duration::from_millis(args.linger_ms),
        in_flight: args.in_flight.into(),
        compression: compression(args.compression),
        delivery_timeout: args.delivery_timeout.unwrap_or(defaults.delivery_timeout),
        ..defaults
    })?;
    let mut placement = placement(topic, args);
    let bar = progress(None);
    let deliveries = Deliveries::start(client.clone(), bar.clone());
    let started = Instant::now();
    let sending = send_all(&producer, &mut records, &mut placement, &mut interrupts, &deliveries);
    let mut end = match sending.await {
        Ok(end) => end,
        Err(error) => {
            let from_here = match records.consumed {
                0 => "nothing was appended".to_owned(),
                consumed => {
                    format!("from here on nothing was appended; continue with --skip {consumed}")
                }
            };
            bar.suspend(|| print_error(&format!("{error} ({from_here})")));
            End::Faulty
        }
    };
    if !matches!(end, End::Interrupted) {
        tokio::select! {
            () = producer.flush() => {}
            () = interrupts.next() => end = End::Interrupted,
        }
    }
    let is_settled = match end {
        End::Interrupted => timeout(FINAL_REQUEST_TIMEOUT, producer.flush()).await.is_ok(),
        End::Whole | End::Faulty => true,
    };
    let tally = if is_settled { deliveries.finish().await } else { deliveries.abandon().await };
    bar.finish_and_clear();
    let mut summary = tally.summary(started.elapsed());
    if !matches!(end, End::Interrupted) {
        summary.version = version_after(client, topic, records.only_key(), &summary).await;
    }
    report(global, &summary)?;
    if tally.repeated > 0 {
        note_repeats(topic, &grouped(tally.repeated));
    }
    if let Some(mismatch) = placement.as_ref().and_then(Placement::mismatch) {
        note(&mismatch);
    }
    conclude(&end, &records, &tally)
}

/// Prints how to resume, and selects the exit code.
fn conclude(end: &End, records: &Records<'_>, tally: &Tally) -> anyhow::Result<()> {
    match end {
        End::Interrupted => {
            if records.consumed > 0 {
                let consumed = records.consumed;
                note(&format!(
                    "to continue after the last record that was sent, use --skip {consumed}"
                ));
            }
            Err(CommandError::Interrupted.into())
        }
        End::Faulty => Err(CommandError::Reported.into()),
        End::Whole => {
            records.note_blanks();
            failures(tally)
        }
    }
}

/// Returns the mapping that restores exported records to their partitions, if it applies.
fn placement(topic: &Topic, args: &AppendArgs) -> Option<Placement> {
    let applies = args.form() == InputArg::Json && !args.repartition && args.partition.is_none();
    let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    applies.then(|| Placement::new(count, has_setting(topic, "keys", "indexed")))
}

fn has_setting(topic: &Topic, name: &str, value: &str) -> bool {
    topic.configs.get(name).is_some_and(|set| set == value)
}

fn note_repeats(topic: &Topic, count: &str) {
    note(&format!("sent more than once, and stored once: {count}"));
    if has_setting(topic, "ids", "unique") && !has_setting(topic, "ids.scope", "source") {
        note("this topic compares only ids, so events of different sources can count as repeats");
    }
}

/// Sends records to the producer until the input ends or an interrupt arrives.
async fn send_all(
    producer: &Producer,
    records: &mut Records<'_>,
    placement: &mut Option<Placement>,
    interrupts: &mut Interrupts,
    deliveries: &Deliveries,
) -> Result<End, InputError> {
    let AppendArgs { topic, partition, .. } = records.args;
    while !interrupts.has_arrived() {
        let next = tokio::select! {
            biased;
            next = records.next() => next?,
            () = interrupts.next() => break,
        };
        let Some((line, Parsed { record, partition: exported, .. })) = next else {
            return Ok(End::Whole);
        };
        let restored = placement.as_mut().zip(exported);
        let restored = restored.and_then(|(to, exported)| to.partition_of(&record, exported));
        let AppendRecord { key, value, headers, timestamp_ms } = record;
        let topic = topic.clone();
        let partition = partition.or(restored);
        let record = ProduceRecord { topic, partition, key, value, headers, timestamp_ms };
        let at = Instant::now();
        let delivery = tokio::select! {
            biased;
            delivery = producer.send(record) => delivery,
            () = interrupts.next() => {
                // The record was still waiting for buffer space, so it was not sent.
                records.consumed -= 1;
                break;
            }
        };
        deliveries.add(line, at, delivery).await;
    }
    Ok(End::Interrupted)
}

pub(super) fn compression(arg: CompressionArg) -> Compression {
    match arg {
        CompressionArg::None => Compression::None,
        CompressionArg::Lz4 => Compression::Lz4,
        CompressionArg::Zstd => Compression::Zstd,
    }
}

fn summary_of_one_call(
    count: u64,
    spans: impl IntoIterator<Item = (String, OffsetSpan)>,
    elapsed: Duration,
) -> Summary {
    let mut latencies = Latencies::default();
    latencies.record(elapsed);
    Summary {
        version: None,
        records: count,
        acked: count,
        failed: 0,
        partitions: spans.into_iter().collect(),
        seconds: seconds(elapsed),
        records_per_s: per_second(count, elapsed),
        p50_ms: latencies.percentile_ms(0.5),
        p99_ms: latencies.percentile_ms(0.99),
    }
}

fn report(global: &GlobalArgs, summary: &Summary) -> anyhow::Result<()> {
    if is_json(global) {
        return print_json(summary);
    }
    print(summary_text(summary).as_bytes())
}

fn summary_text(summary: &Summary) -> String {
    let mut text = format!(
        "records {}, acked {}, failed {}\n{} s, {} records/s, p50 {} ms, p99 {} ms\n",
        grouped(summary.records),
        grouped(summary.acked),
        grouped(summary.failed),
        summary.seconds,
        summary.records_per_s,
        summary.p50_ms,
        summary.p99_ms
    );
    if !summary.partitions.is_empty() {
        let columns =
            [Column::Number("partition"), Column::Number("first"), Column::Number("last")];
        let mut spans: Vec<_> = summary.partitions.iter().collect();
        spans.sort_by_key(|(partition, _)| partition.parse::<u32>().unwrap_or(u32::MAX));
        let rows = spans.into_iter().map(|(partition, span)| {
            vec![partition.clone(), grouped(span.first), grouped(span.last)]
        });
        text.push_str(&table(&columns, rows));
    }
    text.extend(summary.version.map(|version| format!("version {version}\n")));
    text
}

/// Selects the exit code. Each failed record has already been reported.
fn failures(tally: &Tally) -> anyhow::Result<()> {
    match (tally.failed(), tally.any_unknown) {
        (0, _) => Ok(()),
        (_, true) => Err(CommandError::ReportedUnknown.into()),
        (_, false) => Err(CommandError::Reported.into()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use expect_test::expect;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::deliveries::OffsetSpan;

    fn args(line: &str) -> AppendArgs {
        let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
        let Command::Append(args) = cli.command else { panic!("not append") };
        args
    }

    fn made(line: &'static str, of: &str) -> Result<AppendRecord, String> {
        let line = Bytes::from_static(line.as_bytes());
        record_of(&line, &args(of)).map(|parsed| parsed.record).map_err(|error| error.to_string())
    }

    #[test]
    fn a_line_is_the_value_and_the_key_is_given_or_found() {
        let plain = made("hello ", "quipu append t").unwrap();
        assert_eq!(plain, AppendRecord::new("hello "));
        let consumed = made("hello", "quipu append t --key k").unwrap();
        assert_eq!(consumed.key.as_deref(), Some(&b"k"[..]));
        let found = made(r#"{"a":"x"}"#, "quipu append t --key-path .a").unwrap();
        assert_eq!(found.key.as_deref(), Some(&b"x"[..]));
        assert_eq!(found.value.as_deref(), Some(&br#"{"a":"x"}"#[..]));
    }

    #[test]
    fn an_event_takes_its_key_from_the_whole_line() {
        let line =
            r#"{"specversion":"1.0","id":"1","source":"s","type":"t","subject":"k","data":1}"#;
        let event = made(line, "quipu append t --cloudevents --key-path .subject").unwrap();
        assert_eq!(event.key.as_deref(), Some(&b"k"[..]));
        assert_eq!(event.value.as_deref(), Some(&b"1"[..]));
        assert!(made("x", "quipu append t --cloudevents").unwrap_err().contains("not a JSON"));
    }

    #[test]
    fn the_summary_lists_partitions_by_number() {
        let span = |first, last| OffsetSpan { first, last };
        let summary = Summary {
            records: 12_134,
            acked: 12_134,
            failed: 0,
            partitions: [("10".to_owned(), span(0, 5)), ("2".to_owned(), span(7, 2_010))].into(),
            seconds: 0.84,
            records_per_s: 14_445.2,
            p50_ms: 3.1,
            p99_ms: 12.4,
            version: None,
        };
        expect![[r#"
            records 12,134, acked 12,134, failed 0
            0.84 s, 14445.2 records/s, p50 3.1 ms, p99 12.4 ms
            PARTITION  FIRST   LAST
                    2      7  2,010
                   10      0      5
        "#]]
        .assert_eq(&summary_text(&summary));
    }
}
