//! A node dies under many partitions. Recovery must finish, with little more than one election for
//! each lost leader, and the groups must come to rest both without the node and with it.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::join_all;
use node::metrics::Metrics;
use quipu_client::Client;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, append, create};

/// A tenth of 10,000 partitions, on processors that are over ten times slower than real ones.
const PARTITIONS: u32 = 1_000;
pub(super) const POLL: Duration = Duration::from_micros(100);
const TOPIC: &str = "many";
const RETRY: Duration = Duration::from_millis(200);

pub(super) async fn run(cluster: &Cluster, client: &Client) -> anyhow::Result<()> {
    cluster.disks.set(1, 200_000_000);
    let survivors = |of: fn(&Metrics) -> u64| cluster.metrics[..2].iter().map(of).sum::<u64>();
    let at_rest = async || {
        while survivors(|it| it.groups_active.get()) > 0 {
            sleep(RETRY).await;
        }
    };
    create(client, TOPIC, PARTITIONS, &[]).await?;
    within(60, "all new partitions take appends", append_to_all(client)).await?;
    within(30, "all groups are at rest", at_rest()).await?;

    let lost = cluster.metrics[2].groups_led.get();
    let before = survivors(|it| it.raft.elections.get());
    cluster.is_last_node_down.set(true);
    within(10, "a node is killed, and all take appends again", append_to_all(client)).await?;
    within(30, "all groups are at rest without it", at_rest()).await?;

    cluster.is_last_node_down.set(false);
    sleep(Duration::from_secs(1)).await;
    within(10, "it is back, and all take appends", append_to_all(client)).await?;
    within(30, "all groups have caught up and are at rest", at_rest()).await?;
    let health = client.admin().cluster_health().await?;
    ensure!(health.healthy, "the cluster is not healthy: {:?}", health.findings);
    let elections = survivors(|it| it.raft.elections.get()) - before;
    println!("{elections} elections for {lost} lost leaders");
    ensure!((lost..lost * 2).contains(&elections), "{elections} elections for {lost} leaders");
    Ok(())
}

async fn within(seconds: u64, what: &str, done: impl Future<Output = ()>) -> anyhow::Result<()> {
    let started = Instant::now();
    let done = timeout(Duration::from_secs(seconds), done).await;
    done.with_context(|| format!("not within {seconds} s: {what}"))?;
    println!("{:5.1} s  {what}", started.elapsed().as_secs_f64());
    Ok(())
}

async fn append_to_all(client: &Client) {
    let appends = (0..PARTITIONS).map(async |partition| {
        while append(client, TOPIC, partition, 10).await.is_err() {
            sleep(RETRY).await;
        }
    });
    join_all(appends).await;
}
