//! A topic with a latency target runs beside a bulk producer, on disks that change speed. After
//! each change the controller must settle: the target holds, and the bulk rate is high and steady.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use quipu_client::Client;
use tokio::time::{Instant, sleep};

use super::{Cluster, append, create};

pub(super) const POLL: Duration = Duration::from_micros(5);
const TARGET: Duration = Duration::from_millis(50);
const BATCH_BYTES: usize = 32 << 10;
const SETTLES_WITHIN: Duration = Duration::from_secs(15);
/// Intervals of two seconds that are measured after that.
const INTERVALS: usize = 5;

/// The time of a sync in milliseconds, the bytes in a second, and the least part of those that the
/// bulk producer must get. A sync of 60 ms makes the target unreachable.
const DISKS: [(u64, u32, f64); 4] =
    [(1, 8_000_000, 0.6), (3, 3_000_000, 0.5), (60, 8_000_000, 0.15), (1, 8_000_000, 0.6)];

#[derive(Default)]
struct Measured {
    latencies: RefCell<Vec<Duration>>,
    bulk_bytes: Cell<usize>,
}

pub(super) async fn run(cluster: &Cluster, client: &Client) -> anyhow::Result<()> {
    create(client, "orders", 1, &[("latency.p99", &TARGET.as_millis().to_string())]).await?;
    create(client, "bulk", 3, &[("retention.bytes", "1MiB"), ("checkpoint.bytes", "1MiB")]).await?;
    let measured = Measured::default();
    let due = futures::stream::repeat(()).then(|()| sleep(Duration::from_millis(10))).map(Ok);
    let orders = due.try_for_each_concurrent(None, async |()| {
        let sent = Instant::now();
        append(client, "orders", 0, 100).await?;
        measured.latencies.borrow_mut().push(sent.elapsed());
        anyhow::Ok(())
    });
    // Unlimited, these would queue a quarter of a second of work on the fastest disk.
    let bulk = try_join_all((0..60).map(|writer| write_bulk(client, writer % 3, &measured)));
    let phases = async {
        for (sync_ms, bytes_per_second, share_min) in DISKS {
            cluster.disks.set(sync_ms, bytes_per_second);
            print!("sync {sync_ms:2} ms, {} MB/s: ", bytes_per_second / 1_000_000);
            let p99 = measure(&measured, bytes_per_second, share_min).await?;
            let findings = client.admin().cluster_health().await?.findings;
            let is_reported = findings.iter().any(|it| it.trouble == "target_unreachable");
            let is_unreachable = Duration::from_millis(sync_ms) > TARGET;
            ensure!(is_reported == is_unreachable, "health says {findings:?}");
            ensure!(p99 <= TARGET || is_unreachable, "the target of {TARGET:?} is missed");
        }
        client.admin().alter_topic("orders", [("latency.p99".to_owned(), String::new())]).await?;
        print!("without a target:   ");
        sleep(SETTLES_WITHIN).await;
        let p99 = measure(&measured, DISKS[3].1, DISKS[3].2).await?;
        ensure!(p99 <= TARGET * 3 / 2, "the bulk producer has filled the queues");
        Ok(())
    };
    tokio::select! {
        biased;
        ended = phases => ended,
        failed = orders => failed,
        failed = bulk => failed.map(drop),
    }
}

async fn write_bulk(client: &Client, partition: u32, measured: &Measured) -> anyhow::Result<()> {
    loop {
        append(client, "bulk", partition, BATCH_BYTES).await?;
        measured.bulk_bytes.update(|bytes| bytes + BATCH_BYTES);
    }
}

/// Checks the bulk producer's part of the disk, and returns the p99 of the other topic.
async fn measure(
    measured: &Measured,
    bytes_per_second: u32,
    share_min: f64,
) -> anyhow::Result<Duration> {
    sleep(SETTLES_WITHIN).await;
    measured.latencies.take();
    measured.bulk_bytes.take();
    let mut shares = [0.0; INTERVALS];
    for share in &mut shares {
        sleep(Duration::from_secs(2)).await;
        *share = measured.bulk_bytes.take() as f64 / 2.0 / f64::from(bytes_per_second);
    }
    let mut latencies = measured.latencies.take();
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).copied().unwrap_or(Duration::MAX);
    println!("p99 {p99:?}; the bulk producer's part of the disk {shares:.2?}");
    let mean = shares.iter().sum::<f64>() / INTERVALS as f64;
    ensure!(mean >= share_min, "the bulk producer gets less than {share_min} of the disk");
    ensure!(shares.iter().all(|it| (it / mean - 1.0).abs() <= 0.3), "the bulk rate swings");
    Ok(p99)
}
