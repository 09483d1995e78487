//! The bytes of the model's records: CloudEvents whose headers and data have the record's number.

use bytes::Bytes;
use quipu_batch::{BATCH_BYTES_MAX, BatchBuilder, Compression, Header, ProducerIdentity};
use quipu_client::{AppendRecord, ConsumedRecord};

use super::EverythingWorkload;
use crate::model::{Feature, Number, Record, Seen};

const VERSION_HEADER: &str = "quipu-expected-version";
const NUMBER_HEADER: &str = "number";
/// Precedes the number in a record's data, which an erasure must remove from all copies.
const SECRET: &str = "secret-";

impl EverythingWorkload {
    pub(super) fn encode(&self, number: Number) -> quipu_batch::Record {
        let model = self.model.borrow();
        let Record { key, id, kind, timestamp_ms, expected_version, features, tags, .. } =
            &model.records[number];
        let mut headers = vec![
            Header::new("ce_specversion", "1.0"),
            Header::new("ce_source", "/sim"),
            Header::new("ce_id", id.to_string()),
            Header::new("ce_type", format!("t{kind}")),
            Header::new("content-type", "application/json"),
            Header::new(NUMBER_HEADER, number.to_string()),
        ];
        // Tags come in one header, or in one for each.
        let tags = Vec::from_iter(tags.iter().map(String::as_str));
        let lists = tags.chunks([1, usize::MAX][number % 2]);
        headers.extend(lists.map(|list| Header::new("ce_tags", list.join(","))));
        let expected = expected_version.filter(|_| features.contains(&Feature::VersionHeader));
        headers.extend(expected.map(|it| Header::new(VERSION_HEADER, it.to_string())));
        // Only a batch that gets smaller is compressed.
        let data = format!(r#"{{"text":"{SECRET}{number}{}"}}"#, ".".repeat(150 + number % 7 * 20));
        let value = (!features.contains(&Feature::Tombstone)).then(|| data.into());
        let key = Some(key.to_string().into());
        quipu_batch::Record { timestamp_ms: *timestamp_ms, key, value, headers }
    }

    pub(super) fn encode_natively(&self, number: Number) -> AppendRecord {
        let quipu_batch::Record { timestamp_ms, key, value, headers } = self.encode(number);
        AppendRecord { key, value, headers, timestamp_ms: Some(timestamp_ms) }
    }

    /// Reports a record that differs from what was sent. A condition need not be served.
    pub(super) fn identify(&self, offset: u64, mut record: quipu_batch::Record) -> Option<Seen> {
        let count = self.model.borrow().records.len();
        let number = number_of(&record.headers).filter(|number| *number < count);
        let mut sent = number.map(|number| self.encode(number));
        for it in sent.iter_mut().chain([&mut record]) {
            it.headers.retain(|header| !header.name.starts_with(b"quipu"));
        }
        if sent.as_ref() != Some(&record) {
            self.report("record-changed", format!("{sent:?} is {record:?} at offset {offset}"));
        }
        Some(Seen { number: number?, offset, version: None })
    }

    pub(super) fn identify_consumed(&self, record: ConsumedRecord) -> Option<Seen> {
        let ConsumedRecord { offset, timestamp_ms, key, value, headers, .. } = record;
        self.identify(offset, quipu_batch::Record { timestamp_ms, key, value, headers })
    }
}

pub(super) fn number_of(headers: &[Header]) -> Option<Number> {
    let header = headers.iter().find(|it| it.name == NUMBER_HEADER)?;
    str::from_utf8(header.value.as_ref()?).ok()?.parse().ok()
}

/// The number of the record whose data is part of this value.
pub(super) fn secret_in(value: &[u8]) -> Option<Number> {
    let text = String::from_utf8_lossy(value);
    text.split_once(SECRET)?.1.split_once('.')?.0.parse().ok()
}

pub(super) fn batch(
    records: impl IntoIterator<Item = quipu_batch::Record>,
    codec: Compression,
    producer: Option<ProducerIdentity>,
) -> Bytes {
    let mut batch = BatchBuilder::new(codec, BATCH_BYTES_MAX);
    records.into_iter().for_each(|record| batch.push(&record).expect("a few records fit"));
    batch.build(producer).expect("it has a record")
}
