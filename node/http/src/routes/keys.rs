//! Lists a topic's keys, and reads the events of one. `state` folds them.

use axum::http::HeaderMap;
use futures::FutureExt as _;
use quipu_client::{ReadError, ReadKeyOptions};
use quipu_proto::v1::KeyListCursor;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

use super::Caller;
use crate::extract::{self, ETag, Json, KeyPath, Path, Query, TopicPath, etag};
use crate::outgoing::{self, Event, Key};
use crate::problem::{Problem, Reply};
use crate::webhook::prefers;
use node_runtime::limits;
use node_service::access::Operation;

/// Callers with one login share the stream of loads, so a large page would delay the others.
const LOAD_BYTES_MAX: u32 = 64 << 10;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyQuery {
    /// Only the events after this version.
    after: Option<u64>,
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
    key_base64: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct KeyPage {
    events: Vec<Event>,
    /// The key's current version; 0 if it was never written.
    version: u64,
    /// There are events after this page.
    more: bool,
    /// The page may be stale, until an append with this token succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    load_token: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    /// Only the keys that begin with this. A page may then be empty, although it has a cursor.
    prefix: Option<String>,
    cursor: Option<String>,
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<u32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct KeyList {
    keys: Vec<KeyVersion>,
    /// For the next page, if there is one.
    cursor: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct KeyVersion {
    #[serde(flatten)]
    key: Key,
    version: u64,
}

/// Read a page of a key's events.
///
/// With `Prefer: load-token`, the read may leave its confirmation to the append that follows.
#[utoipa::path(get, path = "/v1/topics/{topic}/keys/{key}/events", tag = "keys",
    params(KeyPath, KeyQuery), responses((status = 200, body = KeyPage, headers(("ETag")))))]
pub(super) async fn read_key(
    session: Caller,
    Path(path): Path<KeyPath>,
    Query(query): Query<KeyQuery>,
    headers: HeaderMap,
) -> Reply<(ETag, Json<KeyPage>)> {
    session.topic(Operation::Read, &path.topic).await?;
    let (key, limit) = (path.key(query.key_base64.as_deref())?, extract::limit(query.limit)?);
    let after_version = query.after.unwrap_or(0);
    let options = ReadKeyOptions { after_version, ..ReadKeyOptions::default() };
    let (client, topic) = (&session.client, &path.topic);
    let page = if prefers(&headers, "load-token") {
        let first_page = ReadKeyOptions { max_bytes: LOAD_BYTES_MAX, ..options.clone() };
        client.load_key(topic, key.clone(), first_page).boxed().await
    } else {
        client.read_key(topic, key.clone(), options.clone()).boxed().await.map(|page| (page, None))
    };
    if let Err(ReadError::KeyGone { version }) = page {
        let erased = client.erased_version(topic, key, options).boxed().await?;
        if erased >= version {
            return Err(Problem::erased(erased));
        }
    }
    let (mut page, token) = page?;
    page.records.truncate(limit as usize);
    let (version, more) = (page.version, page.next_after().is_some());
    let records = page.records.into_iter().map(|versioned| versioned.record).collect();
    let mut events = outgoing::events(&session.decode(records).await?);
    (1..).zip(&mut events).for_each(|(number, it)| it.version = Some(after_version + number));
    let load_token = token.map(|token| token.to_string());
    Ok((etag(version), Json(KeyPage { events, version, more, load_token })))
}

/// List a topic's keys, partition by partition.
#[utoipa::path(get, path = "/v1/topics/{topic}/keys", tag = "keys",
    params(TopicPath, ListQuery), responses((status = 200, body = KeyList)))]
pub(super) async fn list_keys(
    session: Caller,
    Path(path): Path<TopicPath>,
    Query(query): Query<ListQuery>,
) -> Reply<Json<KeyList>> {
    let count = session.topic(Operation::Read, &path.topic).await?.partition_count();
    let mut wanted = extract::limit(query.limit)?;
    let numbers = query.cursor.as_deref().unwrap_or("0").split('_').map(str::parse::<u64>);
    let (partition, mut next) = match numbers.collect::<Result<Vec<_>, _>>().as_deref() {
        Ok(&[partition]) => (partition, None),
        Ok(&[partition, start_offset, next_offset]) => {
            (partition, Some(KeyListCursor { start_offset, next_offset }))
        }
        _ => return Err(Problem::invalid("cursor: is not one that a list has returned")),
    };
    let mut partition = u32::try_from(partition).unwrap_or(u32::MAX);
    let deadline = Instant::now() + limits::PAGE_FILLED_WITHIN;
    let (mut keys, mut bytes, prefix) = (Vec::new(), 0, query.prefix.unwrap_or_default());
    loop {
        let page = session.client.list_keys(&path.topic, partition, next, wanted).boxed().await?;
        for listed in page.keys.into_iter().filter(|it| it.key.starts_with(prefix.as_bytes())) {
            (wanted, bytes) = (wanted.saturating_sub(1), bytes + listed.key.len());
            keys.push(KeyVersion { key: Key::of(Some(&listed.key)), version: listed.version });
        }
        next = page.next;
        partition += u32::from(next.is_none());
        let is_full = wanted == 0 || bytes >= limits::PAGE_BYTES_MAX;
        if partition >= count || is_full || Instant::now() >= deadline {
            let within = next.map(|at| format!("_{}_{}", at.start_offset, at.next_offset));
            let cursor =
                (partition < count).then(|| format!("{partition}{}", within.unwrap_or_default()));
            return Ok(Json(KeyList { keys, cursor }));
        }
    }
}
