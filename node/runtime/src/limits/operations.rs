//! The limits of the balancer, of readiness, and of the cluster's metrics.

use std::time::Duration;

/// How often the balancer looks at the nodes and its leaderships, and plans while it has work.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often it plans otherwise, for the sake of disks. Each plan needs a report of every node.
pub const BALANCE_IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The leaderships that a node returns in each [`BALANCE_INTERVAL`]; one while it misses a latency
/// target.
pub const LEADERS_RETURNED_MAX: usize = 32;
/// How often a node that has started checks whether its replicas have caught up.
pub const CATCH_UP_POLL: Duration = Duration::from_millis(100);
/// A replica has caught up if it has what its leader had committed at most this long ago.
pub const CATCH_UP_LAG_MAX: Duration = Duration::from_secs(2);
/// How long a group without a known leader keeps a node from being ready.
pub const CATCH_UP_LEADER_WITHIN: Duration = Duration::from_secs(5);

/// How long a health check measures dead letters and rules. It names those that it did not reach.
pub const APPLICATIONS_MEASURED_WITHIN: Duration = Duration::from_secs(2);
/// Health reports a rule whose deadline is this late.
pub const RULE_OVERDUE_AFTER: Duration = Duration::from_secs(60);
/// The cluster's metrics are measured again if they are this old; a scrape waits as long for them.
pub const CLUSTER_METRICS_FRESH_FOR: Duration = Duration::from_secs(3);
/// The time for measuring each kind of them. What is not reached by then is left out.
pub const CLUSTER_METRICS_WITHIN: Duration = Duration::from_secs(30);
/// Older ones are not served.
pub const CLUSTER_METRICS_AGE_MAX: Duration = Duration::from_secs(120);
/// The series of each of those metrics; the largest values are kept.
pub const CLUSTER_METRIC_SERIES_MAX: usize = 10_000;
/// A group that lags by at most this many offsets may have only transaction markers left.
pub const LAG_OF_MARKERS_MAX: u64 = 16;
