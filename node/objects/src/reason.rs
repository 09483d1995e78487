//! Makes the text of a cloud store's error: with the store's own reason, and without credentials.
//!
//! A refusal may repeat the key's id, the token and the signature. So only its code and message are
//! kept, and in those the request's secrets and whatever looks like a key are replaced.

use std::error::Error;

use object_store::client::HttpRequest;
use serde_json::Value;

/// AWS's message for a missing right names a role, an action and a resource in about 400.
const REASON_CHARS_MAX: usize = 600;
const TEXT_CHARS_MAX: usize = 1_200;
/// AWS's secret keys have 40 characters. Words and the ids in names are shorter.
const KEY_CHARS_MIN: usize = 40;
const REDACTED: &str = "REDACTED";

/// The credentials that one request carries.
#[derive(Default)]
pub(crate) struct Secrets(Vec<String>);

/// The text of an error of the crate `object_store`.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    // The reason of a failed connection is only in the last source.
    let cause = std::iter::successors(Some(error), |error| (*error).source()).last();
    if let Some(cause) = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    // The client reduces refusals, but S3 can also send an error with the status 200.
    if let Some(start) = text.find(['<', '{']) {
        text = format!("{}{}", &text[..start], Secrets::default().reason(&text[start..]));
    }
    one_line(&text, TEXT_CHARS_MAX)
}

impl Secrets {
    pub(crate) fn of(request: &HttpRequest) -> Self {
        let mut secrets = Vec::new();
        for (name, value) in request.headers() {
            let Ok(text) = value.to_str() else { continue };
            if name == http::header::AUTHORIZATION {
                // S3's has the key's id at its start. All end with the signature or the token.
                let id = text.split_once("Credential=").and_then(|it| it.1.split('/').next());
                let last = text.rsplit([' ', ':']).next().unwrap_or(text);
                secrets.extend(id.map(str::to_owned));
                secrets.push(last.trim_start_matches("Signature=").to_owned());
            } else if value.is_sensitive() || is_secret(name.as_str()) {
                secrets.push(text.to_owned());
            }
        }
        let content_type = request.headers().get(http::header::CONTENT_TYPE);
        let is_form = content_type.is_some_and(|it| it == "application/x-www-form-urlencoded");
        let form = request.body().as_bytes().filter(|_| is_form);
        let form = form.and_then(|bytes| str::from_utf8(bytes).ok());
        for pair in request.uri().query().into_iter().chain(form).flat_map(|it| it.split('&')) {
            if let Some((_, encoded)) = pair.split_once('=').filter(|(name, _)| is_secret(name)) {
                let decoded = serde_urlencoded::from_str::<Vec<(String, String)>>(pair);
                secrets.extend(decoded.into_iter().flatten().map(|(_, value)| value));
                secrets.push(encoded.to_owned());
            }
        }
        secrets.retain(|secret| !secret.is_empty());
        // One may contain another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Self(secrets)
    }

    /// The code and the message in the body of a refusal, which is XML, JSON or plain text.
    pub(crate) fn reason(&self, body: &str) -> String {
        let body = body.trim_start_matches('\u{feff}').trim();
        let fields: Vec<String> = match body.find(['<', '{']).map(|start| &body[start..]) {
            Some(xml) if xml.starts_with('<') => {
                ["Code", "Message", "Details"].iter().filter_map(|it| element(xml, it)).collect()
            }
            Some(json) => {
                let json: Value = serde_json::from_str(json).unwrap_or_default();
                let paths = ["/error", "/error/code", "/error/message", "/error_description"];
                paths.iter().filter_map(|it| Some(json.pointer(it)?.as_str()?.to_owned())).collect()
            }
            None => vec![body.to_owned()],
        };
        let text = self.0.iter().fold(fields.join(": "), |text, it| text.replace(it, REDACTED));
        // Without these brackets, `describe` does not take the reason for a body.
        let text = text.replace(['<', '{'], "(").replace(['>', '}'], ")");
        one_line(&without_keys(&text), REASON_CHARS_MAX)
    }
}

/// Whether a header or a parameter of this name has a credential.
fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let ends = ["token", "secret", "assertion", "signature", "customer-key", "identity-header"];
    name == "sig" || ends.iter().any(|end| name.ends_with(end))
}

fn element(xml: &str, name: &str) -> Option<String> {
    let (text, _) = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?;
    let quotes = [("&quot;", "\""), ("&#34;", "\""), ("&apos;", "'"), ("&#39;", "'")];
    let entities = quotes.into_iter().chain([("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")]);
    Some(entities.fold(text.to_owned(), |text, (entity, plain)| text.replace(entity, plain)))
}

fn without_keys(text: &str) -> String {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && !matches!(it, '+' | '%' | '_');
    let pieces = text.split_inclusive(is_separator).flat_map(|piece| {
        let word = piece.trim_end_matches(is_separator);
        let is_id = word.len() >= 16 && (word.starts_with("AKIA") || word.starts_with("ASIA"));
        let is_key = word.len() >= KEY_CHARS_MIN && word.contains(|it: char| it.is_ascii_digit());
        [if is_id || is_key { REDACTED } else { word }, &piece[word.len()..]]
    });
    pieces.collect()
}

fn one_line(text: &str, chars_max: usize) -> String {
    let words = text.split(|it: char| it.is_whitespace() || it.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_each_cloud_is_kept() {
        let cases = [
            (
                "<?xml?><Error><Code>SignatureDoesNotMatch</Code><Message>Check &quot;it&quot;\
                 </Message><AWSAccessKeyId>ID</AWSAccessKeyId>x-amz-security-token:T</Error>",
                "SignatureDoesNotMatch: Check \"it\"",
            ),
            (
                "<Error><Code>AccessDenied</Code><Message>No</Message><Details>a@b</Details>",
                "AccessDenied: No: a@b",
            ),
            (
                "\u{feff}<Error><Code>AuthenticationFailed</Code><Message>No.\nTime:1</Message>\
                 <AuthenticationErrorDetail>MAC 'abc='</AuthenticationErrorDetail></Error>",
                "AuthenticationFailed: No. Time:1",
            ),
            (r#"{"error":{"code":403,"message":"No billing"}}"#, "No billing"),
            (r#"{"error":"invalid_grant","error_description":"Old"}"#, "invalid_grant: Old"),
            ("no healthy upstream\n", "no healthy upstream"),
            ("<html>Authorization: Bearer T</html>", ""),
        ];
        for (body, reason) in cases {
            assert_eq!(Secrets::default().reason(body), reason);
        }
    }

    #[test]
    fn secrets_of_the_query_and_of_a_form_and_likely_keys_are_replaced() {
        let request = http::Request::post("http://127.0.0.1/c?sv=1&sig=a%2Bb")
            .header("content-type", "application/x-www-form-urlencoded")
            .header("authorization", "Bearer ya29.c")
            .body("client_id=me&client_secret=s%7E1".to_owned().into());
        let body = format!("me a%2Bb a+b s~1 ya29.c AKIADUMMYDUMMYDUMMY1 {}", "a1".repeat(20));
        let reason = Secrets::of(&request.unwrap()).reason(&body);
        assert_eq!(reason, format!("me{}", " REDACTED".repeat(6)));
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let reason = Secrets::default().reason(&"é".repeat(10_000));
        assert_eq!(reason.chars().count(), REASON_CHARS_MAX + 1);
    }
}
