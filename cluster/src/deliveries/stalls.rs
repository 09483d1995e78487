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
pub(crate) const STALL_REPORT_AFTER: Duration = Duration::from_secs(3);

/// A continuing stall is reported again after this long. The interval doubles each time.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// Timeout of the health request that finds the cause.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of health findings shown. The message refers to `quipu cluster health` for the rest.
const FINDINGS_MAX: usize = 3;

/// Detects and describes stalls.
#[derive(Debug)]
pub(super) struct StallReporter {
    client: Client,
    /// The start of the wait, or the time of the last completed record.
    since: Instant,
    report_at: Instant,
    pause: Duration,
    is_reported: bool,
    diagnosis: Option<JoinHandle<String>>,
}

impl StallReporter {
    pub(super) fn new(client: Client) -> StallReporter {
        let now = Instant::now();
        StallReporter {
            client,
            since: now,
            report_at: now + STALL_REPORT_AFTER,
            pause: REPORT_AGAIN_AFTER,
            is_reported: false,
            diagnosis: None,
        }
    }

    /// Resets the stall timer when a record completes or a new wait starts. Returns a note if a
    /// stall had been reported.
    pub(super) fn on_progress(&mut self) -> Option<String> {
        let waited = self.since.elapsed();
        self.since = Instant::now();
        self.report_at = self.since + STALL_REPORT_AFTER;
        self.pause = REPORT_AGAIN_AFTER;
        self.diagnosis = None;
        std::mem::take(&mut self.is_reported)
            .then(|| format!("continuing after {}", text_of(waited)))
    }

    /// Returns a stall message if one is due. `lines` describes the pending input lines.
    pub(super) async fn check(&mut self, lines: impl FnOnce() -> String) -> Option<String> {
        if let Some(diagnosis) = self.diagnosis.take_if(|diagnosis| diagnosis.is_finished()) {
            let cause = diagnosis.await.unwrap_or_else(|_| "unknown".to_owned());
            self.is_reported = true;
            let waited = text_of(self.since.elapsed());
            return Some(format!("waiting for {waited}, {} not acknowledged: {cause}", lines()));
        }
        if self.diagnosis.is_none() && Instant::now() >= self.report_at {
            self.report_at = Instant::now() + self.pause;
            self.pause *= 2;
            self.diagnosis = Some(tokio::spawn(diagnose(self.client.clone())));
        }
        None
    }
}

fn text_of(waited: Duration) -> String {
    format!("{} s", waited.as_secs())
}

/// Derives the cause of a stall from the cluster's health.
async fn diagnose(client: Client) -> String {
    let admin = client.admin();
    match timeout(HEALTH_TIMEOUT, admin.cluster_health()).await {
        Err(_) => "no node answers".to_owned(),
        Ok(Err(error)) => error.to_string(),
        // A node without a cluster reports only on itself.
        Ok(Ok(health)) if !health.healthy && health.findings.is_empty() => {
            "a node that answers is not ready (see `quipu cluster health`)".to_owned()
        }
        Ok(Ok(health)) => describe_findings(&health.findings),
    }
}

fn describe_findings(findings: &[Finding]) -> String {
    let problems = findings.iter().filter(|finding| finding.severity != Severity::Advice);
    let mut problems: Vec<&Finding> = problems.collect();
    if problems.is_empty() {
        return "the cluster reports no problem".to_owned();
    }
    problems.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let worst = problems.iter().take(FINDINGS_MAX).map(|finding| finding.what.as_str());
    format!("{} (see `quipu cluster health`)", worst.collect::<Vec<_>>().join("; "))
}
