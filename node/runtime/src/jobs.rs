//! Runs a node's background jobs. A [`Job`] does one round of its work in each tick. The runner
//! pauses between ticks, ends the job when the node stops, and logs, counts and reports failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::limits;
use crate::metrics::{ByJob, CounterMetric};

/// The names of all jobs, so that their metrics exist before they start.
pub(crate) const NAMES: [&str; 21] = [
    "admission",
    "backup_check",
    "backup_collection",
    "backup_requests",
    "backup_round",
    "backup_scrub",
    "balance",
    "compact",
    "deleted_topics",
    "disk",
    "drain",
    "erasure",
    "leaders",
    "orphans",
    "reconcile",
    "restore",
    "retention",
    "scrub",
    "seal",
    "sweep",
    "verify",
];

/// The result of one tick. A failed tick is repeated like any other.
pub type Tick = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// Work that a node repeats until it stops.
pub trait Job: Send + 'static {
    /// Names the job in logs, metrics and the health check. It must be in [`NAMES`].
    fn name(&self) -> &'static str;

    /// Waits for what the job needs before its first tick.
    fn prepare(&mut self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    fn tick(&mut self) -> impl Future<Output = Tick> + Send;

    /// The pause after the tick that has just ended.
    fn pause(&self) -> Pause;

    /// Resolves when new work should end the pause early. Must be cancel safe.
    fn wakeup(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// The time from the end of one tick to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    /// [`Job::wakeup`] can't make the pause shorter than this.
    pub min: Duration,
    pub max: Duration,
}

/// The runner of one node.
#[derive(Clone)]
pub struct Jobs {
    stop: CancellationToken,
    failed_ticks: ByJob,
    failures: Arc<Mutex<BTreeMap<&'static str, Failure>>>,
}

/// A job whose last tick has failed.
struct Failure {
    error: String,
    /// The ends of the first and the last of the failed ticks in a row.
    first: Instant,
    last: Instant,
}

impl Pause {
    /// For a job that has work only when it is woken.
    pub const UNTIL_WOKEN: Self = Self::up_to(Duration::from_secs(60 * 60));

    pub const fn up_to(max: Duration) -> Self {
        Self { min: Duration::ZERO, max }
    }
}

impl Jobs {
    pub fn new(stop: CancellationToken, failed_ticks: ByJob) -> Self {
        Self { stop, failed_ticks, failures: Arc::default() }
    }

    /// Runs a job in a task of its own, until the node stops.
    pub fn start(&self, job: impl Job) {
        assert!(NAMES.contains(&job.name()), "job {} is not listed", job.name());
        let failed_ticks = self.failed_ticks.at(job.name());
        self.spawn(Box::pin(self.clone().run(job, failed_ticks)));
    }

    /// Runs a task that is not repeated, until it ends or the node stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        crate::env::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = task => {}
            }
        });
    }

    /// Why the job's last tick has failed.
    pub fn last_error(&self, name: &str) -> Option<String> {
        self.failures.lock().get(name).map(|failure| failure.error.clone())
    }

    /// Describes the jobs whose every tick has failed for [`limits::JOB_FAILING_AFTER`].
    pub fn failing(&self) -> Vec<String> {
        let failures = self.failures.lock();
        failures
            .iter()
            .filter(|(_, failure)| failure.last - failure.first >= limits::JOB_FAILING_AFTER)
            .map(|(name, failure)| format!("{name} ({})", failure.error))
            .collect()
    }

    async fn run(self, mut job: impl Job, failed_ticks: CounterMetric) {
        let name = job.name();
        let mut logged_at: Option<Instant> = None;
        job.prepare().await;
        loop {
            let error = Box::pin(job.tick()).await.err().map(|error| error.to_string());
            if let Some(error) = &error {
                failed_ticks.inc();
                if logged_at.is_none_or(|at| at.elapsed() >= limits::JOB_LOG_INTERVAL) {
                    logged_at = Some(Instant::now());
                    tracing::warn!(
                        job = name,
                        error,
                        "a background job has failed, and runs again"
                    );
                }
            }
            self.record(name, error);
            let Pause { min, max } = job.pause();
            if !min.is_zero() {
                sleep(min).await;
            }
            // Also without time left, since the next tick serves a wakeup that has come meanwhile.
            let _may_time_out = timeout(max.saturating_sub(min), job.wakeup()).await;
        }
    }

    fn record(&self, name: &'static str, error: Option<String>) {
        let mut failures = self.failures.lock();
        let last = Instant::now();
        let first = failures.remove(name).map_or(last, |earlier| earlier.first);
        failures.extend(error.map(|error| (name, Failure { error, first, last })));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    use tokio::sync::Notify;

    use super::*;
    use crate::metrics::Metrics;

    const SECOND: Duration = Duration::from_secs(1);

    #[derive(Default)]
    struct Probe {
        ticks: AtomicU32,
        fails: AtomicBool,
        wakeup: Notify,
    }

    impl Job for Arc<Probe> {
        fn name(&self) -> &'static str {
            "disk"
        }

        async fn tick(&mut self) -> Tick {
            self.ticks.fetch_add(1, Ordering::Relaxed);
            if self.fails.load(Ordering::Relaxed) { Err("no disk".into()) } else { Ok(()) }
        }

        fn pause(&self) -> Pause {
            Pause { min: 2 * SECOND, max: 10 * SECOND }
        }

        async fn wakeup(&mut self) {
            self.wakeup.notified().await;
        }
    }

    fn started() -> (Jobs, Arc<Probe>) {
        let jobs = Jobs::new(CancellationToken::new(), Metrics::new().job_failures.clone());
        let probe = Arc::<Probe>::default();
        jobs.start(probe.clone());
        (jobs, probe)
    }

    async fn ticks_after(probe: &Probe, seconds: u32) -> u32 {
        sleep(seconds * SECOND).await;
        probe.ticks.load(Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_ticks_after_its_longest_pause_or_when_woken_after_its_shortest() {
        let (_jobs, probe) = started();
        assert_eq!(ticks_after(&probe, 9).await, 1);
        assert_eq!(ticks_after(&probe, 2).await, 2);

        probe.wakeup.notify_one();
        sleep(SECOND / 2).await;
        assert_eq!(ticks_after(&probe, 0).await, 2);
        assert_eq!(ticks_after(&probe, 1).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_ends_when_the_node_stops() {
        let (jobs, probe) = started();
        assert_eq!(ticks_after(&probe, 1).await, 1);

        jobs.stop.cancel();
        assert_eq!(ticks_after(&probe, 60).await, 1);
        assert_eq!(Arc::strong_count(&probe), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn one_failure_and_a_long_pause_do_not_make_a_failing_job() {
        let (jobs, _probe) = started();
        jobs.record("idle", Some("no leader".to_owned()));
        sleep(2 * limits::JOB_FAILING_AFTER).await;
        assert!(jobs.failing().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_counts_as_failing_only_while_its_failures_last() {
        let (jobs, probe) = started();
        probe.fails.store(true, Ordering::Relaxed);
        ticks_after(&probe, 11).await;
        assert_eq!(jobs.last_error("disk").as_deref(), Some("no disk"));
        assert_eq!(jobs.failed_ticks.at("disk").get(), 2);
        assert!(jobs.failing().is_empty());

        sleep(limits::JOB_FAILING_AFTER).await;
        assert_eq!(jobs.failing(), ["disk (no disk)"]);

        probe.fails.store(false, Ordering::Relaxed);
        ticks_after(&probe, 11).await;
        assert_eq!((jobs.last_error("disk"), jobs.failing()), (None, Vec::new()));
    }
}
