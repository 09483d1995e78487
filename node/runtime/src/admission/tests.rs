//! Tests what a flow admits. `quipu-sim load latency` tests the whole loop.

use tokio::time::{sleep, timeout};

use super::*;

/// Costs 1 ms by the initial model.
const BYTES: usize = 490_000;

fn missed_target() -> LoadSignal {
    LoadSignal { target_us: Some(20_000), late: 1.0, slowest: 9.0, ..another_topic() }
}

fn another_topic() -> LoadSignal {
    LoadSignal { topics: vec![7], ..LoadSignal::default() }
}

/// A node whose peer always sends `signal`.
async fn node(signal: LoadSignal, observes: bool) -> Arc<Admission> {
    let admission = Admission::new();
    let ticking = admission.clone();
    tokio::spawn(async move {
        loop {
            ticking.tick(Counters::default(), std::slice::from_ref(&signal), observes);
            sleep(limits::ADMISSION_TICK).await;
        }
    });
    sleep(Duration::from_millis(1)).await;
    admission
}

/// The share that a flow gets in its sixth to tenth second, if it wants one of 1.
async fn share_of(flow: Arc<Flow>) -> f64 {
    let (began, mut admitted) = (Instant::now(), 0.0);
    while began.elapsed().as_secs() < 10 {
        let _permit = flow.admit(BYTES).await;
        sleep(Duration::from_millis(1)).await;
        admitted += f64::from(began.elapsed().as_secs() >= 5);
    }
    (admitted / 50.0).round() / 100.0
}

async fn admitted_at_once(flow: &Arc<Flow>) -> Vec<Permit> {
    let mut permits = Vec::new();
    while permits.len() < 100
        && let Ok(permit) = timeout(Duration::ZERO, flow.admit(BYTES)).await
    {
        permits.push(permit);
    }
    permits
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_work_keeps_its_share_while_a_target_is_missed() {
    for work in [Work::Append, Work::Read, Work::Index] {
        let flow = node(missed_target(), false).await.flow(work, "bulk");
        assert_eq!(share_of(flow).await, limits::BULK_SHARE_MIN, "{work:?}");
    }
    let node = node(missed_target(), false).await;
    let [appends, recovery] = [Work::Append, Work::Recovery].map(|work| node.flow(work, ""));
    assert_eq!(tokio::join!(share_of(appends), share_of(recovery)), (0.05, 0.1));
}

#[tokio::test(start_paused = true)]
async fn many_small_appends_add_only_their_bytes_to_the_share_of_recovery() {
    let node = node(missed_target(), false).await;
    let orders = node.flow(Work::Append, "orders");
    orders.set_target(Some(Duration::from_millis(20)));
    tokio::spawn(async move {
        loop {
            futures::future::join_all((0..50).map(|_| orders.admit(100))).await;
            sleep(Duration::from_millis(10)).await;
        }
    });
    assert_eq!(share_of(node.flow(Work::Recovery, "")).await, limits::RECOVERY_SHARE_MIN);
}

#[tokio::test(start_paused = true)]
async fn capacity_that_a_target_does_not_need_is_used() {
    let met = LoadSignal { late: 0.0, slowest: 0.2, ..missed_target() };
    assert_eq!(share_of(node(met, false).await.flow(Work::Append, "bulk")).await, 1.0);
}

#[tokio::test(start_paused = true)]
async fn observing_reports_a_limit_and_holds_nothing_back() {
    let node = node(missed_target(), true).await;
    assert_eq!(share_of(node.flow(Work::Append, "bulk")).await, 1.0);
    let flow = node.report().flows.remove(0);
    assert!(flow.share_max < Some(0.2) && flow.held > 0 && flow.held_us == 0, "{flow:?}");
}

#[tokio::test(start_paused = true)]
async fn work_in_flight_is_limited_only_beside_another_topic_and_never_for_good() {
    let alone = node(LoadSignal::default(), false).await.flow(Work::Append, "bulk");
    assert_eq!(admitted_at_once(&alone).await.len(), 100);
    let flow = node(another_topic(), false).await.flow(Work::Append, "bulk");
    let stuck = admitted_at_once(&flow).await;
    assert!((2..=6).contains(&stuck.len()), "{}", stuck.len());
    let began = Instant::now();
    flow.admit_within(BYTES, Duration::from_millis(7)).await;
    assert_eq!(began.elapsed(), Duration::from_millis(7), "it starts when its wait is over");
    flow.admit(BYTES).await;
    assert!(began.elapsed() <= limits::ADMISSION_TICK * 2, "stuck work blocks no other");
}

#[test]
fn the_costs_follow_a_disk_that_changes_speed_within_four_seconds() {
    let (mut model, mut total) = (CostModel::default(), Counters::default());
    for (sync, per_byte) in [(1_000_000, 1), (4_000_000, 9), (500_000, 2)] {
        for _ in 0..40 {
            // No sync is small, so the fixed time is never seen alone.
            for bytes in [300_000, 1_000_000] {
                let nanos = sync + bytes * per_byte;
                let terms = [1, bytes, nanos, bytes * bytes, bytes * nanos];
                total.sync_sums = std::array::from_fn(|at| total.sync_sums[at] + terms[at]);
            }
            model.learn(total, 0.0);
        }
        let (sync, per_byte) = (sync as f64 * 1e-9, per_byte as f64 * 1e-9);
        let costs = model.costs;
        let errors =
            [costs.sync / sync - 1.0, costs.per_byte / per_byte - 1.0, model.error.unwrap()];
        assert!(errors.iter().all(|error| error.abs() < 0.1), "{errors:?}");
    }
}

#[test]
fn the_queue_of_a_saturated_disk_is_charged_to_the_bytes() {
    let mut model = CostModel::default();
    let sync_fastest = Some(Duration::from_micros(250));
    let mut total = Counters { sync_fastest, ..Counters::default() };
    // A small sync is fast only if no other writer is before it.
    for (bytes, nanos) in [(100, 200_000), (100, 7_000_000), (1_000_000, 7_250_000)] {
        let terms = [1, bytes, nanos, bytes * bytes, bytes * nanos];
        total.sync_sums = std::array::from_fn(|at| total.sync_sums[at] + terms[at]);
    }
    model.learn(total, 0.0);
    assert_eq!((model.costs.sync, (model.costs.per_byte * 1e9).round()), (250e-6, 7.0));
}

#[tokio::test(start_paused = true)]
async fn requests_that_no_limit_admits_in_time_start_evenly_spaced() {
    let flow = node(missed_target(), false).await.flow(Work::Append, "bulk");
    let starts = futures::future::join_all((0..6).map(async |_| {
        let _permit = flow.admit(100 * BYTES).await;
        Instant::now()
    }))
    .await;
    assert!(
        starts.windows(2).all(|pair| pair[1] - pair[0] == limits::BULK_WAIT_MAX / 5),
        "{starts:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn recovery_in_flight_is_limited_unless_it_must_overtake_heavy_appends() {
    let node = node(another_topic(), false).await;
    let recovery = node.flow(Work::Recovery, "");
    assert!(admitted_at_once(&recovery).await.len() <= 6);
    share_of(node.flow(Work::Append, "bulk")).await;
    assert_eq!(admitted_at_once(&recovery).await.len(), 100);
}
