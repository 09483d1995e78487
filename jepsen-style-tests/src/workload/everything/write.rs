//! Writers that choose a protocol, a codec and a kind of condition for each append.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::FutureExt as _;
use quipu_batch::Compression;
use quipu_client::{
    AppendError, AppendOptions, AppendRecord, AtomicAppend, KeyVersion, ProduceRecord,
    ReadKeyOptions,
};

use super::records::batch;
use super::tags::draw_tags;
use super::{KEYS, NAMES, Session, TAGGED, TOPICS, partition_of};
use crate::kafka::{KafkaError, ResponseError, TransactionalProducer};
use crate::model::{Append, Feature, NEVER, Number, Outcome, Record, Span};
use crate::workload::backup::now_ms;

const CODECS: [(Option<Feature>, Compression); 5] = [
    (None, Compression::None),
    (Some(Feature::Lz4), Compression::Lz4),
    (Some(Feature::Zstd), Compression::Zstd),
    // The client library does not write these.
    (Some(Feature::Gzip), Compression::Gzip),
    (Some(Feature::Snappy), Compression::Snappy),
];

/// An append that the model knows of.
#[derive(Clone)]
pub(super) struct Draft {
    pub append: usize,
    pub numbers: Range<Number>,
    records: Vec<Record>,
    codec: Compression,
}

impl Session {
    pub(super) async fn write_often(mut self, name: &'static str) {
        let mut producers = [None, None];
        loop {
            self.worker.pause(250).await;
            let topic = self.worker.rng.usize(..TOPICS.len());
            let writers = [
                Feature::Append,
                Feature::Atomic,
                Feature::KafkaProduce,
                Feature::KafkaTransaction,
            ];
            let writer = writers[self.worker.rng.usize(..writers.len())];
            self.write(name, topic, writer, &mut producers[topic]).await;
        }
    }

    /// `producer` is the session of this writer's transactional id for the topic.
    pub(super) async fn write(
        &mut self,
        name: &str,
        topic: usize,
        writer: Feature,
        producer: &mut Option<TransactionalProducer>,
    ) {
        let draft = self.draw(topic, writer).boxed_local().await;
        match writer {
            Feature::Append => drop(self.append(&draft).boxed_local().await),
            Feature::Atomic => self.append_atomically(&draft).boxed_local().await,
            Feature::KafkaProduce => self.produce(&draft).boxed_local().await,
            _ => {
                let (id, known) = (format!("{name}-{topic}"), producer.take());
                *producer = self.transact(&draft, id, known).boxed_local().await;
            }
        }
    }

    /// Appends one record of a key. Returns whether that was acknowledged.
    pub(super) async fn append_one(&mut self, topic: usize, key: u32, is_tombstone: bool) -> bool {
        let draft = self.draft_one(topic, key, Feature::Append, is_tombstone);
        self.append(&draft).boxed_local().await
    }

    pub(super) fn draft_one(
        &self,
        topic: usize,
        key: u32,
        writer: Feature,
        is_tombstone: bool,
    ) -> Draft {
        let features = [writer].into_iter().chain(is_tombstone.then_some(Feature::Tombstone));
        let (id, timestamp_ms) = (Number::MAX, now_ms().cast_signed());
        let (partition, features) = (partition_of(key), features.collect());
        let record =
            Record { topic, partition, key, id, timestamp_ms, features, ..Record::default() };
        self.begin(vec![record], Compression::None)
    }

    /// Begins a session of a transactional id, by either of Kafka's protocols.
    pub(super) async fn init(&mut self, topic: usize, id: String) -> Option<TransactionalProducer> {
        let brokers = self.brokers(NAMES[topic]);
        let mut producer = TransactionalProducer::new(brokers, id, self.worker.rng.bool());
        producer.init().await.ok()?;
        Some(producer)
    }

    /// Writes the records within the producer's transaction, in batches of one partition.
    pub(super) async fn send(
        &mut self,
        producer: &mut TransactionalProducer,
        draft: &Draft,
    ) -> Option<()> {
        let mut number = draft.numbers.start;
        let splits = self.worker.rng.bool();
        for records in draft.records.chunk_by(|a, b| a.partition == b.partition && !splits) {
            let (partition, numbers) = (records[0].partition, number..number + records.len());
            let identity = producer.identity(partition.cast_signed());
            self.shared.kafka_producers.borrow_mut().insert(identity.id);
            let encoded = numbers.clone().map(|it| self.shared.encode(it));
            let batch = batch(encoded, draft.codec, Some(identity));
            let base_offset = producer.send_batch(partition.cast_signed(), &batch).await.ok()?;
            self.place(numbers.clone(), base_offset);
            number = numbers.end;
        }
        Some(())
    }

    /// One random record of a plain append.
    pub(super) fn draw_one(&mut self, topic: usize) -> Draft {
        let mut record = self.draw_record(topic, &[]);
        record.features.insert(Feature::Append);
        self.begin(vec![record], Compression::None)
    }

    pub(super) async fn draw(&mut self, topic: usize, writer: Feature) -> Draft {
        let is_native = matches!(writer, Feature::Append | Feature::Atomic);
        let (codec_feature, codec) = CODECS[self.worker.rng.usize(..if is_native { 3 } else { 5 })];
        let mut records = Vec::<Record>::new();
        for _ in 0..self.worker.rng.u8(1..=4) {
            let other_topic = writer == Feature::Atomic && topic != TAGGED && self.one_in(3);
            let mut record =
                self.draw_record(if other_topic { 1 - topic } else { topic }, &records);
            let is_one_batch = matches!(writer, Feature::Append | Feature::KafkaProduce);
            if is_one_batch && records.first().is_some_and(|it| it.partition != record.partition) {
                continue;
            }
            if records.iter().any(|it| (it.topic, it.key) == (record.topic, record.key)) {
                record.features.insert(Feature::KeyTwice);
            }
            record.features.extend([writer].into_iter().chain(codec_feature));
            records.push(record);
        }
        let by_header = self.shared.plan.has(Feature::VersionHeader) && self.one_in(3);
        if by_header || is_native && self.worker.rng.bool() {
            let feature = if by_header { Feature::VersionHeader } else { Feature::Condition };
            self.expect_versions(&mut records, feature).await;
        }
        self.begin(records, codec)
    }

    /// Its id is `Number::MAX` for a new one, and counts down from there for those of `earlier`.
    fn draw_record(&mut self, topic: usize, earlier: &[Record]) -> Record {
        let rng = &mut self.worker.rng;
        let (mut key, mut id) = (rng.u32(..KEYS), Number::MAX - earlier.len());
        let model = self.shared.model.borrow();
        let recent = model.records.iter().rev().filter(|it| it.topic == topic).take(12);
        let previous = earlier.last().filter(|it| it.topic == topic);
        let repeated = match rng.u8(..16) {
            0 => previous,
            1 | 2 => rng.choice(Vec::from_iter(recent)),
            _ => None,
        };
        if let Some(repeated) = repeated {
            (key, id) = (repeated.key, repeated.id);
        } else if let Some(previous) = previous.filter(|_| rng.bool()) {
            key = previous.key;
        }
        let (is_late, is_tombstone) = (rng.u8(..6) == 0, rng.u8(..7) == 0);
        let timestamp_ms =
            now_ms().cast_signed() - if is_late { rng.i64(1..100_000_000) } else { 0 };
        let features = [
            is_late.then_some(Feature::LateTimestamp),
            is_tombstone.then_some(Feature::Tombstone),
            repeated.map(|_| Feature::RepeatedId),
        ];
        let (kind, features) = (rng.u8(..3), features.into_iter().flatten().collect());
        let record = Record { topic, key, id, kind, timestamp_ms, features, ..Record::default() };
        match topic {
            TAGGED => Record { tags: draw_tags(key, rng), ..record },
            _ => Record { partition: partition_of(key), ..record },
        }
    }

    /// Expects the current versions of the keys that have one, and now and then a wrong one.
    async fn expect_versions(&mut self, records: &mut [Record], feature: Feature) {
        let mut next = BTreeMap::new();
        for record in records {
            let (topic, key) = (record.topic, record.key);
            let version = match next.get(&(topic, key)) {
                Some(version) => *version,
                None => self.version(topic, key).await.map(|it| it ^ u64::from(self.one_in(7))),
            };
            next.insert((topic, key), version.map(|it| it + 1));
            record.expected_version = version;
            record.features.extend(version.map(|_| feature));
        }
    }

    async fn version(&self, topic: usize, key: u32) -> Option<u64> {
        self.shared.has(topic, Feature::Keys).then_some(())?;
        let options = ReadKeyOptions { after_version: u32::MAX.into(), ..Default::default() };
        Some(self.client.read_key(NAMES[topic], key.to_string(), options).await.ok()?.version)
    }

    fn begin(&self, mut records: Vec<Record>, codec: Compression) -> Draft {
        let mut model = self.shared.model.borrow_mut();
        let (append, start) = (model.appends.len(), model.records.len());
        for record in &mut records {
            record.append = append;
            if record.id >= start {
                record.id = start + (Number::MAX - record.id);
            }
        }
        let is_transaction = records[0].features.contains(&Feature::KafkaTransaction);
        let outcome = if is_transaction { Outcome::Aborted } else { Outcome::Unknown };
        let (span, numbers) = (Span::since(self.shared.tick()), start..start + records.len());
        model.appends.push(Append { span, outcome, records: numbers.clone(), is_resent: false });
        model.records.extend(records.iter().cloned());
        Draft { append, numbers, records, codec }
    }

    async fn append(&mut self, draft: &Draft) -> bool {
        let Record { topic, partition, .. } = draft.records[0];
        let identity = if self.one_in(3) { None } else { self.client.new_producer().await.ok() };
        let expect_versions = draft.conditions().map(|(_, it)| it).collect();
        let compression = draft.native_codec();
        let options =
            AppendOptions { expect_versions, compression, identity, ..Default::default() };
        let records =
            Vec::from_iter(draft.numbers.clone().map(|it| self.shared.encode_natively(it)));
        let client = self.client.clone();
        let send = || client.append(NAMES[topic], partition, records.clone(), options.clone());
        let appended = send().await;
        self.end(draft, outcome_of(&appended));
        let Ok(appended) = appended else { return false };
        self.place(draft.numbers.clone(), appended.base_offset);
        if identity.is_some() && self.resends(draft).await {
            drop(send().await);
        }
        true
    }

    async fn append_atomically(&mut self, draft: &Draft) {
        let Ok(producer) = self.client.new_producer().await else {
            return self.end(draft, Outcome::Aborted);
        };
        let mut append =
            AtomicAppend::new().compression(draft.native_codec()).identity(producer.id, 0);
        for (number, record) in draft.numbers.clone().zip(&draft.records) {
            let AppendRecord { key, value, headers, timestamp_ms } =
                self.shared.encode_natively(number);
            let (topic, partition) = (NAMES[record.topic].to_owned(), None);
            append = append.record(ProduceRecord {
                topic,
                partition,
                key,
                value,
                headers,
                timestamp_ms,
            });
        }
        for (topic, KeyVersion { key, version }) in draft.conditions() {
            append = append.expect(NAMES[topic], key, version);
        }
        let appended = self.client.append_atomic(append.clone()).await;
        self.end(draft, outcome_of(&appended));
        let Ok(appended) = appended else { return };
        for (number, (_, offset)) in draft.numbers.clone().zip(appended.records) {
            self.place(number..number + 1, offset);
        }
        if self.resends(draft).await {
            drop(self.client.append_atomic(append).await);
        }
    }

    async fn produce(&mut self, draft: &Draft) {
        let Record { topic, partition, .. } = draft.records[0];
        let identity = if self.one_in(3) { None } else { self.client.new_producer().await.ok() };
        let records = draft.numbers.clone().map(|it| self.shared.encode(it));
        let (batch, partition) = (batch(records, draft.codec, identity), partition.cast_signed());
        let mut brokers = self.brokers(NAMES[topic]);
        match brokers.produce(partition, batch.clone()).await {
            Ok(base_offset) => {
                self.end(draft, Outcome::Acknowledged);
                self.place(draft.numbers.clone(), base_offset);
                if identity.is_some() && self.resends(draft).await {
                    drop(brokers.produce(partition, batch).await);
                }
            }
            Err(error) if is_refusal(&error) => self.end(draft, Outcome::Refused),
            Err(_) => {}
        }
    }

    /// Returns the producer, unless it needs a new session.
    async fn transact(
        &mut self,
        draft: &Draft,
        id: String,
        known: Option<TransactionalProducer>,
    ) -> Option<TransactionalProducer> {
        let topic = draft.records[0].topic;
        let mut producer = match known {
            Some(producer) => producer,
            None => self.init(topic, id.clone()).await?,
        };
        let is_sent = self.send(&mut producer, draft).await.is_some();
        self.worker.pause(100).await;
        if is_sent && self.one_in(4) && producer.deliver_late(&mut self.worker.rng).await {
            self.shared.model.borrow_mut().appends[draft.append].is_resent = true;
        }
        let commits = !self.one_in(4);
        if is_sent && !self.one_in(12) {
            if commits {
                self.end(draft, Outcome::Unknown);
            }
            if producer.end(commits).await.is_ok() {
                self.end(draft, if commits { Outcome::Acknowledged } else { Outcome::Aborted });
                return Some(producer);
            }
        }
        // A new session aborts the transaction sooner than its timeout would.
        self.init(topic, id).await
    }

    /// Decides whether an acknowledged request comes again, and waits for that moment.
    pub(super) async fn resends(&mut self, draft: &Draft) -> bool {
        let resends = self.one_in(5);
        if resends {
            self.worker.pause(600).await;
            self.shared.model.borrow_mut().appends[draft.append].is_resent = true;
        }
        resends
    }

    pub(super) fn end(&self, draft: &Draft, outcome: Outcome) {
        let append = &mut self.shared.model.borrow_mut().appends[draft.append];
        append.outcome = outcome;
        append.span.ended = if outcome == Outcome::Unknown { NEVER } else { self.shared.tick() };
    }

    pub(super) fn place(&self, numbers: Range<Number>, base_offset: Option<u64>) {
        for (record, index) in self.shared.model.borrow_mut().records[numbers].iter_mut().zip(0..) {
            record.offset = base_offset.map(|base| base + index);
        }
    }
}

impl Draft {
    /// What the first record of each key expects, unless its header says so. Each has its topic.
    fn conditions(&self) -> impl Iterator<Item = (usize, KeyVersion)> {
        let records = self.records.iter().filter(|it| {
            it.features.contains(&Feature::Condition) && !it.features.contains(&Feature::KeyTwice)
        });
        records.filter_map(|it| {
            Some((it.topic, KeyVersion::new(it.key.to_string(), it.expected_version?)))
        })
    }

    pub(super) fn native_codec(&self) -> quipu_client::Compression {
        match self.codec {
            Compression::Lz4 => quipu_client::Compression::Lz4,
            Compression::Zstd => quipu_client::Compression::Zstd,
            _ => quipu_client::Compression::None,
        }
    }
}

/// Whether a Kafka broker has refused the records themselves.
pub(super) fn is_refusal(error: &KafkaError) -> bool {
    use ResponseError::{InvalidRecord, InvalidRequest, PolicyViolation};
    matches!(error, KafkaError::Refused(InvalidRecord | InvalidRequest | PolicyViolation))
}

pub(super) fn outcome_of<T>(result: &Result<T, AppendError>) -> Outcome {
    match result.as_ref().map_err(AppendError::outcome) {
        Ok(_) => Outcome::Acknowledged,
        Err(quipu_client::Outcome::Definite) => Outcome::Refused,
        Err(quipu_client::Outcome::Unknown) => Outcome::Unknown,
    }
}
