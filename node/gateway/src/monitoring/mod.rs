//! What an operator alerts on, measured by the node's own client for callers who may describe the
//! cluster. What does not answer in time is left out and counted, and never reported as 0.
//!
//! - `applications`: dead letters and rules, and their findings in health.
//! - `series`: measures the metrics of the whole cluster; `page` writes them as text.
//! - `topics`: the figures in a list of topics, for any caller.

mod applications;
mod page;
mod series;
mod topics;

use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};

use self::page::Page;
pub use self::topics::TopicUsage;
pub(crate) use self::topics::UsageCache;
use crate::session::Session;
use node_runtime::{env, limits};
use node_service::ApiResult;
use node_service::access::{Operation, Resource};
use node_service::error::ApiError;

/// The metrics that were measured last, and when. Only scrapes cause measuring.
#[derive(Default)]
pub(crate) struct MetricsCache {
    last: watch::Sender<Option<(Instant, Arc<str>)>>,
    measuring: Arc<Mutex<()>>,
}

impl Session {
    /// The metrics of the whole cluster, in Prometheus's text format.
    pub async fn cluster_metrics(&self) -> ApiResult<String> {
        self.ctx.allow(Operation::Describe, Resource::CLUSTER)?;
        let cache = &self.gateway.metrics;
        let mut last = cache.last.subscribe();
        let younger = |last: &watch::Receiver<Option<(Instant, Arc<str>)>>, age| {
            last.borrow().clone().filter(|(at, _)| at.elapsed() < age)
        };
        if younger(&last, limits::CLUSTER_METRICS_FRESH_FOR).is_none() {
            if let Ok(measuring) = cache.measuring.clone().try_lock_owned() {
                let session = self.clone();
                // A task, so that a large cluster is measured although the scrape has returned.
                env::spawn(async move {
                    let Session { ctx, gateway, .. } = &session;
                    if let Ok(text) = ctx.unless_stopped(series::measure(&session).boxed()).await {
                        gateway.metrics.last.send_replace(Some((Instant::now(), text.into())));
                    }
                    drop(measuring);
                });
            }
            drop(timeout(limits::CLUSTER_METRICS_FRESH_FOR, last.changed()).await);
        }
        let found = younger(&last, limits::CLUSTER_METRICS_AGE_MAX);
        let (at, text) = found.ok_or_else(|| ApiError::too_late("measuring the cluster"))?;
        let mut page = Page::default();
        page.value("cluster_metrics_age_seconds", "Age of this page.", at.elapsed().as_secs_f64());
        Ok(format!("{text}{}", page.text()))
    }
}

/// Measures some items at a time. Returns the results that came by `deadline`, in any order.
async fn measure_each<I, T, F: Future<Output = Option<T>>>(
    items: Vec<I>,
    deadline: Instant,
    measure: impl FnMut(I) -> F,
) -> Vec<T> {
    let results = stream::iter(items).map(measure).buffer_unordered(limits::GATEWAY_CALLS_AT_ONCE);
    let results: Vec<Option<T>> = results.take_until(sleep_until(deadline)).collect().await;
    results.into_iter().flatten().collect()
}
