//! How a node behaves when its disk fails, loses synced writes, fills up, or comes back empty or
//! stale.
//!
//! Three whole nodes run on simulated disks, and the guarantees of docs/guarantees.md must hold
//! when a fault hits one of them. Every node is checked for lost acknowledged records. The disk's
//! own counters show whether a fault was hit, detected and repaired.

use std::time::Duration;

use node::storage::memory::{Damage, Effects, FaultKind, MemoryEngine, MemoryFault};
use node::storage::{Engine, Space, keys};
use quipu_proto::v1::ErrorCode;
use tokio::time::{Instant, timeout};

use crate::kit::simulated::{SimulatedCluster, WAIT_MAX, entries_on};
use crate::kit::until_within;

const THIRD: usize = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_entries_of_every_kind_are_repaired_and_never_served() {
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 12).await;
    cluster.stop(THIRD).await;
    let disk = cluster.disks[THIRD].clone();
    let entries = entries_on(&disk);
    assert!(entries.len() >= 10, "{entries:?}");
    let key = |number: usize| keys::log_entry(entries[number].0, entries[number].1);
    for (number, damage) in [
        (0, Damage::FlipBit { bit: 99 }),
        (2, Damage::Truncate { len: 20 }),
        (3, Damage::Unreadable),
        (8, Damage::FlipBit { bit: 3 }),
    ] {
        assert!(disk.damage(Space::Log, &key(number), damage));
    }
    assert!(disk.misdirect(Space::Log, &key(5), &key(6)));

    cluster.start(THIRD).await;

    cluster.wait_until_serves(THIRD, &values).await;
    cluster.wait_until_serves(THIRD, &values).await;
    let effects = disk.effects();
    let sum = |of: fn(&Effects) -> u64| effects.values().map(of).sum::<u64>();
    assert_eq!((sum(|counts| counts.injected), sum(|counts| counts.met)), (6, 6), "{effects:?}");
    assert_eq!(
        (sum(|counts| counts.detected), sum(|counts| counts.repaired)),
        (6, 6),
        "{effects:?}"
    );
    assert_eq!(cluster.node(THIRD).metrics.repair.repaired.get(), 6);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_is_corrupt_on_every_replica_fails_reads_and_is_never_skipped() {
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 8).await;
    let entries = entries_on(&cluster.disks[THIRD]);
    let key = keys::log_entry(entries[4].0, entries[4].1);
    for index in 0..3 {
        cluster.stop(index).await;
        assert!(cluster.disks[index].damage(Space::Log, &key, Damage::FlipBit { bit: 200 }));
    }
    for index in 0..3 {
        cluster.start(index).await;
    }
    // No node may serve the log with the corrupt entry skipped.
    let end = Instant::now() + Duration::from_secs(8);
    while Instant::now() < end {
        for index in 0..3 {
            assert!(cluster.read_at(index).await.is_err(), "node {} has a gap", index + 1);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let effects = cluster.disks.iter().map(|disk| disk.effects()[&FaultKind::BitRot]);
    let effects: Vec<Effects> = effects.collect();
    assert!(effects.iter().any(|counts| counts.met > 0), "{effects:?}");
    assert!(
        effects.iter().all(|counts| counts.detected == counts.met && counts.repaired == 0),
        "{effects:?}"
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_fails_once_costs_a_repair_and_nothing_else() {
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 5).await;
    cluster.stop(THIRD).await;
    cluster.start(THIRD).await;
    cluster.wait_until_serves(THIRD, &values).await;
    let disk = cluster.disks[THIRD].clone();
    for _ in 0..5 {
        disk.fail_next_reads(1);
        // A failed index read returns an error. A read that succeeds is never wrong.
        if let Ok(served) = cluster.read_at(THIRD).await {
            assert_eq!(served, values);
        }
    }
    disk.fail_next_reads(0);
    cluster.wait_until_serves(THIRD, &values).await;
    cluster.fill(&mut values, 2).await;
    cluster.stop_all().await;
}

/// Asserts that a leader whose disk fails exits with the reason and acknowledges nothing more, that
/// the other nodes continue, and that it catches up after a restart.
async fn check_leader_disk_failure(fail: impl Fn(&MemoryEngine), expected: &str) {
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 3).await;
    let leader = cluster.leader().await;
    fail(&cluster.disks[leader]);
    let in_flight = cluster.append_at(leader, "value under way").await;
    let reason = timeout(Duration::from_secs(10), cluster.node(leader).node.failed()).await;
    let reason = reason.expect("a node whose disk failed can't go on");
    assert!(reason.contains(expected), "{reason}");
    let later = cluster.append_at(leader, "value after the failure").await;
    assert!(later.is_err(), "{later:?} has a hole below it");
    cluster.lose_power(leader).await;

    let first = cluster.append("value of another leader").await;
    let other = cluster.leader().await;
    let found = cluster.read_at(other).await.unwrap();
    let at = |offset: u64| found[usize::try_from(offset).unwrap()].as_str();
    assert_eq!(found[..values.len()], values[..]);
    assert_eq!(at(first), "value of another leader");
    if let Ok(offset) = in_flight {
        assert_eq!(at(offset), "value under way");
    }

    cluster.start(leader).await;
    cluster.wait_until_serves(leader, &found).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sync_ends_the_node_and_loses_nothing_acknowledged() {
    check_leader_disk_failure(|disk| disk.fail_next_sync(MemoryFault::Io), "a sync failed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_ends_the_node_and_loses_nothing_acknowledged() {
    check_leader_disk_failure(|disk| disk.fail_next_write(MemoryFault::Io), "a write failed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_full_to_the_last_byte_ends_the_node_which_comes_back_with_space() {
    let full = |disk: &MemoryEngine| disk.set_capacity(Some(disk.bytes_used().unwrap()));
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 3).await;
    full(&cluster.disks[THIRD]);
    let append = async {
        loop {
            let value = format!("value {}", values.len());
            assert_eq!(usize::try_from(cluster.append(&value).await).unwrap(), values.len());
            values.push(value);
        }
    };
    let reason = tokio::select! {
        reason = cluster.node(THIRD).node.failed() => reason,
        () = append => unreachable!("it has no end"),
    };
    assert!(reason.contains("the disk is full"), "{reason}");
    cluster.lose_power(THIRD).await;
    // One append may have been in flight when the node failed.
    let leader = cluster.leader().await;
    let found = cluster.read_at(leader).await.unwrap();
    assert_eq!(found[..values.len()], values[..]);
    cluster.disks[THIRD].set_capacity(None);
    cluster.start(THIRD).await;
    cluster.wait_until_serves(THIRD, &found).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_its_reserve_a_disk_takes_no_appends_until_there_is_space_again() {
    // Half of the reserve exceeds what is appended before the first rejection, however late that
    // is.
    let reserve = 1_000_000;
    let cluster = SimulatedCluster::with_reserve(3, reserve).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 3).await;
    // A full disk on a follower is enough, because the follower must store the entry too.
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let disk = cluster.disks[follower].clone();
    disk.set_capacity(Some(disk.bytes_used().unwrap() + reserve / 2));
    let rejection = until_within(WAIT_MAX, "a refusal", async || {
        match cluster.append_at(leader, &format!("value {}", values.len())).await {
            Ok(_) => {
                values.push(format!("value {}", values.len()));
                None
            }
            Err(rejection) => Some(rejection),
        }
    })
    .await;
    let error = quipu_proto::error_of_status(&rejection).unwrap();
    assert_eq!(error.code(), ErrorCode::DiskFull, "{error:?}");
    assert_eq!(error.outcome(), quipu_proto::v1::Outcome::Definite, "{error:?}");
    // Reads continue, also on that follower.
    cluster.wait_until_serves(follower, &values).await;
    let full = disk.effects().contains_key(&FaultKind::Full);
    assert!(!full, "no write found the disk full");

    disk.set_capacity(Some(u64::MAX));
    cluster.fill(&mut values, 2).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_whose_syncs_take_seconds_holds_up_neither_the_others_nor_its_own_log() {
    let cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 3).await;
    let leader = cluster.leader().await;
    for index in [(leader + 1) % 3, leader] {
        cluster.disks[index].set_sync_delay(Duration::from_secs(2));
        let started = Instant::now();
        for _ in 0..5 {
            let value = format!("value {}", values.len());
            cluster.append(&value).await;
            values.push(value);
        }
        let took = started.elapsed();
        // A majority is fast, so no append waits for a slow sync. Five of those would take 10 s.
        assert!(took < Duration::from_secs(9), "{took:?} with node {} slow", index + 1);
        cluster.disks[index].set_sync_delay(Duration::ZERO);
        // Wait for the slow sync in progress, or two of three disks would be slow in the next
        // round.
        let disk = &cluster.disks[index];
        until_within(WAIT_MAX, "the slow sync", async || {
            (disk.pending_batches() == 0).then_some(())
        })
        .await;
    }
    for index in 0..3 {
        cluster.wait_until_serves(index, &values).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_does_not_open_is_reported_as_a_lost_disk() {
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 2).await;
    // The disk drops an acknowledged sync but keeps later writes, which leaves a hole.
    let disk = cluster.disks[THIRD].clone();
    disk.lose_next_syncs(1);
    cluster.fill(&mut values, 3).await;
    cluster.lose_power(THIRD).await;
    let refused = cluster.try_start(THIRD).await.expect_err("its log has a hole");
    assert!(refused.to_string().contains("count this disk as lost"), "{refused}");
    assert!(disk.effects()[&FaultKind::LostWrite].detected > 0);
    cluster.fill(&mut values, 2).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_disk_has_no_vote_and_no_group() {
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 2).await;
    cluster.stop(THIRD).await;
    cluster.disks[THIRD].wipe();
    cluster.start(THIRD).await;
    // With one intact node down, nothing may be acknowledged: the emptied node is no longer the
    // voter that it was.
    let gone = (cluster.leader().await + 1) % 2;
    cluster.stop(gone).await;
    let left = 1 - gone;
    let alone = cluster.append_at(left, "value that only one node has").await;
    assert!(alone.is_err(), "{alone:?} was acknowledged by one node of three");
    let votes = |index: usize| {
        let mut votes = 0;
        cluster.disks[index].for_each_row(|space, key, _| {
            let kind = (space == Space::State).then(|| keys::parse_state(key)).flatten();
            votes += usize::from(kind.is_some_and(|parsed| parsed.kind == keys::KeyKind::Vote));
        });
        votes
    };
    assert!(votes(left) > 0);
    assert_eq!(votes(THIRD), 0);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_disk_is_an_old_one_catches_up_while_the_others_are_whole() {
    let mut cluster = SimulatedCluster::of(3).await;
    let mut values = Vec::new();
    cluster.fill(&mut values, 3).await;
    let follower = (cluster.leader().await + 1) % 3;
    let old = cluster.disks[follower].image();
    cluster.fill(&mut values, 5).await;
    cluster.stop(follower).await;
    cluster.disks[follower].roll_back(&old);
    cluster.start(follower).await;
    cluster.wait_until_serves(follower, &values).await;
    cluster.fill(&mut values, 3).await;
    cluster.stop_all().await;
}
