//! Reports when appends are stalled, and why.
//!
//! A record may still be acknowledged after many seconds, for example after an election or a
//! restart. The client retries by itself; this module prints the cause now and then, and a note
//! when appends resume.

use std::time::Duration;

use quipu_client::{Client, Finding, Severity};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// A stall is first reported after this long without an acknowledgement.
pub(crate) const TELL_AFTER: Duration = Duration::from_secs(3);

/// A continuing stall is reported again after this long. The interval doubles each time.
const TELL_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// Timeout of the health request that finds the cause.
const ASK_WITHIN: Duration = Duration::from_secs(3);

/// Number of health findings shown. The message refers to `quipu cluster health` for the rest.
const TROUBLES_TOLD: usize = 3;

/// Detects and describes stalls.
#[derive(Debug)]
pub(super) struct Waits {
    client: Client,
    /// The start of the wait, or the time of the last completed record.
    since: Instant,
    tell_at: Instant,
    pause: Duration,
    is_told: bool,
    asking: Option<JoinHandle<String>>,
}

impl Waits {
    pub(super) fn new(client: Client) -> Waits {
        let now = Instant::now();
        Waits {
            client,
            since: now,
            tell_at: now + TELL_AFTER,
            pause: TELL_AGAIN_AFTER,
            is_told: false,
            asking: None,
        }
    }

    /// Resets the stall timer when a record completes or a new wait starts. Returns a note if a
    /// stall had been reported.
    pub(super) fn on_progress(&mut self) -> Option<String> {
        let waited = self.since.elapsed();
        self.since = Instant::now();
        self.tell_at = self.since + TELL_AFTER;
        self.pause = TELL_AGAIN_AFTER;
        self.asking = None;
        std::mem::take(&mut self.is_told).then(|| format!("continuing after {}", text_of(waited)))
    }

    /// Returns a stall message if one is due. `lines` describes the pending input lines.
    pub(super) async fn look(&mut self, lines: impl FnOnce() -> String) -> Option<String> {
        if let Some(asking) = self.asking.take_if(|asking| asking.is_finished()) {
            let why = asking.await.unwrap_or_else(|_| "unknown".to_owned());
            self.is_told = true;
            let waited = text_of(self.since.elapsed());
            return Some(format!("waiting for {waited}, {} not acknowledged: {why}", lines()));
        }
        if self.asking.is_none() && Instant::now() >= self.tell_at {
            self.tell_at = Instant::now() + self.pause;
            self.pause *= 2;
            self.asking = Some(tokio::spawn(why(self.client.clone())));
        }
        None
    }
}

fn text_of(waited: Duration) -> String {
    format!("{} s", waited.as_secs())
}

/// Derives the cause of a stall from the cluster's health.
async fn why(client: Client) -> String {
    let admin = client.admin();
    match timeout(ASK_WITHIN, admin.cluster_health()).await {
        Err(_) => "no node answers".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Ok(Ok(health)) => troubles(&health.findings),
    }
}

fn troubles(findings: &[Finding]) -> String {
    let wrong = findings.iter().filter(|finding| finding.severity != Severity::Advice);
    let mut wrong: Vec<&Finding> = wrong.collect();
    if wrong.is_empty() {
        return "the cluster reports no problem".to_owned();
    }
    wrong.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let worst = wrong.iter().take(TROUBLES_TOLD).map(|finding| finding.what.as_str());
    format!("{} (see `quipu cluster health`)", worst.collect::<Vec<_>>().join("; "))
}
