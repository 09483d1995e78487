//! Final checks of the backup: every restore ends, every record is readable, a topic without the
//! tier needs no store, and the present can be restored, also after the store has lost objects.

use std::time::Duration;

use quipu_client::Client;
use tokio::time::sleep;

use super::SERVES_WITHIN;
use super::demands::require;
use crate::violation::Violation;
use crate::workload::Worker;
use crate::workload::backup::BackupWorkload;

const WITHIN: Duration = SERVES_WITHIN.saturating_mul(2);
/// How often each family is restored, erased and given other commands after the faults.
const AUDITS: usize = 3;
/// How long the nodes have the store between two attempts to read without it.
const STORE_GIVEN_FOR: Duration = Duration::from_secs(5);

pub(super) async fn require_all(
    client: &Client,
    backup: &BackupWorkload,
    mut worker: Worker,
) -> Result<(), Violation> {
    let BackupWorkload { store, vault, families, .. } = backup;
    if !store.is_on() {
        return Ok(());
    }
    require_new_backup(client, backup).await?;
    require_restores_ended(client, backup).await?;
    for family in families {
        for _ in 0..AUDITS {
            family.begin_audit(client, &mut worker).await;
            require_restores_ended(client, backup).await?;
            family.erase(client, &mut worker).await;
            for _ in 0..2 {
                family.command(client, &mut worker).await;
                require_restores_ended(client, backup).await?;
            }
        }
        let tiered = async || family.read_replicas(client, true).await;
        require("every tiered record", SERVES_WITHIN, tiered)
            .await
            .map_err(named("tiered-lost"))?;
    }
    for family in families {
        // No read goes to the store in between, because the nodes would cache its blocks.
        let untiered =
            require("every untiered record, without the store,", SERVES_WITHIN, async || {
                let read = store.without_store(family.read_replicas(client, false)).await;
                if read.is_err() {
                    sleep(STORE_GIVEN_FOR).await;
                }
                read
            });
        untiered.await.map_err(named("untiered-needs-store"))?;
        let deleted = async || family.delete_damaged(client).await;
        require("the deletion of damaged topics", WITHIN, deleted).await?;
    }
    require("a restored topic's records", WITHIN, async || vault.finish_pending(client).await)
        .await?;
    require("a restore of the present", WITHIN, async || {
        store.repair(client).await?;
        vault.restore_present(client).await
    })
    .await?;
    require("a verified backup", WITHIN, async || {
        store.repair(client).await?;
        store.verify().await
    })
    .await
}

/// Does nothing unless a loss has stopped the rounds.
pub(super) async fn require_new_backup(
    client: &Client,
    backup: &BackupWorkload,
) -> Result<(), Violation> {
    let repaired = require("a new backup", WITHIN, async || backup.store.repair(client).await);
    repaired.await.map_err(named("no-new-backup"))
}

/// Asks for all of them in each attempt, because any of them may be the one that runs.
async fn require_restores_ended(client: &Client, backup: &BackupWorkload) -> Result<(), Violation> {
    let ended = require("the end of all restores", WITHIN, async || {
        let mut results = vec![backup.store.repair(client).await, backup.vault.drive(client).await];
        for family in &backup.families {
            results.push(family.drive(client).await);
        }
        let errors = results.into_iter().filter_map(Result::err).map(|error| error.to_string());
        Some(Vec::from_iter(errors).join("; ")).filter(|it| !it.is_empty()).map_or(Ok(()), Err)
    });
    ended.await.map_err(named("restore-hangs"))
}

fn named(kind: &'static str) -> impl Fn(Violation) -> Violation {
    move |violation| Violation::Other { kind, what: violation.to_string() }
}
