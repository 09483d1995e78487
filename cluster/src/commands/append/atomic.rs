//! `quipu append --atomic`: all records or none, over several partitions and topics.

use std::collections::BTreeMap;

use anyhow::ensure;
use quipu_client::{AppendRecord, AtomicAppend, Client, ProduceRecord, Topic};
use quipu_command::args::GlobalArgs;
use tokio::time::Instant;

use super::{Records, compression, note_repeats, placement, report, summary_of_one_call};
use crate::deliveries::OffsetSpan;
use crate::input::Parsed;

pub(super) async fn append(
    global: &GlobalArgs,
    client: &Client,
    main_topic: &Topic,
    mut input: Records<'_>,
) -> anyhow::Result<()> {
    let (args, atomic) = (input.args, &input.args.atomic);
    let mut append = AtomicAppend::new().compression(compression(args.compression));
    let own = atomic.expect.iter().map(|expected| (args.topic.clone(), expected.clone()));
    for (topic, expected) in own.chain(atomic.expect_in.clone()) {
        append = append.expect(topic, expected.key, expected.version);
    }
    if let Some(group) = &atomic.group {
        append = append.commit(group, None, atomic.commit.clone());
    }
    let (mut topics, mut bytes) = (Vec::new(), 0);
    let mut placement = placement(main_topic, args);
    while let Some((line, Parsed { record, partition, topic })) = input.next().await? {
        let restored = placement.as_mut().zip(partition).filter(|_| topic.is_none());
        let partition =
            args.partition.or(restored.and_then(|(to, at)| to.partition_of(&record, at)));
        let AppendRecord { key, value, headers, timestamp_ms } = record;
        bytes += quipu_batch::RECORD_BYTES_MIN
            + key.iter().chain(&value).map(|it| it.len()).sum::<usize>();
        ensure!(
            bytes <= quipu_batch::BATCH_BYTES_MAX,
            "from line {line} on the atomic append exceeds 32 MiB; nothing was appended"
        );
        let topic = topic.unwrap_or_else(|| args.topic.clone());
        topics.push(topic.clone());
        append =
            append.record(ProduceRecord { topic, partition, key, value, headers, timestamp_ms });
    }
    ensure!(!topics.is_empty(), "there are no records to append");
    let started = Instant::now();
    let appended = client.append_atomic(append).await?;
    if appended.duplicate {
        note_repeats(main_topic, "all of them");
    }
    let mut spans = BTreeMap::new();
    for (topic, (partition, offset)) in topics.iter().zip(appended.records) {
        let Some(offset) = offset else { continue };
        let name = if *topic == args.topic {
            partition.to_string()
        } else {
            format!("{topic}/{partition}")
        };
        spans.entry(name).or_insert(OffsetSpan { first: offset, last: offset }).last = offset;
    }
    report(global, &summary_of_one_call(topics.len().try_into()?, spans, started.elapsed()))
}
