//! What a request's head decides before its body is read: how large the body may be, and whether
//! the call can do what the headers ask. No route has to remember to refuse a condition.
//!
//! The conditions that an append obeys are in `routes::append`.

use std::borrow::Cow;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, header};
use percent_encoding::percent_decode_str;
use quipu_client::ErrorCode;

use crate::problem::{Problem, Reply};
use node_runtime::limits;
use node_service::error::ApiError;

/// Has room for a key of 1 MiB whose bytes all need an escape in JSON, or for an event of 5 MiB.
const HANDLER_BODY_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallKind<'a> {
    /// An append to this topic, or to one of its keys.
    Append(Cow<'a, str>),
    AtomicAppend,
    TagAppend,
    /// A call of a handler, which may name a key.
    Handler,
    Read,
    /// Another method on the path of an append. It gets 405, whatever its conditions.
    NotAllowed,
    Other,
}

impl<'a> CallKind<'a> {
    pub(crate) fn of(method: &Method, path: &'a str) -> CallKind<'a> {
        let segments = Vec::from_iter(path.splitn(8, '/').skip(2));
        match (method, &segments[..]) {
            (
                &Method::POST,
                &(["topics", topic, "events"] | ["topics", topic, "keys", _, "events"]),
            ) => CallKind::Append(percent_decode_str(topic).decode_utf8_lossy()),
            (&Method::POST, ["append"]) => CallKind::AtomicAppend,
            (&Method::POST, ["topics", _, "tags", "append"]) => CallKind::TagAppend,
            (&Method::POST, ["groups", _, "handler", _]) => CallKind::Handler,
            (&Method::GET | &Method::HEAD, _) => CallKind::Read,
            (_, ["topics", _, "events"] | ["topics", _, "keys", _, "events"]) => {
                CallKind::NotAllowed
            }
            _ => CallKind::Other,
        }
    }

    /// Refuses the codings and conditions that the call would otherwise ignore.
    pub(crate) fn check_headers(&self, head: &Parts) -> Reply<()> {
        let headers = &head.headers;
        let is_coded = |name, known: &str| {
            elements(headers, name)
                .any(|it| !it.eq_ignore_ascii_case(known) && !it.eq_ignore_ascii_case("identity"))
        };
        if is_coded(header::TRANSFER_ENCODING, "chunked") {
            let message = "Transfer-Encoding: only `chunked` is supported";
            return Err(ApiError::new(ErrorCode::NotSupported, message).into());
        }
        if is_coded(header::CONTENT_ENCODING, "identity") {
            return Err(Problem::unsupported_media("a compressed body is not supported"));
        }
        let conditions =
            ["If-Match", "If-None-Match", "If-Unmodified-Since", "Quipu-Expected-Version"];
        let (accepted, advice): (&[&str], _) = match self {
            CallKind::Append(_) => (&conditions[..2], "an append has `If-Match` instead"),
            CallKind::AtomicAppend => (&[], "this call has `expected_version` instead"),
            CallKind::TagAppend => (&[], "this call has `condition` instead"),
            // A cache gets the whole answer, since an erasure changes it without a new version.
            CallKind::Read => (&["If-None-Match"], "only an append can have a condition"),
            CallKind::NotAllowed => return Ok(()),
            CallKind::Handler | CallKind::Other => (&[], "only an append can have a condition"),
        };
        let is_refused = |name: &&str| headers.contains_key(*name) && !accepted.contains(name);
        let refused = conditions.into_iter().find(is_refused);
        refused.map_or(Ok(()), |name| Err(Problem::invalid(format!("{name}: {advice}"))))
    }

    pub(crate) fn check_body_bytes(&self, bytes: usize) -> Reply<()> {
        let is_append =
            matches!(self, CallKind::Append(_) | CallKind::AtomicAppend | CallKind::TagAppend);
        let most = match self {
            _ if is_append => limits::API_BODY_BYTES_MAX,
            CallKind::Handler => HANDLER_BODY_BYTES_MAX,
            _ => limits::API_JSON_BYTES_MAX,
        };
        if bytes <= most {
            return Ok(());
        }
        Err(if is_append {
            Problem::too_large(format!("a body has at most {} MiB; send fewer events", most >> 20))
        } else {
            Problem::invalid(format!("body: has more than {most} bytes"))
        })
    }
}

/// The elements of a header that is a list, from all its lines. One that is not ASCII is `?`.
pub(crate) fn elements(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().map(|line| line.to_str().unwrap_or("?"));
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|element| !element.is_empty())
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use axum::response::IntoResponse as _;

    use super::*;

    fn status(call: &str, headers: &[(&str, &str)]) -> u16 {
        let (method, path) = call.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(path);
        let request = headers.iter().fold(request, |request, it| request.header(it.0, it.1));
        let (head, ()) = request.body(()).unwrap().into_parts();
        let checked = CallKind::of(&head.method, path).check_headers(&head);
        checked.into_response().status().as_u16()
    }

    #[test]
    fn only_an_append_takes_a_condition() {
        for (call, expected) in [
            ("POST /v1/topics/t/events", [200, 200, 400, 400]),
            ("POST /v1/topics/t/keys/k/events", [200, 200, 400, 400]),
            ("GET /v1/topics/t/keys/k/events", [400, 200, 400, 400]),
            ("TRACE /v1/topics/t/events", [200; 4]),
            ("POST /v1/append", [400; 4]),
            ("POST /v1/topics/t/erasures", [400; 4]),
            ("POST /v1/groups/events/commit", [400; 4]),
            ("PATCH /v1/topics/events", [400; 4]),
            ("DELETE /v1/topics/t", [400; 4]),
        ] {
            let names =
                ["if-match", "if-none-match", "if-unmodified-since", "quipu-expected-version"];
            assert_eq!(names.map(|name| status(call, &[(name, "1")])), expected, "{call}");
            assert_eq!(status(call, &[]), 200, "{call}");
        }
    }

    #[test]
    fn a_coding_is_refused_on_any_line_of_its_header() {
        let of = |name, lines: &[&str]| {
            status("POST /v1/append", &Vec::from_iter(lines.iter().map(|line| (name, *line))))
        };
        assert_eq!(of("transfer-encoding", &["Chunked"]), 200);
        assert_eq!(of("transfer-encoding", &["gzip, chunked"]), 501);
        assert_eq!(of("transfer-encoding", &["gzip", "chunked"]), 501);
        assert_eq!(of("content-encoding", &["identity"]), 200);
        assert_eq!(of("content-encoding", &["identity", "gzip"]), 415);
    }

    #[test]
    fn the_topic_of_an_append_is_percent_decoded() {
        let kind = CallKind::of(&Method::POST, "/v1/topics/a%2Eb/keys/c%2Fd/events");
        assert_eq!(kind, CallKind::Append("a.b".into()));
    }
}
