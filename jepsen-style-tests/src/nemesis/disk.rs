//! Disk faults: corruption, lost disks, full disks and slow syncs.
//!
//! `EntryCopies` limits corruption so that an intact copy remains and clients must not notice.
//! Entries are corrupted while the node is down, because a running node may serve them from memory.

use std::collections::{BTreeMap, BTreeSet};

use node::probe::{self, LiveReplica};
use node::storage::memory::{Damage, Effects, FaultKind};
use node::storage::{Engine, keys};
use node_core::ids::GroupId;
use serde::{Deserialize, Serialize};

use super::context::{FaultContext, FaultCounts, Injection};
use super::kinds::Kind;
use super::target::Target;
use crate::entry_copies::EntryCopies;
use crate::plan::Draw;
use crate::world::NodeHost;

/// A node loses its disk, restarts empty with the same id, and rejoins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostDisk {
    pub target: Target,
    pub down_ms: u64,
}

/// The free space of a full disk, which is below a node's reserve. It holds what an overload writes
/// in the second before the node notices; [`super::failing_disk`] has the disk that runs out.
const LEFT_BYTES: u64 = 64 << 20;

/// A node is killed, some of its stored entries are corrupted, and it restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedEntries {
    pub target: Target,
    /// The most entries to corrupt.
    pub entries: usize,
    pub harm: CorruptionPlan,
    /// Seeds the choice among the entries that may be corrupted.
    pub choice: u64,
    pub down_ms: u64,
}

/// How a stored entry is corrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CorruptionPlan {
    /// Flips this bit.
    FlipBit(usize),
    /// Keeps only this many bytes.
    Truncate(usize),
    /// The entry's block can't be read.
    Unreadable,
    /// A misdirected write: another entry overwrites this one, and becomes unreadable itself.
    Misdirect,
}

/// A node's free space drops below its reserve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullDisk {
    pub target: Target,
    pub lasts_ms: u64,
}

/// A node's syncs become slow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowDisk {
    pub target: Target,
    /// The latency added to each sync.
    pub sync_ms: u64,
    pub lasts_ms: u64,
}

impl Kind for DamagedEntries {
    const NAME: &'static str = "damaged-entries";
    const PAUSE_MS: (u64, u64) = (4_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let harm = match draw.rng.u8(0..4) {
            0 => CorruptionPlan::FlipBit(draw.rng.usize(..100_000)),
            1 => CorruptionPlan::Truncate(draw.rng.usize(..40)),
            2 => CorruptionPlan::Unreadable,
            _ => CorruptionPlan::Misdirect,
        };
        Self {
            target: Target::draw(draw),
            entries: draw.rng.usize(1..=8),
            harm,
            choice: draw.rng.u64(..),
            down_ms: draw.log_uniform(50, 3_000),
        }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        if ctx.world.nodes().iter().any(NodeHost::was_lost) {
            return Injection::Skipped("a disk was lost, and what it had is not all there again");
        }
        let mut copies = scan(ctx.world.nodes());
        copies.set_stay_dead(ctx.stay_dead);
        let mut targets = copies.targets(label);
        if targets.len() < 2 {
            return Injection::Skipped("it holds nothing that may be damaged");
        }
        ctx.world.kill(label);
        let disk = ctx.world.host(label).store().clone();
        let mut rng = fastrand::Rng::with_seed(self.choice);
        rng.shuffle(&mut targets);
        let mut corrupted = Vec::new();
        for entry_id in targets.iter().take(self.entries) {
            let key = keys::log_entry(entry_id.0, entry_id.1);
            let other = targets.iter().rev().find(|other| *other != entry_id);
            let done = match (self.harm, other) {
                (CorruptionPlan::FlipBit(bit), _) => disk.damage(&key, Damage::FlipBit { bit }),
                (CorruptionPlan::Truncate(len), _) => disk.damage(&key, Damage::Truncate { len }),
                (CorruptionPlan::Misdirect, Some(other)) if !corrupted.contains(&other) => {
                    corrupted.push(other);
                    copies.mark_corrupt(label, *other);
                    disk.misdirect(&keys::log_entry(other.0, other.1), &key)
                }
                (CorruptionPlan::Unreadable | CorruptionPlan::Misdirect, _) => {
                    disk.damage(&key, Damage::Unreadable)
                }
            };
            if done {
                copies.mark_corrupt(label, *entry_id);
                corrupted.push(entry_id);
            }
        }
        ctx.undo_after(self.down_ms, move |world| {
            world.restart(label);
            format!("node {label} starts again on a damaged disk")
        });
        Injection::Installed(format!("node {label}: {:?} of entries {corrupted:?}", self.harm))
    }
}

impl Kind for LostDisk {
    const NAME: &'static str = "lost-disk";
    const PAUSE_MS: (u64, u64) = (4_000, 60_000);
    const ON_REQUEST: bool = true;

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self { target: Target::draw(draw), down_ms: draw.log_uniform(50, 10_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        let hosts = ctx.world.nodes();
        // A committed entry may be on only two of three disks, so at most one may be lost.
        if hosts.iter().any(|host| host.was_lost()) {
            return Injection::Skipped("a disk was lost before");
        }
        if hosts.iter().any(|host| !host.disk().damaged_keys().is_empty()) {
            return Injection::Skipped("another disk is damaged");
        }
        ctx.world.lose_disk(label);
        ctx.undo_after(self.down_ms, move |world| {
            world.restart(label);
            format!("node {label} starts again with nothing")
        });
        Injection::Installed(format!("node {label}"))
    }
}

fn scan(nodes: &[NodeHost]) -> EntryCopies {
    let mut copies = EntryCopies::scan(nodes.iter().map(|host| (host.label(), host.disk())));
    copies.keep_voters(&voters(nodes));
    copies
}

/// The voting nodes of each group in all effective configurations, according to its leader. Groups
/// without a leader are omitted.
fn voters(nodes: &[NodeHost]) -> BTreeMap<GroupId, BTreeSet<u64>> {
    let live: Vec<(u64, LiveReplica)> = nodes
        .iter()
        .flat_map(|host| host.live().into_iter().map(|live| (host.label(), live)))
        .collect();
    let mut leaders: BTreeMap<u32, &LiveReplica> = BTreeMap::new();
    for (_, replica) in live.iter().filter(|(_, replica)| replica.leads) {
        let known = leaders.entry(replica.group).or_insert(replica);
        if known.term < replica.term {
            *known = replica;
        }
    }
    let on_disk = nodes.iter().filter(|host| !host.is_away()).flat_map(|host| {
        let held = probe::replicas(host.disk()).unwrap_or_default();
        held.into_iter().map(|held| (host.label(), held.group, held.replica))
    });
    let mut voters: BTreeMap<GroupId, BTreeSet<u64>> = BTreeMap::new();
    for (label, group, replica) in on_disk {
        let votes = |leader: &&LiveReplica| leader.voters.iter().any(|set| set.contains(&replica));
        if leaders.get(&group).is_some_and(votes) {
            voters.entry(GroupId(group)).or_default().insert(label);
        }
    }
    voters
}

impl Kind for FullDisk {
    const NAME: &'static str = "full-disk";
    const PAUSE_MS: (u64, u64) = (8_000, 40_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self { target: Target::draw(draw), lasts_ms: draw.log_uniform(500, 8_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        set_capacity(ctx.world.nodes(), label, Some(LEFT_BYTES));
        ctx.undo_after(self.lasts_ms, move |world| {
            set_capacity(world.nodes(), label, None);
            format!("node {label} has space again")
        });
        Injection::Installed(format!("node {label}"))
    }
}

/// Sets a disk's free space to `left` bytes; `None` is unlimited.
fn set_capacity(nodes: &[NodeHost], label: u64, left: Option<u64>) {
    for host in nodes.iter().filter(|host| host.label() == label) {
        let used = host.disk().bytes_used().unwrap_or(0);
        host.disk().set_capacity(Some(left.map_or(u64::MAX, |left| used + left)));
    }
}

impl Kind for SlowDisk {
    const NAME: &'static str = "slow-disk";
    const PAUSE_MS: (u64, u64) = (5_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self {
            target: Target::draw(draw),
            sync_ms: draw.log_uniform(50, 3_000),
            lasts_ms: draw.log_uniform(500, 8_000),
        }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        set_sync_delay(ctx.world.nodes(), label, self.sync_ms);
        ctx.undo_after(self.lasts_ms, move |world| {
            set_sync_delay(world.nodes(), label, 0);
            format!("node {label} syncs as before")
        });
        Injection::Installed(format!("node {label}: a sync takes {} ms more", self.sync_ms))
    }
}

fn set_sync_delay(nodes: &[NodeHost], label: u64, ms: u64) {
    for host in nodes.iter().filter(|host| host.label() == label) {
        host.disk().set_sync_delay(std::time::Duration::from_millis(ms));
    }
}

/// Adds the disks' counters of injected, detected and repaired faults, at the end of a run.
pub fn count_effects(counts: &mut FaultCounts, nodes: &[NodeHost]) {
    for kind in [FaultKind::WriteError, FaultKind::SyncError, FaultKind::Full] {
        let all = nodes.iter().filter_map(|host| host.disk().effects().get(&kind).copied());
        counts.count(&format!("{}: answered", kind.name()), all.map(|effects| effects.met).sum());
    }
    let kinds =
        [FaultKind::BitRot, FaultKind::CutShort, FaultKind::Misdirected, FaultKind::Unreadable];
    for kind in kinds {
        let all = nodes.iter().map(|host| host.disk().effects());
        let all: Vec<Effects> = all.filter_map(|effects| effects.get(&kind).copied()).collect();
        let sum = |of: fn(&Effects) -> u64| all.iter().map(of).sum::<u64>();
        let name = kind.name();
        counts.count(&format!("{name}: injected"), sum(|effects| effects.injected));
        counts.count(&format!("{name}: read"), sum(|effects| effects.met));
        counts.count(&format!("{name}: seen by its reader"), sum(|effects| effects.detected));
        counts.count(&format!("{name}: repaired"), sum(|effects| effects.repaired));
        counts.count(&format!("{name}: written over"), sum(|effects| effects.written_over));
    }
}
