//! Sends events to a service over HTTP, at least once: CloudEvents in structured mode, signed as
//! Standard Webhooks specifies. Order, retries and dead letters are those of any handler by key.

mod circuit;
mod erasures;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, STANDARD_NO_PAD};
use parking_lot::Mutex;
use quipu_client::{ConsumedRecord, GroupConfig, HandlerError, Position, ResetPolicy};
use quipu_query::cloudevents::line_of_record;
use reqwest::StatusCode;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use ring::hmac;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use xxhash_rust::xxh3::xxh3_128;

use self::erasures::ErasureWatch;
use crate::engine::decide;
use crate::engine::output::{Draft, Input};
use crate::error::RunError;
use crate::rule::{Kind, Rule, Webhook};
use crate::runner::{Context, RESTART_PAUSE};

/// The circuit opens when this many calls have failed, and none has succeeded between. A failure
/// that may be the event's own counts only once, so that such events use up their attempts.
const FAILURES_TO_OPEN: usize = 5;
const FAILED_REMEMBERED_MAX: usize = 100_000;
/// An event that has failed waits this much longer, so that other events test an open circuit.
const TEST_PRECEDENCE: Duration = Duration::from_millis(1_500);
/// While the circuit is open, one call tests the service after each pause, which doubles.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
/// Standard Webhooks asks for 24 bytes; shorter keys of other schemes work from this size on.
const SECRET_BYTES_MIN: usize = 16;
const SECRETS_MAX: usize = 4;
/// How much of an answer is read, and quoted in an error.
const ANSWER_BYTES_MAX: usize = 200;

pub(crate) struct Caller {
    http: reqwest::Client,
    /// Every call is signed with each of these keys.
    keys: Vec<hmac::Key>,
    gate: Mutex<Gate>,
    attempts: Mutex<Attempts>,
}

/// The failed attempts, by event. A member's own count ends with it, as after each erasure.
#[derive(Default)]
struct Attempts(BTreeMap<u128, u32>);

/// The rate limit and the circuit breaker.
struct Gate {
    /// The earliest time of the next call, by the rate.
    next_call: Instant,
    /// The events whose last call has failed.
    failed: BTreeSet<u128>,
    /// The failures since the last successful call.
    failure_count: usize,
    /// No call is made before this time.
    paused_until: Instant,
    pause: Duration,
}

/// Why a call has failed.
struct Failure {
    message: String,
    /// `None` without an answer.
    status: Option<StatusCode>,
    retry_after: Option<Duration>,
    /// The service has not taken the call at all, so the event is not the cause.
    is_unavailable: bool,
}

impl Caller {
    pub(crate) fn new(webhook: &Webhook) -> Result<Caller, String> {
        let read = |variable: &String| {
            let value = std::env::var(variable).ok().filter(|value| !value.trim().is_empty());
            value.ok_or_else(|| format!("the environment has no {variable}, or it is empty"))
        };
        let mut headers = HeaderMap::new();
        if let Some(variable) = &webhook.authorization_variable {
            let value = read(variable)?.trim().parse();
            headers.insert(AUTHORIZATION, value.map_err(|_| format!("{variable} is no header"))?);
        }
        let variable = &webhook.secret_variable;
        let keys = keys_of(&read(variable)?).map_err(|cause| format!("{variable} {cause}"))?;
        // This fails only if the process has chosen already.
        #[allow(deprecated, reason = "all cryptography is ring's")]
        drop(rustls::crypto::ring::default_provider().install_default());
        let http = reqwest::Client::builder()
            .default_headers(headers)
            .timeout(webhook.timeout)
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("quipu/", env!("CARGO_PKG_VERSION")));
        // A machine without certificates can still call plain HTTP.
        let http = if webhook.url.scheme() == "http" { http.tls_certs_only([]) } else { http };
        Ok(Caller {
            http: http.build().map_err(text)?,
            keys,
            gate: Mutex::new(Gate::new(Instant::now())),
            attempts: Mutex::default(),
        })
    }

    /// Runs until the sender of `stopped` is dropped.
    pub(crate) async fn run(
        &self,
        context: &Context,
        rule: &Rule,
        mut stopped: watch::Receiver<()>,
    ) -> Result<(), RunError> {
        let Kind::Webhook(webhook) = &rule.kind else { return Ok(()) };
        let erasures = tokio::select! {
            biased;
            _ = stopped.changed() => return Ok(()),
            begun = Box::pin(ErasureWatch::begin(context, rule)) => begun,
        };
        while stopped.has_changed().is_ok() {
            let mut is_stale = false;
            let stop = async {
                tokio::select! {
                    biased;
                    _ = stopped.changed() => {}
                    () = Box::pin(erasures.until_stale()) => is_stale = true,
                }
            };
            match Box::pin(self.consume(context, rule, webhook, &erasures, stop)).await {
                // The last commit of a stale member fails if its session has ended.
                Err(error) if (error.may_pass() || is_stale) && stopped.has_changed().is_ok() => {
                    context.warn(rule, &format!("it starts again from its last commit: {error}"));
                    sleep(RESTART_PAUSE).await;
                }
                ended => ended?,
            }
            erasures.forget();
        }
        Ok(())
    }

    /// Delivers events as one member of the rule's group.
    async fn consume(
        &self,
        context: &Context,
        rule: &Rule,
        webhook: &Webhook,
        erasures: &ErasureWatch<'_>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), RunError> {
        let start = match context.start(rule) {
            Position::EntryTime(ms) => ResetPolicy::EntryTime(ms),
            _ => ResetPolicy::Earliest,
        };
        let config = GroupConfig { start, ..context.group_config(&rule.group, rule.from.clone()) };
        let mut consumer = context.client.group_consumer(config)?;
        let report = context.options.report.clone();
        let name = rule.name.clone();
        consumer.on_missed(move |missed| report(&format!("rule {name}: {missed}")));
        let handle =
            |record, topic_id| self.deliver(context, rule, webhook, erasures, record, topic_id);
        let ended =
            Box::pin(consumer.process_by_key_with_topic_id(webhook.handler.clone(), stop, handle))
                .await;
        consumer.leave().await;
        Ok(ended?)
    }

    async fn deliver(
        &self,
        context: &Context,
        rule: &Rule,
        webhook: &Webhook,
        erasures: &ErasureWatch<'_>,
        record: ConsumedRecord,
        topic_id: Option<String>,
    ) -> Result<(), HandlerError> {
        let ConsumedRecord { topic, partition, offset, .. } = &record;
        let reader = match Box::pin(context.client.event_reader(topic, [&record])).await {
            Err(error) if error.retriable() => return Err(HandlerError::postponed(PAUSE_FIRST)),
            reader => reader?,
        };
        // Every attempt has the same id, by which the service recognizes a repeat.
        let known = || context.topics.get(topic).lineage.first_topic_id(*partition, *offset);
        let topic_id = topic_id.as_deref().unwrap_or_else(known);
        let id = format!("{}/{topic_id}/{partition}:{offset}", rule.group);
        let id = xxh3_128(id.as_bytes());
        let body = body(rule, Input { topic, topic_id, event: &reader.event(&record) }, id);
        let Some(body) = body.map_err(HandlerError::permanent)? else { return Ok(()) };

        erasures.check(&record)?;
        let admitted = self.gate.lock().admit(Instant::now(), id, webhook);
        let (at, is_test) = admitted.map_err(HandlerError::postponed)?;
        if at > Instant::now() {
            sleep_until(at).await;
        }
        // A test must be noted, or the circuit waits for its timeout.
        if !is_test {
            erasures.check(&record)?;
        }
        let called = self.call(webhook, id, body, context.now_ms() / 1_000).await;
        let (was_open, is_open, pause) = {
            let (mut gate, now) = (self.gate.lock(), Instant::now());
            let was_open = gate.is_open();
            let is_open = gate.note(now, id, is_test, called.as_ref().err());
            (was_open, is_open, gate.paused_until.saturating_duration_since(now))
        };
        if is_test || is_open != was_open {
            let open_for =
                if is_open { pause + webhook.timeout + PAUSE_MAX } else { Duration::ZERO };
            Box::pin(circuit::report(context, rule, open_for)).await;
        }
        if is_test && !is_open {
            (context.options.report)(&format!("rule {}: the service answers again", rule.name));
        }
        let Err(failure) = called else {
            self.attempts.lock().forget(id);
            return Ok(());
        };
        let state = if is_open { "; only one call at a time tests it now" } else { "" };
        context.warn(rule, &format!("{}: {}{state}", rule.output.to, failure.message));
        // A service that is down for all events uses up no event's attempts.
        if is_open && failure.is_outage() {
            return Err(HandlerError::postponed(PAUSE_FIRST));
        }
        let attempts_max = if failure.is_refusal() { 1 } else { webhook.handler.attempts };
        if self.attempts.lock().fail(id, attempts_max) {
            return Err(HandlerError::permanent(failure.message));
        }
        Err(failure.message.into())
    }

    async fn call(
        &self,
        webhook: &Webhook,
        id: u128,
        body: String,
        now_s: i64,
    ) -> Result<(), Failure> {
        let id = format!("msg_{id:032x}");
        let request = self.http.post(webhook.url.clone());
        let request = request
            .header(CONTENT_TYPE, "application/cloudevents+json; charset=utf-8")
            .header("webhook-signature", signatures(&self.keys, &id, now_s, &body))
            .header("webhook-id", id)
            .header("webhook-timestamp", now_s);
        let unanswered = |error: reqwest::Error| {
            let is_unavailable = error.is_connect();
            Failure { message: text(error), status: None, retry_after: None, is_unavailable }
        };
        let mut response = request.body(body).send().await.map_err(unanswered)?;
        let status = response.status();
        let mut answer = Vec::new();
        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after = retry_after.and_then(|value| pause_of(value.to_str().ok()?, now_s));
        // Only an answer that was read to its end leaves the connection for the next call.
        while answer.len() < ANSWER_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            answer.extend(chunk.iter().take(ANSWER_BYTES_MAX - answer.len()));
        }
        if status.is_success() {
            return Ok(());
        }
        let message = format!("status {status} {}", String::from_utf8_lossy(&answer));
        let message = message.trim().into();
        let is_unavailable = matches!(status.as_u16(), 429 | 503);
        Err(Failure { message, status: Some(status), retry_after, is_unavailable })
    }
}

impl Attempts {
    /// Counts a failed attempt, and returns whether it was the event's last.
    fn fail(&mut self, id: u128, attempts_max: u32) -> bool {
        let count = self.0.remove(&id).unwrap_or(0) + 1;
        if count >= attempts_max {
            return true;
        }
        if self.0.len() >= FAILED_REMEMBERED_MAX {
            self.0.pop_first();
        }
        self.0.insert(id, count);
        false
    }

    fn forget(&mut self, id: u128) {
        self.0.remove(&id);
    }
}

impl Gate {
    fn new(now: Instant) -> Gate {
        let failed = BTreeSet::new();
        Gate { next_call: now, failed, failure_count: 0, paused_until: now, pause: PAUSE_FIRST }
    }

    fn is_open(&self) -> bool {
        self.failure_count >= FAILURES_TO_OPEN
    }

    /// Returns when to call and whether that tests an open circuit, or how long to wait.
    fn admit(
        &mut self,
        now: Instant,
        id: u128,
        webhook: &Webhook,
    ) -> Result<(Instant, bool), Duration> {
        let is_test = self.is_open();
        let yields = is_test && self.failed.contains(&id);
        let until = self.paused_until + if yields { TEST_PRECEDENCE } else { Duration::ZERO };
        if now < until {
            // The test may succeed long before this time.
            return Err((until - now).min(PAUSE_FIRST));
        }
        if is_test {
            self.paused_until = now + webhook.timeout + PAUSE_FIRST;
        }
        let at = self.next_call.max(now);
        if let Some(rate) = webhook.calls_per_second {
            self.next_call = at + Duration::from_secs(1) / rate;
        }
        Ok((at, is_test))
    }

    /// Takes a call's result. Returns whether the circuit is open.
    fn note(&mut self, now: Instant, id: u128, is_test: bool, failure: Option<&Failure>) -> bool {
        let was_open = self.is_open();
        let Some(failure) = failure.filter(|failure| !failure.is_refusal()) else {
            if was_open {
                self.paused_until = now;
            }
            self.failed.remove(&id);
            (self.failure_count, self.pause) = (0, PAUSE_FIRST);
            return false;
        };
        self.failure_count += usize::from(self.failed.insert(id) || failure.is_unavailable);
        if self.failed.len() > FAILED_REMEMBERED_MAX {
            self.failed.pop_first();
        }
        if self.is_open() && (is_test || !was_open) {
            self.paused_until = now + self.pause;
            self.pause = PAUSE_MAX.min(2 * self.pause);
        }
        if let Some(pause) = failure.retry_after {
            self.paused_until = self.paused_until.max(now + pause.min(RETRY_AFTER_MAX));
        }
        self.is_open()
    }
}

impl Failure {
    /// The service is down, overloaded or gone, whatever the event.
    fn is_outage(&self) -> bool {
        self.status.is_none_or(|status| [410, 429, 502, 503, 504].contains(&status.as_u16()))
    }

    /// The service works, and will never take this event.
    fn is_refusal(&self) -> bool {
        self.status.is_some_and(|status| [400, 413, 415, 422].contains(&status.as_u16()))
    }
}

/// Returns the event to send; `None` if the rule does not select it.
fn body(rule: &Rule, input: Input<'_, '_>, id: u128) -> Result<Option<String>, String> {
    if rule.filter.as_ref().map_or(Ok(Some(true)), |filter| decide("where", filter, input.event))?
        != Some(true)
    {
        return Ok(None);
    }
    // A service sees only attributes, so they get the record's timestamp and key.
    let mut draft = Draft::reshaped(rule, input)?;
    if draft.record.header("ce_time").is_none() {
        draft.set("ce_time", quipu_event::rfc3339(draft.record.timestamp_ms));
    }
    let is_text = |text: &str| !text.is_empty() && !text.contains(char::is_control);
    if let Some(key) = draft.record.key.clone().filter(|key| str::from_utf8(key).is_ok_and(is_text))
    {
        draft.set("ce_partitionkey", key);
    }
    let output = draft.finish(rule, rule.output.event_type.as_ref(), id, "");
    let mut headers = output.headers;
    headers.retain(|header| quipu_query::cloudevents::is_reserved_header(&header.name));
    line_of_record(&headers, output.value.as_deref()).map(Some).map_err(|error| error.to_string())
}

/// Reads `Retry-After`: seconds, or a date.
fn pause_of(text: &str, now_s: i64) -> Option<Duration> {
    let until =
        || Some(jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?.as_second());
    text.parse().ok().or_else(|| (until()? - now_s).try_into().ok()).map(Duration::from_secs)
}

/// Reads one secret, or during a change several with `whsec_`. Without that prefix the libraries of
/// Standard Webhooks decode base64 too, and other receivers take the text, so both keys sign.
fn keys_of(secrets: &str) -> Result<Vec<hmac::Key>, String> {
    let secrets = secrets.trim();
    let decode = |text: &str| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok();
    let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
    let checked = |bytes: &[u8]| match bytes.len() {
        SECRET_BYTES_MIN.. => Ok(key(bytes)),
        _ => Err(format!("has less than {SECRET_BYTES_MIN} bytes")),
    };
    if !secrets.starts_with("whsec_") {
        let decoded = decode(secrets).map(|bytes| key(&bytes));
        return Ok([checked(secrets.as_bytes())?].into_iter().chain(decoded).collect());
    }
    if secrets.split_whitespace().count() > SECRETS_MAX {
        return Err(format!("has more than {SECRETS_MAX} secrets"));
    }
    let prefixed = |secret: &str| {
        checked(&secret.strip_prefix("whsec_").and_then(decode).ok_or("is not whsec_ and base64")?)
    };
    secrets.split_whitespace().map(prefixed).collect()
}

fn signatures(keys: &[hmac::Key], id: &str, now_s: i64, body: &str) -> String {
    let signed = format!("{id}.{now_s}.{body}");
    let signature = |key| format!("v1,{}", BASE64.encode(hmac::sign(key, signed.as_bytes())));
    Vec::from_iter(keys.iter().map(signature)).join(" ")
}

/// The innermost cause, which says the most and has no URL with a secret.
fn text(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "no answer in time".to_owned();
    }
    let error = error.without_url();
    let causes =
        std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    match cause.contains("UnknownIssuer") {
        true => format!("{cause}; SSL_CERT_FILE names a file with the authorities to trust"),
        false => cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rules;

    fn with_webhook(test: impl FnOnce(&Webhook, Gate, Instant)) {
        let text = "name = 'w'\n[rules.a]\nfrom = 't'\nwebhook = 'http://h'\nsecret_env = 'S'";
        let rules = Rules::parse(text).unwrap();
        let now = Instant::now();
        let Kind::Webhook(webhook) = &rules.rules[0].kind else { panic!("it is a webhook") };
        test(webhook, Gate::new(now), now);
    }

    fn failure(retry_after: Option<Duration>) -> Failure {
        let status = Some(StatusCode::GATEWAY_TIMEOUT);
        Failure { message: String::new(), status, retry_after, is_unavailable: false }
    }

    #[test]
    fn attempts_are_counted_for_each_event_until_it_is_delivered_or_a_dead_letter() {
        let mut attempts = Attempts::default();
        assert_eq!([1, 2, 1, 1].map(|id| attempts.fail(id, 3)), [false, false, false, true]);
        attempts.forget(2);
        assert_eq!([1, 2, 1, 2].map(|id| attempts.fail(id, 3)), [false; 4]);
    }

    #[test]
    fn one_event_opens_the_circuit_only_if_the_service_is_unavailable() {
        for is_unavailable in [false, true] {
            with_webhook(|_, mut gate, now| {
                let failure = Failure { is_unavailable, ..failure(None) };
                let opens = (0..FAILURES_TO_OPEN).any(|_| gate.note(now, 1, false, Some(&failure)));
                assert_eq!(opens, is_unavailable);
            });
        }
    }

    #[test]
    fn events_that_always_fail_neither_test_the_circuit_first_nor_open_it_again() {
        with_webhook(|webhook, mut gate, now| {
            let fail_all = |gate: &mut Gate, now| {
                Vec::from_iter((0..6).map(|id| gate.note(now, id, false, Some(&failure(None)))))
            };
            assert_eq!(fail_all(&mut gate, now), [false, false, false, false, true, true]);
            let now = now + PAUSE_FIRST;
            assert_eq!(gate.admit(now, 5, webhook), Err(PAUSE_FIRST));
            assert_eq!(gate.admit(now, 6, webhook), Ok((now, true)));
            assert!(!gate.note(now, 6, true, None));
            assert_eq!(fail_all(&mut gate, now), [false; 6]);
        });
    }

    #[test]
    fn a_call_is_signed_with_each_reading_of_each_secret() {
        let signed = |secrets: &str| signatures(&keys_of(secrets).unwrap(), "msg_1", 7, "{}");
        let (old, new) = ("whsec_MDEyMzQ1Njc4OWFiY2RlZg==", "whsec_ZmVkY2JhOTg3NjU0MzIxMA==");
        assert_eq!(signed(old), "v1,zdAZLlA8Hhjlr+Rc1GYFLPYzhwIHyuE3GUNlWLGLHPg=");
        assert_eq!(signed(&format!("{old} {new}\n")), format!("{} {}", signed(old), signed(new)));
        let bare = signed("MDEyMzQ1Njc4OWFiY2RlZg==");
        let (as_text, decoded) = bare.split_once(' ').unwrap();
        assert_eq!(as_text, signed("whsec_TURFeU16UTFOamM0T1dGaVkyUmxaZz09"));
        assert_eq!(decoded, signed(old));
        assert!(!signed("any words, as before").contains(' '));
        for wrong in ["short", "whsec_AAAA", "whsec_!", &format!("{old} words")] {
            assert!(keys_of(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn retry_after_pauses_all_calls() {
        for text in ["9", "Thu, 01 Jan 1970 00:00:10 GMT"] {
            assert_eq!(pause_of(text, 1), Some(Duration::from_secs(9)));
        }
        with_webhook(|webhook, mut gate, now| {
            let later = now + Duration::from_secs(9);
            gate.note(now, 1, false, Some(&failure(Some(later - now))));
            assert!(gate.admit(later - PAUSE_FIRST, 2, webhook).is_err());
            assert_eq!(gate.admit(later, 2, webhook), Ok((later, false)));
        });
    }
}
