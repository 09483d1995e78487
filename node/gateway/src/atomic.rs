//! Atomic appends for a caller that knows no partitions, with the idempotency keys of `append`.

use futures::future::BoxFuture;
use quipu_client::{AppendRecord, AtomicAppend, KeyVersion, LoadToken, ProduceRecord};

use crate::append::{Appended, IdempotencyKey, check_sizes, hash, place};
use crate::error::Converted as _;
use crate::session::{Session, Topic};
use node_runtime::env::random_uuid;
use node_service::ApiResult;
use node_service::access::Meter;

pub struct AtomicPart {
    pub topic: Topic,
    pub records: Vec<AppendRecord>,
    /// The version that the key of all records must have.
    pub expected: Option<KeyVersion>,
    /// The load that has returned that version.
    pub load_token: Option<LoadToken>,
}

impl Session {
    /// Adds the parts to `append`, and sends it. `content` is the request as the caller sent it.
    pub fn append_atomic<'a>(
        &'a self,
        mut append: AtomicAppend,
        parts: Vec<AtomicPart>,
        idempotency: Option<IdempotencyKey>,
        content: &'a [u8],
    ) -> BoxFuture<'a, ApiResult<Vec<Appended>>> {
        Box::pin(async move {
            self.ctx.throttle(Meter::BytesIn, 0).await?;
            let user = self.ctx.user().unwrap_or_default();
            let mut fingerprint = random_uuid().as_u128();
            if let Some(key) = idempotency {
                fingerprint = hash([&key.fingerprint(user, "", &[]).to_be_bytes(), content]);
                let identity = key.identity(user, fingerprint);
                // Plain appends with the same key are those of another producer.
                append = append.identity(identity.id ^ 1, identity.epoch);
            }
            let mut placed = Vec::new();
            for (index, part) in (0..).zip(parts) {
                let AtomicPart { topic, mut records, expected, load_token } = part;
                check_sizes(&topic, &records)?;
                let events = place(&topic, &mut records, fingerprint.wrapping_add(index));
                for (AppendRecord { key, value, headers, timestamp_ms }, event) in
                    records.into_iter().zip(&events)
                {
                    let (topic, partition) = (topic.name().to_owned(), Some(event.partition));
                    append = append.record(ProduceRecord {
                        topic,
                        partition,
                        key,
                        value,
                        headers,
                        timestamp_ms,
                    });
                }
                if let Some(KeyVersion { key, version }) = expected.clone() {
                    append = append.expect_after_load(topic.name(), key, version, load_token);
                }
                placed.push((topic, events, expected));
            }
            let appended = self.client.append_atomic(append).await.converted()?;
            let mut records = appended.records.into_iter();
            let mut results = Vec::new();
            for (topic, mut events, expected) in placed {
                for (event, (_, offset)) in events.iter_mut().zip(&mut records) {
                    (event.offset, event.is_duplicate) = (offset, appended.duplicate);
                }
                let version = match expected {
                    Some(expected) if !events.is_empty() => {
                        self.version_after(&topic, expected, &events).await
                    }
                    expected => expected.map(|expected| expected.version),
                };
                results.push(Appended { events, version });
            }
            Ok(results)
        })
    }
}
