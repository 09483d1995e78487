//! Appends records for a caller that knows no partitions: one atomic batch for each partition.
//!
//! An idempotency key needs no table of its own. Its hash is a producer id, so each partition
//! recognises a retry through any node. Where a topic has `ids=unique`, the events' ids do that.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use node_core::partition::KeyHash;
use quipu_batch::{Header, ProducerIdentity, RecordView, names};
use quipu_client::{
    AppendOptions, AppendRecord, ErrorCode, EventReader, KeyVersion, LoadToken, ReadKeyOptions,
    TagCondition,
};
use quipu_event::{Attribute, Event};

use crate::error::Converted as _;
use crate::session::{Session, Topic, concurrently};
use node_core::topic_config::Partitioner;
use node_runtime::env::random_uuid;
use node_service::ApiResult;
use node_service::access::Meter;
use node_service::error::{ApiError, Detail, Outcome};

/// Set in producer ids that are hashes. The cluster counts its own from 0, and never gets there.
const HASHED_PRODUCER: u64 = node_core::ids::ProducerId::HASHED;

const STALE_LOAD: &str = "the key has the expected version, but its leader has changed since the \
    load that returned load_token, or its topic was created again; read all its events and decide \
    again";

pub struct Append {
    pub records: Vec<AppendRecord>,
    /// The version that the key of all records must have.
    pub expected: Option<KeyVersion>,
    /// The load that has returned that version, if the append must confirm it.
    pub load_token: Option<LoadToken>,
    /// Instead of a version, in a topic with tags.
    pub condition: Option<TagCondition>,
    pub idempotency: Option<IdempotencyKey>,
}

/// What an append must confirm, besides the versions that it expects.
enum Confirms {
    Load(Option<LoadToken>),
    Query(TagCondition),
}

/// Marks the attempts of one append.
pub struct IdempotencyKey {
    pub key: Bytes,
    /// Numbers the appends of a caller that uses its key again, one append at a time. It is the
    /// producer's epoch, so such a caller takes only one row of a partition's producers.
    pub sequence: Option<u16>,
}

pub struct Appended {
    /// In the order of the request.
    pub events: Vec<Placed>,
    /// The key's version after these events. Known if they follow the expected version.
    pub version: Option<u64>,
}

/// Where an event, or its first copy, is.
pub struct Placed {
    pub id: Option<Bytes>,
    pub partition: u32,
    pub offset: Option<u64>,
    pub is_duplicate: bool,
}

impl Session {
    /// The outcome of an error is unknown if some partitions have taken their records.
    pub fn append(&self, topic: Topic, append: Append) -> BoxFuture<'_, ApiResult<Appended>> {
        Box::pin(async move {
            let Append { mut records, expected, load_token, condition, idempotency } = append;
            let confirms = condition.map_or(Confirms::Load(load_token), Confirms::Query);
            check_sizes(&topic, &records)?;
            // The leader charges the bytes, but its refusal would be retried until the deadline.
            self.ctx.throttle(Meter::BytesIn, 0).await?;
            let user = self.ctx.user().unwrap_or_default();
            let fingerprint = match &idempotency {
                Some(key) => key.fingerprint(user, topic.name(), &records),
                None => random_uuid().as_u128(),
            };
            let mut events = place(&topic, &mut records, fingerprint);
            let has_unique_ids = topic.record().config.events.ids_unique;
            let identity = idempotency
                .filter(|key| key.sequence.is_some() || !has_unique_ids)
                .map(|key| key.identity(user, fingerprint));
            let expect_versions = Vec::from_iter(expected.clone());
            let options = AppendOptions { expect_versions, identity, ..AppendOptions::default() };
            // The client library repeats only a batch with a producer id; unique ids suffice.
            let copy = (has_unique_ids && identity.is_none()).then(|| records.clone());
            match (self.send(&topic, records, &options, &confirms, &mut events).await, copy) {
                (Err(error), Some(records)) if error.code == ErrorCode::LeadershipLost => {
                    let repeated =
                        self.send(&topic, records, &options, &confirms, &mut events).await;
                    repeated.map_err(|next| if is_conflict(&next) { next } else { error })?;
                }
                (sent, _) => sent?,
            }
            let version = match expected {
                Some(expected) => self.version_after(&topic, expected, &events).await,
                None => None,
            };
            Ok(Appended { events, version })
        })
    }

    async fn send(
        &self,
        topic: &Topic,
        records: Vec<AppendRecord>,
        options: &AppendOptions,
        confirms: &Confirms,
        events: &mut [Placed],
    ) -> ApiResult<()> {
        let mut batches: BTreeMap<u32, (Vec<usize>, Vec<AppendRecord>)> = BTreeMap::new();
        for (index, record) in records.into_iter().enumerate() {
            batches.entry(events[index].partition).or_default().extend([(index, record)]);
        }
        let results = concurrently(batches, |(partition, (indexes, records))| async move {
            let (client, name, options) = (&self.client, topic.name(), options.clone());
            let appended = match confirms {
                Confirms::Load(token) => {
                    client.append_after_load(name, partition, records, options, token.clone()).await
                }
                Confirms::Query(condition) => {
                    client.append_if(name, records, condition, options).boxed().await
                }
            };
            Ok((indexes, appended.converted()))
        });
        let mut failure = None;
        let mut may_have_appended = false;
        for (indexes, result) in results.await? {
            match result {
                Ok(response) => {
                    may_have_appended = true;
                    for (at, index) in (0..).zip(indexes) {
                        let in_sequence = response.base_offset.map(|base| base + u64::from(at));
                        let event = &mut events[index];
                        event.offset = response.offsets.get(at as usize).copied().or(in_sequence);
                        event.is_duplicate =
                            response.duplicate || response.repeats.binary_search(&at).is_ok();
                    }
                }
                Err(mut error) => {
                    if matches!(confirms, Confirms::Load(Some(_)))
                        && has_expected_version(&error, options)
                    {
                        error.message = STALE_LOAD.to_owned();
                    }
                    may_have_appended |= error.outcome == Outcome::Unknown && !is_conflict(&error);
                    // The caller repeats an earlier sequence number, whose append may be stored.
                    may_have_appended |= error.code == ErrorCode::ProducerFenced;
                    failure.get_or_insert(error);
                }
            }
        }
        let outcome = if may_have_appended { Outcome::Unknown } else { Outcome::Definite };
        failure.map_or(Ok(()), |error| Err(ApiError { outcome, ..error }))
    }

    /// A duplicate succeeds whatever version it expects, so its version is looked up.
    pub(crate) async fn version_after(
        &self,
        topic: &Topic,
        expected: KeyVersion,
        events: &[Placed],
    ) -> Option<u64> {
        let new_count = events.iter().filter(|event| !event.is_duplicate).count() as u64;
        if new_count > 0 {
            return expected.version.checked_add(new_count);
        }
        let after_version = expected.version.checked_add(events.len().checked_sub(1)? as u64)?;
        let options = ReadKeyOptions { after_version, max_bytes: 1, ..ReadKeyOptions::default() };
        let page = self.node_client().read_key(topic.name(), expected.key, options).boxed().await;
        let last = page.ok()?.records.into_iter().next()?;
        (Some(last.record.offset) == events.last()?.offset).then_some(last.version)
    }
}

impl IdempotencyKey {
    /// Covers the records, so that a key that is used again for other events loses none of them.
    pub(crate) fn fingerprint(&self, user: &str, topic: &str, records: &[AppendRecord]) -> u128 {
        let sequence = self.sequence.unwrap_or(u16::MAX).to_be_bytes();
        let content = records.iter().flat_map(|record| {
            let headers = record.headers.iter();
            let headers = headers.flat_map(|header| [Some(&header.name), header.value.as_ref()]);
            [record.key.as_ref(), record.value.as_ref()].into_iter().chain(headers)
        });
        let content = content.map(|part| part.map_or(&[][..], |part| part));
        hash([user.as_bytes(), topic.as_bytes(), &self.key, &sequence].into_iter().chain(content))
    }

    pub(crate) fn identity(&self, user: &str, fingerprint: u128) -> ProducerIdentity {
        let hash = self.sequence.map_or(fingerprint, |_| hash([user.as_bytes(), &self.key]));
        let id = u64::try_from(hash % u128::from(HASHED_PRODUCER)).expect("it has 62 bits");
        ProducerIdentity {
            id: HASHED_PRODUCER | id,
            epoch: self.sequence.unwrap_or(0),
            sequence_first: 0,
        }
    }
}

/// A conflict is definite, because a partition recognises a retry BEFORE it checks a condition.
fn is_conflict(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::KeyVersionConflict | ErrorCode::EndOffsetConflict)
}

/// Whether a conflict reports the very version that was expected.
fn has_expected_version(error: &ApiError, options: &AppendOptions) -> bool {
    let Detail::KeyVersion { version, .. } = error.detail else { return false };
    options.expect_versions.iter().any(|expected| expected.version == version)
}

/// Refuses a value that no batch can hold BEFORE [`place`] parses it.
pub(crate) fn check_sizes(topic: &Topic, records: &[AppendRecord]) -> ApiResult<()> {
    let most = usize::try_from(topic.record().config.max_batch_bytes).unwrap_or(usize::MAX);
    let mut sizes = records.iter().filter_map(|record| Some(record.value.as_ref()?.len()));
    sizes.find(|bytes| *bytes > most).map_or(Ok(()), |bytes| {
        let name = topic.name();
        let message =
            format!("an event has {bytes} bytes; topic {name} has max.batch.bytes={most}");
        Err(ApiError::new(ErrorCode::BatchTooLarge, message))
    })
}

/// Chooses each record's partition, and gives an id to those that need one. Both depend only on the
/// record and the fingerprint, so a retry does the same.
pub(crate) fn place(topic: &Topic, records: &mut [AppendRecord], fingerprint: u128) -> Vec<Placed> {
    let config = &topic.record().config;
    let (mapping, no_schemas) = (config.event_mapping(), EventReader::default());
    let fingerprint = fingerprint.to_be_bytes();
    let placed = (0_u64..).zip(records).map(|(index, record)| {
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let view = RecordView {
            offset: 0,
            timestamp_ms: 0,
            key,
            value,
            headers: record.headers[..].into(),
        };
        let needs_id = view.headers.get(names::TYPE).is_some() || config.events.ids_unique;
        let event = Event::of_topic(0, view, &mapping, &no_schemas);
        let mut id = event.attribute(Attribute::Id).map(|id| Bytes::from(id.into_owned()));
        drop(event);
        if id.is_none() && needs_id && mapping.path(Attribute::Id).is_none() {
            let random = hash([&fingerprint[..], &index.to_be_bytes()]).to_be_bytes();
            let uuid = uuid::Builder::from_random_bytes(random).into_uuid();
            record.headers.push(Header::new(names::ID, id.insert(uuid.to_string().into()).clone()));
        }
        // Records without a key stay together, and so in order, unless their ids decide.
        let by = key.or(id.as_deref().filter(|_| config.events.ids_unique)).unwrap_or(&fingerprint);
        let partition = Partitioner::partition_of(config.partitioner, by, topic.partition_count());
        Placed { id, partition, offset: None, is_duplicate: false }
    });
    placed.collect()
}

/// Nodes of all releases must agree on this hash, or a retry during an upgrade would append again.
pub(crate) fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let of = |bytes: &[u8]| KeyHash::of(bytes).to_bytes();
    u128::from_be_bytes(
        parts.into_iter().fold([0; 16], |all, part| of([all, of(part)].as_flattened())),
    )
}
