//! What senders of CloudEvents expect of a webhook besides the append: a handshake, and an answer
//! without a body (docs/http.md).

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method};
use axum::response::{IntoResponse as _, Response};

use crate::head::{CallKind, elements};

/// Answers the validation request of the CloudEvents webhook specification, section 4. It needs no
/// login: it tells nothing of the cluster, and each delivery is authorized on its own.
pub(crate) fn handshake(request: &Request) -> Option<Response> {
    let is_to_append =
        || matches!(CallKind::of(&Method::POST, request.uri().path()), CallKind::Append(_));
    if request.method() != Method::OPTIONS || !is_to_append() {
        return None;
    }
    let sender = request.headers().get("webhook-request-origin")?.clone();
    let fixed = [("webhook-allowed-rate", "*"), ("allow", "GET, HEAD, POST, OPTIONS")];
    Some(([("webhook-allowed-origin", sender)], fixed, ()).into_response())
}

/// Whether the caller wants no body in a successful answer (RFC 7240). Knative says `reply`, and
/// takes any body but a CloudEvent for a failure.
pub(crate) fn prefers_no_body(headers: &HeaderMap) -> bool {
    prefers(headers, "return=minimal")
        || prefers(headers, "reply") && !prefers(headers, "return=representation")
}

/// Whether the header `Prefer` (RFC 7240) has this preference.
pub(crate) fn prefers(headers: &HeaderMap, wanted: &str) -> bool {
    elements(headers, HeaderName::from_static("prefer")).any(|preference| {
        let value = preference.split(';').next().unwrap_or_default();
        value.replace([' ', '"'], "").eq_ignore_ascii_case(wanted)
    })
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn only_the_url_of_an_append_allows_a_sender() {
        let allowed = |method, path: &str| {
            let request = Request::builder().method(method).uri(path);
            let request = request.header("WebHook-Request-Origin", "sender.example");
            let response = handshake(&request.body(Body::empty()).unwrap())?;
            Some(response.headers()["webhook-allowed-origin"].clone())
        };
        assert_eq!(allowed("OPTIONS", "/v1/topics/t/events?type=a").unwrap(), "sender.example");
        assert_eq!(allowed("OPTIONS", "/v1/topics/t/erasures"), None);
        assert_eq!(allowed("POST", "/v1/topics/t/events"), None);
    }

    #[test]
    fn a_preference_is_found_among_others() {
        for (text, expected) in [
            ("reply", true),
            ("wait=5, Return = \"minimal\"; a=b", true),
            ("reply, return=representation", false),
            ("respond-async", false),
        ] {
            let headers =
                HeaderMap::from_iter([("prefer".parse().unwrap(), text.parse().unwrap())]);
            assert_eq!(prefers_no_body(&headers), expected, "{text}");
        }
    }
}
