//! A clock that was wrong and is set right.

use std::sync::atomic::{AtomicU64, Ordering};

use node_core::cluster_report::{HealthIssueKind, findings};
use node_core::partition::CheckpointLimits;
use node_core::partition::retention::Retention;

use super::*;
use node_runtime::env::Clock;

const HOUR_MS: u64 = 3_600_000;

/// Ahead of the true time.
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
async fn after_a_clock_that_was_an_hour_ahead_is_set_right_records_still_grow_old() {
    let clock = Arc::new(SetClock::default());
    clock.ahead_ms.store(HOUR_MS, Ordering::Relaxed);
    let (engine, sync) = (Arc::new(MemoryEngine::new()), Duration::from_millis(1));
    let disk = Disk::Simulated { engine, sync };
    let env = Env { disk, clock: clock.clone(), ..Env::real(PathBuf::new()) };
    let nodes = [start_in(1, free_port(), env, &[]).await];
    form(&nodes).await;
    let config = TopicConfig {
        retention: Retention { ms: Some(1), bytes: None },
        checkpoint_list: CheckpointLimits { ms: 1, ..CheckpointLimits::default() },
        ..TopicConfig::default()
    };
    let create = MetadataCommand::CreateTopic(CreateTopic {
        name: topic("t"),
        id: node_core::ids::TopicId(node_runtime::env::random_uuid()),
        partitions: 1,
        replication_factor: 1,
        config,
        time: EntryTime::from_ms(1),
    });
    let outcome = nodes[0].member().propose(create, soon(10)).await;
    assert_eq!(outcome, Ok(MetadataOutcome::TopicCreated));
    append(&nodes, "t", 0, "by the wrong clock").await;

    clock.ahead_ms.store(0, Ordering::Relaxed);
    let end = append(&nodes, "t", 0, "by the right one").await + 1;

    let member = nodes[0].member();
    let found = findings(&member.metadata(), &member.cluster_report().await);
    assert!(found.iter().any(|it| it.trouble == HealthIssueKind::TimeAhead), "{found:?}");
    let partition = local_replica(&nodes[0], "t", 0).await;
    until("both records to go", async || {
        partition.retain().await;
        (partition.view().log_start == end).then_some(())
    })
    .await;
}
