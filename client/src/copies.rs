//! Finds the erasures that a write of copies may have overtaken (docs/adr/0024-copies.md).
//!
//! An erasure hides only the copies that a topic has by then, and no condition can fence an append
//! against it. So a writer asks for erasures AFTER its write. A later erasure reaches the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quipu_batch::RecordView;
use quipu_event::Event;
use quipu_proto::v1::{ErasedKey, ListErasedKeysResponse};
use ring::digest::{SHA256, digest};
use tokio::time::timeout;

use crate::dead_letters::index::read_at;
use crate::{AdminError, CallError, Client, DeadLetterError, ErrorCode, ReadError, TopicPartition};

/// A writer waits no longer for a partition of the originals.
pub(crate) const HIDDEN_WITHIN: Duration = Duration::from_secs(2);
/// How often [`Client::erase_late_copies`] waits that long.
const CHECKS_MAX: usize = 4;

/// For a topic with copies and one with originals, the id through which both hide the erased keys.
#[derive(Debug, Default)]
pub(crate) struct SeenErasures(Mutex<BTreeMap<(String, String), u64>>);

/// One write of copies.
pub(crate) struct CopyWrite {
    client: Client,
    topic: String,
    origins: BTreeSet<String>,
    after_id: u64,
}

/// The open erasures that the reads before a write may have missed.
pub(crate) struct ConcurrentErasures {
    keys: Vec<ErasedKey>,
    /// No read returns their originals any more.
    pub(crate) is_hidden: bool,
}

/// An event of which a topic has got a copy.
#[derive(Debug, Clone)]
pub struct Original {
    /// Where it is.
    pub partition: TopicPartition,
    /// Its offset there.
    pub offset: u64,
    /// One of its [`erasure_keys`].
    pub key: Bytes,
}

impl Client {
    /// Erases the copies in `topic` once more for each of these events that an open erasure has
    /// removed. Call it AFTER they were written, however long ago the events were read.
    #[doc(hidden)]
    pub async fn erase_late_copies(
        &self,
        topic: &str,
        mut events: Vec<Original>,
    ) -> Result<(), DeadLetterError> {
        let origins = events.iter().map(|it| it.partition.topic.clone()).collect();
        let write = CopyWrite { after_id: 0, ..CopyWrite::begin(self, topic, origins) };
        for _ in 0..CHECKS_MAX {
            let erasures = write.concurrent_erasures().await?;
            events.retain(|event| erasures.has(&event.partition.topic, &event.key));
            let position = |event: &Original| (event.partition.clone(), event.offset);
            let missing = missing(self, Vec::from_iter(events.iter().map(position))).await?;
            let gone = events.extract_if(.., |event| missing.contains(&position(event)));
            let keys = gone.map(|event| key_of_copies(&event.partition.topic, &event.key));
            for key in BTreeSet::from_iter(keys) {
                if !write.erase(key).await {
                    return Ok(());
                }
            }
            if erasures.is_hidden || events.is_empty() {
                return Ok(());
            }
        }
        Err(not_hidden_yet())
    }
}

impl SeenErasures {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(String, String), u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CopyWrite {
    /// Call it BEFORE the last read of the originals.
    pub(crate) fn begin(client: &Client, topic: &str, origins: BTreeSet<String>) -> CopyWrite {
        let ids = client.shared.seen_erasures.lock();
        let id = |origin: &String| ids.get(&(topic.to_owned(), origin.clone())).copied();
        let after_id = origins.iter().map(id).min().flatten().unwrap_or(0);
        CopyWrite { client: client.clone(), topic: topic.to_owned(), origins, after_id }
    }

    /// Call it AFTER the write, also if that has failed. Fails only if a repeat may succeed.
    pub(crate) async fn concurrent_erasures(&self) -> Result<ConcurrentErasures, AdminError> {
        let ListErasedKeysResponse { keys, id_last, .. } = self.list(&[&self.topic]).await?;
        let origins = Vec::from_iter(self.origins.iter().map(String::as_str));
        let is_hidden = keys.is_empty()
            || matches!(timeout(HIDDEN_WITHIN, self.list(&origins)).await, Ok(Ok(_)));
        if is_hidden {
            let ids = self.origins.iter().map(|it| ((self.topic.clone(), it.clone()), id_last));
            self.client.shared.seen_erasures.lock().extend(ids);
        }
        Ok(ConcurrentErasures { keys, is_hidden })
    }

    /// Erases a copy that has outlived its original. Returns `false`, with a warning, if it can't.
    pub(crate) async fn erase(&self, key: impl Into<Bytes>) -> bool {
        let erased = Box::pin(self.client.admin().erase(&self.topic, key, false)).await;
        let warn = |error: &AdminError| {
            tracing::warn!(topic = self.topic, %error, "a copy of an erased event is not erased");
        };
        erased.inspect_err(warn).is_ok()
    }

    async fn list(&self, topics: &[&str]) -> Result<ListErasedKeysResponse, AdminError> {
        match Box::pin(self.client.admin().erased_keys(topics, self.after_id)).await {
            Err(error) if !error.retriable() => {
                tracing::warn!(topic = self.topic, %error, "a copy may outlive its erasure");
                Ok(ListErasedKeysResponse::default())
            }
            listed => listed.map(Option::unwrap_or_default),
        }
    }
}

impl ConcurrentErasures {
    /// Whether one of them is that of a key in a topic with originals.
    pub(crate) fn has(&self, origin: &str, key: &[u8]) -> bool {
        let Some(ErasedKey { salt, .. }) = self.keys.first() else { return false };
        let hash = digest(&SHA256, &[&salt[..], &key_of_copies(origin, key)].concat());
        self.keys.iter().any(|erased| erased.digest[..] == hash.as_ref()[..16])
    }
}

/// The error of a writer who can't tell whether a present event precedes the erasure of its key.
pub(crate) fn not_hidden_yet() -> DeadLetterError {
    let message = "the erasure of a copied event's key waits for a partition".to_owned();
    let error = CallError::rejected_locally(ErrorCode::LeaderUnknown, message);
    ReadError::from(CallError { retriable: true, ..error }).into()
}

/// The keys whose erasures remove a record: its own, and one that stands for each of its tags
/// (docs/formats/copies.md).
#[must_use]
pub fn erasure_keys(record: &RecordView<'_>) -> Vec<Vec<u8>> {
    let event = Event::new(0, record.clone());
    let tags = event.tags().into_iter().map(|tag| [b"\xfftag ", tag.as_bytes()].concat());
    record.key.map(<[u8]>::to_vec).into_iter().chain(tags).collect()
}

/// Stands for the copies of a key's events (docs/formats/copies.md).
fn key_of_copies(origin: &str, key: &[u8]) -> Vec<u8> {
    [b"\xffcopy of ", origin.as_bytes(), b"/", key].concat()
}

/// The records at these offsets that are erased or compacted. One counts as present if retention
/// has deleted it, or its topic is gone or closed.
pub(crate) async fn missing(
    client: &Client,
    records: impl IntoIterator<Item = (TopicPartition, u64)>,
) -> Result<BTreeSet<(TopicPartition, u64)>, ReadError> {
    let (mut sources, mut missing) = (BTreeMap::<_, BTreeSet<_>>::new(), BTreeSet::new());
    for (partition, offset) in records {
        sources.entry(partition).or_default().insert(offset);
    }
    for (partition, offsets) in sources {
        let offsets = Vec::from_iter(offsets);
        let mut rest = &offsets[..];
        while let Some(&first) = rest.first() {
            let count = match Box::pin(read_at(client, &partition, rest)).await {
                Ok((found, count)) => {
                    let is_missing =
                        |it: &&u64| found.binary_search_by_key(*it, |it| it.offset).is_err();
                    let offsets = rest[..count].iter().filter(is_missing);
                    missing.extend(offsets.map(|offset| (partition.clone(), *offset)));
                    count
                }
                Err(ReadError::OffsetOutOfRange { log_start_offset: start, .. })
                    if first < start =>
                {
                    rest.partition_point(|offset| *offset < start)
                }
                Err(error) if error.retriable() => return Err(error),
                Err(_) => rest.len(),
            };
            rest = &rest[count..];
        }
    }
    Ok(missing)
}
