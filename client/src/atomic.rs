//! Atomic appends over several partitions and topics; `docs/transactions.md` has the guarantees.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;
use quipu_proto::MESSAGE_BYTES_MAX;
use quipu_proto::v1;
use quipu_proto::v1::transactions_client::TransactionsClient;

use crate::append::conflict_or;
use crate::calls::Target;
use crate::producer::partition_of;
use crate::routing::Lookup;
use crate::{
    AppendError, AppendOptions, AppendRecord, CallError, Client, Compression, GroupOffset,
    KeyVersion, LoadToken, Outcome, ProduceRecord, ProducerIdentity,
};

const SEQUENCE_MAX: u16 = 32_767;
/// The size of all batches of one append, which share a message.
const BYTES_MAX: usize = quipu_batch::BATCH_BYTES_MAX;

/// Producers that have no atomic append in flight, each with its next sequence as the epoch.
pub(crate) type IdleProducers = Mutex<VecDeque<ProducerIdentity>>;

/// Records, conditions and group offsets that take effect together or not at all.
///
/// ```no_run
/// # use quipu_client::{AppendError, AtomicAppend, Client, ProduceRecord};
/// # async fn transfer(client: Client) -> Result<(), AppendError> {
/// let transfer = AtomicAppend::new()
///     .record(ProduceRecord::keyed("accounts", "ada", "-30"))
///     .record(ProduceRecord::keyed("accounts", "bob", "+30"))
///     .expect("accounts", "ada", 4);
/// client.append_atomic(transfer).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct AtomicAppend {
    records: Vec<ProduceRecord>,
    expected: Vec<Expected>,
    commit: Option<v1::CommitOffsetsRequest>,
    compression: Compression,
    identity: Option<ProducerIdentity>,
}

/// The result of an atomic append.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AtomicAppended {
    /// Each record's partition and offset, in the order in which they were added. The offsets are
    /// unknown only after a retry of an append whose event ids were all duplicates.
    pub records: Vec<(u32, Option<u64>)>,
    /// An earlier attempt, or events with the same ids, had been appended.
    pub duplicate: bool,
}

#[derive(Debug, Clone)]
struct Expected {
    topic: String,
    version: KeyVersion,
    token: Option<LoadToken>,
}

#[derive(Default)]
struct Part {
    indexes: Vec<usize>,
    records: Vec<AppendRecord>,
    expected: Vec<v1::KeyVersion>,
    token: Option<LoadToken>,
}

impl AtomicAppend {
    /// An append of nothing.
    pub fn new() -> AtomicAppend {
        AtomicAppend::default()
    }

    /// Adds a record. Those of a topic that have neither key nor partition stay together.
    pub fn record(mut self, record: ProduceRecord) -> AtomicAppend {
        self.records.push(record);
        self
    }

    /// Appends only if the key has this version. The append need not write the key.
    pub fn expect(
        self,
        topic: impl Into<String>,
        key: impl Into<Bytes>,
        version: u64,
    ) -> AtomicAppend {
        self.expect_after_load(topic, key, version, None)
    }

    /// Like [`expect`](Self::expect), with the token of [`Client::load_key`]. The version then also
    /// conflicts if the key's leader has changed since, or the topic was created again.
    pub fn expect_after_load(
        mut self,
        topic: impl Into<String>,
        key: impl Into<Bytes>,
        version: u64,
        token: Option<LoadToken>,
    ) -> AtomicAppend {
        let version = KeyVersion::new(key, version);
        self.expected.push(Expected { topic: topic.into(), version, token });
        self
    }

    /// Commits a group's offsets with the records. A [`GroupConsumer`](crate::GroupConsumer) with
    /// manual commits passes its `member()` and `uncommitted()`.
    pub fn commit(
        mut self,
        group: impl Into<String>,
        member: Option<(String, i64)>,
        offsets: Vec<GroupOffset>,
    ) -> AtomicAppend {
        let (member_id, generation) = member.unwrap_or_default();
        let offsets = offsets.into_iter().map(Into::into).collect();
        self.commit = Some(v1::CommitOffsetsRequest {
            group: group.into(),
            offsets,
            member_id,
            generation,
            ..Default::default()
        });
        self
    }

    /// Compresses each partition's batch.
    pub fn compression(self, compression: Compression) -> AtomicAppend {
        AtomicAppend { compression, ..self }
    }

    /// Names the append, so that the application can repeat it after an unknown outcome. A
    /// producer from [`Client::new_producer`] numbers its appends from 0 to 32,767, one at a time.
    pub fn identity(self, producer_id: u64, sequence: u16) -> AtomicAppend {
        let identity = ProducerIdentity { id: producer_id, epoch: sequence, sequence_first: 0 };
        AtomicAppend { identity: Some(identity), ..self }
    }
}

impl Client {
    /// Appends to up to 64 partitions, all or nothing. Retries never append twice.
    ///
    /// # Errors
    /// [`AppendError::VersionConflict`] if a key has another version than the expected one.
    pub fn append_atomic(
        &self,
        append: AtomicAppend,
    ) -> BoxFuture<'_, Result<AtomicAppended, AppendError>> {
        Box::pin(async move {
            if let Some(identity) = append.identity {
                return self.send_atomic(append, identity).await;
            }
            let pool = || self.shared.idle_producers.lock().unwrap_or_else(PoisonError::into_inner);
            let idle = pool().pop_front();
            let identity = match idle {
                Some(identity) => identity,
                None => self
                    .new_producer()
                    .await
                    .map_err(|error| CallError { outcome: Outcome::Definite, ..error })?,
            };
            let result = self.send_atomic(append, identity).await;
            let is_settled =
                result.as_ref().err().is_none_or(|it| it.outcome() == Outcome::Definite);
            if is_settled && identity.epoch < SEQUENCE_MAX {
                pool().push_back(ProducerIdentity { epoch: identity.epoch + 1, ..identity });
            }
            result
        })
    }

    async fn send_atomic(
        &self,
        append: AtomicAppend,
        identity: ProducerIdentity,
    ) -> Result<AtomicAppended, AppendError> {
        let AtomicAppend { records, expected, commit, compression, .. } = append;
        // A member that has lost its partitions has no offsets left, and must not append either.
        if commit.as_ref().is_some_and(|commit| commit.offsets.is_empty()) {
            return Err(AppendError::InvalidRecords("the group's commit has no offsets".into()));
        }
        let mut request = v1::AppendAtomicRequest {
            producer_id: identity.id,
            sequence: identity.epoch.into(),
            parts: Vec::new(),
            commit,
            timeout_ms: self.shared.request_timeout_ms(),
        };
        let options = AppendOptions { compression, ..AppendOptions::default() };
        let mut order = Vec::new();
        for ((topic, partition), part) in self.split(records, &expected, identity).await? {
            order.extend(part.indexes.into_iter().map(|index| (index, partition)));
            let batch = if part.records.is_empty() {
                Bytes::new()
            } else {
                self.build(part.records, &options)?
            };
            request.parts.push(v1::AtomicPart {
                topic,
                partition,
                batch,
                expect_versions: part.expected,
                load_token: part.token.map(|token| token.to_string()).unwrap_or_default(),
            });
        }
        if request.parts.iter().map(|part| part.batch.len()).sum::<usize>() > BYTES_MAX {
            let reason = format!("an atomic append has at most {} MiB", BYTES_MAX >> 20);
            return Err(AppendError::InvalidRecords(reason));
        }
        let target = self.target_of(&request);
        let response = self.shared.call(&target, self.shared.call_policy(true), |connection| {
            let mut client = TransactionsClient::new(connection.channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX);
            let request = request.clone();
            async move { client.append_atomic(request).await }
        });
        let response = response.await.map_err(|error| settled(error, &expected))?;
        let mut records = vec![(0, None); order.len()];
        for (at, (index, partition)) in order.into_iter().enumerate() {
            records[index] = (partition, response.offsets.get(at).copied());
        }
        Ok(AtomicAppended { records, duplicate: response.duplicate })
    }

    /// Any node would do, but the leader of a part saves a call between nodes. A leader that lacks
    /// a partition is retried as if it lagged, so an unknown partition goes to any node.
    fn target_of(&self, request: &v1::AppendAtomicRequest) -> Target {
        let offsets = request.commit.iter().flat_map(|commit| &commit.offsets);
        let parts = request.parts.iter().map(|part| (&part.topic, part.partition));
        let all_exist = parts.chain(offsets.map(|offset| (&offset.topic, offset.partition))).all(
            |(topic, partition)| {
                matches!(self.shared.routing().leader(topic, partition), Lookup::Leader(_))
            },
        );
        let first = request.parts.first().filter(|_| all_exist);
        first.map_or(Target::Any, |part| Target::Leader(part.topic.clone(), part.partition))
    }

    async fn split(
        &self,
        records: Vec<ProduceRecord>,
        expected: &[Expected],
        identity: ProducerIdentity,
    ) -> Result<BTreeMap<(String, u32), Part>, AppendError> {
        let mut parts: BTreeMap<_, Part> = BTreeMap::new();
        // Not random, so that a repeated append has the same parts.
        let keyless = identity.id.wrapping_add(identity.epoch.into()).to_be_bytes();
        for (index, record) in records.into_iter().enumerate() {
            // This refreshes the topic's metadata if it is stale.
            self.partition_count(&record.topic).await?;
            let metadata =
                self.shared.topic_metadata(&record.topic, self.shared.deadline()).await?;
            let partition = record.partition.or_else(|| partition_of(self, &record, metadata));
            let partition = partition.unwrap_or_else(|| metadata.partition_of(&keyless));
            let ProduceRecord { topic, key, value, headers, timestamp_ms, .. } = record;
            let part = parts.entry((topic, partition)).or_default();
            part.indexes.push(index);
            part.records.push(AppendRecord { key, value, headers, timestamp_ms });
        }
        for Expected { topic, version, token } in expected {
            let partition = self.partition_of_key(topic, &version.key).await?;
            let part = parts.entry((topic.clone(), partition)).or_default();
            part.expected.push(version.to_wire());
            // Of two leaders of a partition, one has been replaced.
            if token.as_ref().is_some_and(|token| part.token.get_or_insert(token.clone()) != token)
            {
                return Err(AppendError::VersionConflict { actual: version.clone() });
            }
        }
        Ok(parts)
    }
}

/// Once a key has passed its expected version, no unanswered attempt can commit any more.
fn settled(mut error: CallError, expected: &[Expected]) -> AppendError {
    let mut versions = expected.iter().map(|it| &it.version);
    if let Some(actual) = error.detail.as_ref().and_then(|detail| detail.key_version.as_ref())
        && versions.all(|it| it.key != actual.key || it.version <= actual.version)
    {
        error.outcome = Outcome::Definite;
    }
    conflict_or(error, None)
}
