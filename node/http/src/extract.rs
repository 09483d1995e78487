//! Parses a request's path, query and JSON body. Unlike axum's own extractors, these fail with a
//! problem that names the parameter.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderName, Uri, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use quipu_query::position::Position;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use crate::problem::{Problem, Reply};
use node_gateway::Session;
use node_runtime::limits;

pub(crate) struct Path<T>(pub(crate) T);
pub(crate) struct Query<T>(pub(crate) T);
pub(crate) struct Json<T>(pub(crate) T);
/// Refuses a query and a body, for a call that changes something and has only a path.
pub(crate) struct NoParameters;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct TopicPath {
    #[param(example = "flights")]
    pub(crate) topic: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct KeyPath {
    #[param(example = "flights")]
    pub(crate) topic: String,
    /// Percent-encoded. For a key that is empty, `.`, `..` or no UTF-8: `-`, and `key_base64`.
    #[param(example = "N730MQ")]
    key: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct GroupPath {
    #[param(example = "alerts")]
    pub(crate) group: String,
}

impl KeyPath {
    pub(crate) fn key(&self, base64: Option<&str>) -> Reply<Bytes> {
        match base64.map(|text| BASE64.decode(text)) {
            None => Ok(self.key.clone().into()),
            Some(Ok(key)) if self.key == "-" => Ok(key.into()),
            Some(Ok(_)) => Err(Problem::invalid("key_base64: needs `-` as the key in the path")),
            Some(Err(error)) => Err(Problem::invalid(format!("key_base64: {error}"))),
        }
    }
}

impl<T: DeserializeOwned + Send> FromRequestParts<()> for Path<T> {
    type Rejection = Problem;

    async fn from_request_parts(head: &mut Parts, (): &()) -> Reply<Self> {
        let path = axum::extract::Path::from_request_parts(head, &()).await;
        path.map(|path| Path(path.0)).map_err(|error| Problem::invalid(error.body_text()))
    }
}

impl<T: DeserializeOwned> FromRequestParts<()> for Query<T> {
    type Rejection = Problem;

    async fn from_request_parts(head: &mut Parts, (): &()) -> Reply<Self> {
        let query = head.uri.query().unwrap_or_default();
        if percent_decode_str(query).decode_utf8().is_err() {
            return Err(Problem::invalid("the query is not UTF-8"));
        }
        let pairs = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
        serde_path_to_error::deserialize(pairs)
            .map(Query)
            .map_err(|error| Problem::invalid(error.to_string()))
    }
}

impl<T: DeserializeOwned> FromRequestParts<()> for Json<T> {
    type Rejection = Problem;

    async fn from_request_parts(head: &mut Parts, (): &()) -> Reply<Self> {
        let body: &Bytes = head.extensions.get().expect("admission has read it");
        let text = json_object(&head.uri, body)?;
        let invalid = |error: &dyn Display| Problem::invalid(format!("body: {error}"));
        let mut json = serde_json::Deserializer::from_str(text);
        let parsed = serde_path_to_error::deserialize(&mut json).map_err(|it| invalid(&it))?;
        json.end().map(|()| Json(parsed)).map_err(|it| invalid(&it))
    }
}

impl FromRequestParts<()> for NoParameters {
    type Rejection = Problem;

    async fn from_request_parts(head: &mut Parts, (): &()) -> Reply<Self> {
        let body: &Bytes = head.extensions.get().expect("admission has read it");
        if has_query(&head.uri) || !matches!(body.trim_ascii(), b"" | b"{}" | b"null") {
            return Err(Problem::invalid("this call takes no query and no body"));
        }
        Ok(NoParameters)
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let mut body = serde_json::to_vec(&self.0).expect("its maps have text as keys");
        body.push(b'\n');
        ([(header::CONTENT_TYPE, "application/json")], body).into_response()
    }
}

pub(crate) type ETag = [(HeaderName, String); 1];

pub(crate) fn etag(version: u64) -> ETag {
    [(header::ETAG, format!("\"{version}\""))]
}

/// Returns the body of a call that has all its parameters in one object.
pub(crate) fn json_object<'a>(uri: &Uri, body: &'a [u8]) -> Reply<&'a str> {
    // An ignored `?dry_run=true` would do harm.
    if has_query(uri) {
        return Err(Problem::invalid("this call takes its parameters in the body"));
    }
    let text = json_text(body)?;
    if !text.trim_start().starts_with('{') {
        return Err(Problem::invalid("body: is not a JSON object"));
    }
    Ok(text)
}

/// Returns a body of JSON without its byte order mark.
pub(crate) fn json_text(body: &[u8]) -> Reply<&str> {
    if matches!(body, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [_, 0, ..] | [0, ..]) {
        return Err(Problem::invalid("body: seems to be UTF-16; send UTF-8"));
    }
    let text = str::from_utf8(body).map_err(|error| Problem::invalid(format!("body: {error}")))?;
    Ok(text.trim_start_matches('\u{feff}'))
}

pub(crate) fn limit(limit: Option<u32>) -> Reply<u32> {
    match limit.unwrap_or(limits::PAGE_ITEMS_DEFAULT) {
        limit @ 1..=limits::PAGE_ITEMS_MAX => Ok(limit),
        _ => Err(Problem::invalid(format!("limit: must be 1 to {}", limits::PAGE_ITEMS_MAX))),
    }
}

pub(crate) fn wait(wait_ms: Option<u32>) -> Duration {
    Duration::from_millis(wait_ms.unwrap_or(0).into()).min(limits::FETCH_WAIT_MAX)
}

pub(crate) fn position(session: &Session, text: Option<&str>) -> Reply<Position> {
    Ok(Position::parse(text.unwrap_or("earliest"), session.now())?)
}

/// Parses numbers and ranges, such as `0-9,17`, of a topic with `count` partitions.
pub(crate) fn partitions(text: &str, count: u32) -> Reply<BTreeSet<u32>> {
    let ranges = text.split(',').map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (u32, u32) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
        (first <= last && last < count).then_some((first, last))
    });
    let ranges = ranges.collect::<Option<BTreeSet<_>>>().ok_or_else(|| {
        Problem::invalid(format!("partitions: write numbers below {count} and ranges: 0-9,17"))
    })?;
    let mut partitions = BTreeSet::new();
    for (first, last) in ranges {
        partitions.extend(partitions.last().map_or(first, |known| first.max(*known))..=last);
    }
    Ok(partitions)
}

fn has_query(uri: &Uri) -> bool {
    uri.query().is_some_and(|query| !query.is_empty())
}
