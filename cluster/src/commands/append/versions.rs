//! The part of `quipu append` that is about versions: conditional appends, and the version that a
//! key has afterwards.

use anyhow::ensure;
use bytes::Bytes;
use quipu_client::{AppendOptions, Client, KeyVersion, ReadKeyOptions, TagCondition, Topic};
use quipu_command::args::GlobalArgs;
use quipu_command::interrupts::FINAL_REQUEST_TIMEOUT;
use tokio::time::{Instant, timeout};

use super::{Records, compression, has_setting, note_repeats, report, summary_of_one_call};
use crate::args::ItemsArg;
use crate::deliveries::{OffsetSpan, Summary};
use crate::input::Parsed;

/// Appends all records as one atomic batch, if their conditions hold.
pub(super) async fn append_if(
    global: &GlobalArgs,
    client: &Client,
    topic: &Topic,
    mut input: Records<'_>,
) -> anyhow::Result<()> {
    let args = input.args;
    let mut records = Vec::new();
    let mut bytes = 0;
    while let Some((line, Parsed { record, .. })) = input.next().await? {
        bytes += record.value.as_ref().map_or(0, Bytes::len);
        if bytes > quipu_batch::DECOMPRESSED_BYTES_MAX {
            anyhow::bail!(
                "an append on a condition is one batch, and from line {line} on there is more \
                 than a batch can hold; nothing was appended"
            );
        }
        records.push(record);
    }
    if records.is_empty() {
        anyhow::bail!("there are no records to append");
    }
    let key = input.only_key();
    ensure!(
        key.is_some() || args.expect_version.is_none(),
        "--expect-version needs one key, but --key-path or -K gives several; nothing was appended"
    );
    let expected = key.clone().zip(args.expect_version);
    let partition = match args.partition {
        Some(partition) => partition,
        None if !args.tagging.unless.is_empty() => 0,
        None => client.partition_of_key(&args.topic, &key.clone().unwrap_or_default()).await?,
    };
    let condition = AppendOptions {
        expect_end_offset: args.expect_end,
        expect_versions: Vec::from_iter(
            expected.map(|(key, version)| KeyVersion::new(key, version)),
        ),
        compression: compression(args.compression),
        ..Default::default()
    };
    let started = Instant::now();
    let count = u64::try_from(records.len())?;
    let appended = if args.tagging.unless.is_empty() {
        client.append_raw(&args.topic, partition, records, condition).await?
    } else {
        let query = ItemsArg::query(&args.tagging.unless);
        let from_offset = args.tagging.from_offset.unwrap_or(0);
        let token = args.tagging.query_token.clone().map(Into::into);
        let tags = TagCondition { query, from_offset, token };
        Box::pin(client.append_if(&args.topic, records, &tags, condition)).await?
    };
    let elapsed = started.elapsed();
    if appended.duplicate {
        note_repeats(topic, "all of them");
    }

    let span = appended
        .base_offset
        .map(|first| (partition.to_string(), OffsetSpan { first, last: first + count - 1 }));
    let mut summary = summary_of_one_call(count, span, elapsed);
    summary.version = match args.expect_version {
        // Repeated events don't count, so only a read can tell the version with `ids=unique`.
        Some(before) if !has_setting(topic, "ids", "unique") => Some(before + count),
        _ => version_after(client, topic, key, &summary).await,
    };
    report(global, &summary)
}

/// Returns the version of the last record that was appended, if all had the one key `key`.
///
/// The key's current version could include a rival's later record, which the user has not seen. The
/// records are appended already, so a failure, such as a missing permission, is no error.
pub(super) async fn version_after(
    client: &Client,
    topic: &Topic,
    key: Option<Bytes>,
    summary: &Summary,
) -> Option<u64> {
    /// The rivals' records that may follow.
    const LATER_RECORDS_MAX: u32 = 100;
    let key = key.filter(|_| has_setting(topic, "keys", "indexed") && summary.failed == 0)?;
    let (partition, span) = summary.partitions.first_key_value()?;
    let options = ReadKeyOptions { partition: partition.parse().ok(), ..Default::default() };
    for count in [1, LATER_RECORDS_MAX] {
        let page = client.read_key_backward(&topic.name, key.clone(), None, count, options.clone());
        let page = timeout(FINAL_REQUEST_TIMEOUT, page).await.ok()?.ok()?;
        if let Some(last) = page.records.iter().find(|one| one.record.offset <= span.last) {
            return Some(last.version);
        }
    }
    None
}
