//! Retention after a wall clock that ran ahead has been corrected.

use std::sync::atomic::{AtomicU64, Ordering};

use node_core::cluster_report::{HealthIssueKind, findings};
use node_core::partition::CheckpointLimits;
use node_core::partition::retention::Retention;

use super::*;
use node_runtime::env::Clock;

const HOUR_MS: u64 = 3_600_000;

/// A wall clock that runs `ahead_ms` ahead of the real one.
#[derive(Default)]
struct SetClock {
    ahead_ms: AtomicU64,
}

impl Clock for SetClock {
    fn now_ms(&self) -> u64 {
        Env::real(PathBuf::new()).clock.now_ms() + self.ahead_ms.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_works_after_a_clock_that_was_an_hour_ahead_is_corrected() {
    let clock = Arc::new(SetClock::default());
    clock.ahead_ms.store(HOUR_MS, Ordering::Relaxed);
    let disk = simulated_disk(&Arc::default());
    let env = Env { clock: clock.clone(), ..env_with(disk) };
    let nodes = [start_in(1, free_port(), env, &[]).await];
    form_cluster(&nodes).await;
    let config = TopicConfig {
        retention: Retention { ms: Some(1), bytes: None },
        checkpoint_list: CheckpointLimits { ms: 1, ..CheckpointLimits::default() },
        ..TopicConfig::default()
    };
    create_unreplicated_topic(&nodes[0], "t", 1, config).await;
    append(&nodes, "t", 0, "by the wrong clock").await;

    clock.ahead_ms.store(0, Ordering::Relaxed);
    let end = append(&nodes, "t", 0, "by the right one").await + 1;

    let cluster_node = nodes[0].cluster_node();
    let found = findings(&cluster_node.metadata(), &cluster_node.cluster_report().await);
    assert!(found.iter().any(|finding| finding.kind == HealthIssueKind::TimeAhead), "{found:?}");
    let partition = wait_for_replica(&nodes[0], "t", 0).await;
    until("both records to go", async || {
        partition.retain().await;
        (partition.view().log_start == end).then_some(())
    })
    .await;
}
