//! Decides what a cluster with `balance=all` moves next, or why it waits.
//!
//! The metadata's leader plans again and again, so a new leader needs nothing from the last one.
//! Leaderships are not planned here: each leader returns its own (`node/cluster/src/leaders.rs`).
//!
//! Moves end, because no task undoes an earlier one: only a dead node's replacements may go to a
//! rack that is used more, and a full disk gets replicas only if all disks are full.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::rebalance::{Planner, Room};
use super::{GroupRecord, MetadataCommand, MetadataState, NodeState};
use crate::cluster_report::{ClusterReport, NodeReport, mixed_versions_among};
use crate::ids::{GroupId, NodeLabel, NodeUuid};

/// Replicas leave a disk that is fuller than this.
const DISK_FULL_PERCENT: u64 = 80;
/// They fill another one up to this. The gap keeps them from returning.
const DISK_FILLED_PERCENT: u64 = 75;
/// Changes of preferred leaders in one plan.
const REORDERINGS_MAX: usize = 32;

/// What the balancer does, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    CancelMoves,
    ChooseVoters,
    ReplaceDead,
    SpreadOverRacks,
    RelieveDisks,
    EvenReplicas,
    EvenLeaders,
}

/// Why a task that has work does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    MixedVersions,
    Restore,
    /// So many nodes are down that the network is the likely cause.
    TooManyDown,
    /// The node is down, but not yet for `balance.dead.after.ms`, or has only just returned.
    Unsteady(NodeLabel),
    /// The node is drained or being removed.
    NotActive(NodeLabel),
    NoRoom,
}

/// What the metadata's leader has seen of the nodes over time.
#[derive(Debug, Clone, Default)]
pub struct NodeHistory {
    /// The nodes that have been down for `balance.dead.after.ms`.
    pub dead: BTreeSet<NodeUuid>,
    /// The nodes that were down within the last `balance.delay.ms`.
    pub recently_down: BTreeSet<NodeUuid>,
    /// The replicas that each node's memory holds, if it has said so.
    pub replicas_max: BTreeMap<NodeUuid, u64>,
}

/// The balancer's next step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BalancePlan {
    /// The first task that can run, with its commands.
    pub next: Option<(Task, Vec<MetadataCommand>)>,
    /// Whether that task need not wait for `balance.delay.ms`.
    pub is_urgent: bool,
    /// The first task that can't run.
    pub waits: Option<(Task, Wait)>,
    /// The groups whose replicas are being moved to nodes that answer, for whatever reason.
    pub moving: usize,
}

/// The facts of one plan.
pub struct Balancer<'a> {
    pub metadata: &'a MetadataState,
    pub cluster_report: &'a ClusterReport,
    pub history: &'a NodeHistory,
}

impl Balancer<'_> {
    /// Plans the next step, so that at most `moves_max` groups move at a time.
    #[must_use]
    pub fn plan(&self, moves_max: usize) -> BalancePlan {
        let moving = self.metadata.groups().iter().filter(|(id, group)| {
            self.cluster_report.is_moving(**id, group)
                && self.targets(**id, group).all(|node| self.answers(node))
        });
        let mut plan = BalancePlan { moving: moving.count(), ..BalancePlan::default() };
        for task in Task::ALL {
            let changes = match task {
                // The space that a move frees shows only when it has ended.
                Task::RelieveDisks | Task::EvenLeaders if plan.moving > 0 => continue,
                Task::EvenLeaders => REORDERINGS_MAX,
                _ => moves_max.saturating_sub(plan.moving),
            };
            let commands = self.commands(task, changes, |node| self.room(task, node));
            let wait =
                if commands.is_empty() { self.lack(task, changes) } else { self.blocker(task) };
            if wait.is_none() && !commands.is_empty() {
                plan.is_urgent = self.is_urgent(task);
                plan.next = Some((task, commands));
                break;
            }
            // Preferred leaders are uneven whenever a node is away, which health says anyway.
            let wait = wait.filter(|_| task != Task::EvenLeaders);
            plan.waits = plan.waits.or(wait.map(|wait| (task, wait)));
        }
        plan
    }

    fn commands(
        &self,
        task: Task,
        changes: usize,
        room: impl Fn(NodeUuid) -> Room,
    ) -> Vec<MetadataCommand> {
        let planned = |plan: &dyn Fn(&mut Planner<'_>)| self.planned(changes, &room, plan);
        match task {
            Task::CancelMoves => {
                let stuck = self.metadata.groups().iter().filter(|(id, group)| {
                    self.targets(**id, group).any(|node| self.is_dead(node))
                        && self.metadata.can_cancel_move(**id)
                });
                stuck.map(|(group, _)| MetadataCommand::CancelMove { group: *group }).collect()
            }
            Task::ChooseVoters => {
                let voters = self
                    .metadata
                    .better_voters(|node| self.is_steady(node), |node| self.is_dead(node));
                voters.map(MetadataCommand::PlaceGroup).into_iter().collect()
            }
            Task::ReplaceDead => planned(&|planner| {
                planner.replace(|node| self.is_dead(node) && self.is_active(node));
            }),
            Task::SpreadOverRacks => planned(&|planner| planner.spread_over_racks()),
            Task::RelieveDisks => planned(&|planner| {
                for (node, report) in &self.cluster_report.nodes {
                    if room_up_to(report, DISK_FULL_PERCENT) == Some(0) {
                        // Smaller replicas would be moved in vain.
                        planner.relieve(*node, report.disk_total_bytes.unwrap_or(0) / 1_000);
                    }
                }
            }),
            // The tolerance lets an operator move a few partitions for good.
            Task::EvenReplicas => planned(&|planner| planner.even_replicas(|it| (it / 10).max(2))),
            Task::EvenLeaders => planned(&|planner| planner.even_leaders()),
        }
    }

    fn planned(
        &self,
        changes: usize,
        room: &dyn Fn(NodeUuid) -> Room,
        plan: &dyn Fn(&mut Planner<'_>),
    ) -> Vec<MetadataCommand> {
        let Self { metadata, cluster_report, .. } = self;
        let room = |node| self.is_steady(node).then(|| room(node));
        let mut planner = Planner::new(metadata, room, |group| cluster_report.bytes_of(group));
        planner.limit(changes, |id| {
            let group = &metadata.groups()[&id];
            let answering = group.replicas.iter().filter(|replica| self.answers(replica.node));
            cluster_report.lead(id).is_some()
                && 2 * answering.count() > group.replicas.len()
                && !cluster_report.is_moving(id, group)
        });
        plan(&mut planner);
        let changes = planner.changes().into_iter();
        changes.map(|change| MetadataCommand::PlaceGroup(change.placement)).collect()
    }

    /// What a task without commands lacks, if it would have some otherwise.
    fn lack(&self, task: Task, changes: usize) -> Option<Wait> {
        let unlimited = |_| Room::UNLIMITED;
        if !self.commands(task, changes, unlimited).is_empty() {
            return Some(Wait::NoRoom);
        }
        let is_down = |node| !self.answers(node) && self.is_active(node);
        let down = self.first(|node| task == Task::ReplaceDead && is_down(node))?;
        let moves = self.planned(changes, &unlimited, &|planner| planner.replace(is_down));
        (!moves.is_empty()).then_some(Wait::Unsteady(down))
    }

    fn blocker(&self, task: Task) -> Option<Wait> {
        // An upgrade can't reach a dead node, so its version must not keep it from being replaced.
        if mixed_versions_among(self.metadata, |node| !self.is_dead(node)).is_some() {
            return Some(Wait::MixedVersions);
        }
        if self.metadata.restores().running.is_some() {
            return Some(Wait::Restore);
        }
        let members = || self.metadata.members().map(|(node, _)| node);
        let down = Vec::from_iter(members().filter(|node| !self.answers(*node)));
        let racks = BTreeSet::from_iter(down.iter().map(|node| self.metadata.rack_of(*node)));
        if task != Task::CancelMoves && (racks.len() > 1 || 2 * down.len() >= members().count()) {
            return Some(Wait::TooManyDown);
        }
        let not_active = self.first(|node| !self.is_active(node)).map(Wait::NotActive);
        let unsteady = self.first(|node| !self.is_steady(node) && !self.is_dead(node));
        match task {
            Task::CancelMoves | Task::ReplaceDead | Task::RelieveDisks => None,
            _ => not_active.or(unsteady.map(Wait::Unsteady)),
        }
    }

    /// A node records its rack only after it has joined, so until all have one, racks can wait.
    fn is_urgent(&self, task: Task) -> bool {
        match task {
            Task::CancelMoves | Task::ReplaceDead => true,
            Task::ChooseVoters | Task::SpreadOverRacks => {
                self.metadata.members().all(|(_, node)| node.rack.is_some())
            }
            Task::RelieveDisks | Task::EvenReplicas | Task::EvenLeaders => false,
        }
    }

    /// Redundancy may use a disk until health warns of it; an even spread may not.
    fn room(&self, task: Task, node: NodeUuid) -> Room {
        let report = &self.cluster_report.nodes[&node];
        let has_room = |report| room_up_to(report, DISK_FILLED_PERCENT).is_none_or(|it| it > 0);
        let keeps_gap = match task {
            Task::RelieveDisks => true,
            Task::EvenReplicas => self.cluster_report.nodes.values().any(has_room),
            _ => false,
        };
        let gap = room_up_to(report, DISK_FILLED_PERCENT).filter(|_| keeps_gap);
        let bytes = report.bytes_until_warning().into_iter().chain(gap).min();
        let arriving = self.metadata.replicas_on(node).map(|(group, ..)| {
            let has = report.replicas.get(&group).map_or(0, |replica| replica.bytes);
            self.cluster_report.bytes_of(group).saturating_sub(has)
        });
        Room {
            bytes: arriving.fold(bytes.unwrap_or(u64::MAX), u64::saturating_sub),
            replicas_max: self.history.replicas_max.get(&node).copied().unwrap_or(u64::MAX),
        }
    }

    /// The nodes on which a group's new replicas don't vote yet.
    fn targets(&self, id: GroupId, group: &GroupRecord) -> impl Iterator<Item = NodeUuid> {
        let adding = self.cluster_report.adding(id, group).into_iter();
        adding.filter(|replica| replica.voter).map(|replica| replica.node)
    }

    fn first(&self, is: impl Fn(NodeUuid) -> bool) -> Option<NodeLabel> {
        self.metadata.members().filter(|(node, _)| is(*node)).map(|(_, node)| node.label).min()
    }

    fn answers(&self, node: NodeUuid) -> bool {
        self.cluster_report.nodes.contains_key(&node)
    }

    fn is_steady(&self, node: NodeUuid) -> bool {
        self.answers(node) && !self.history.recently_down.contains(&node)
    }

    fn is_dead(&self, node: NodeUuid) -> bool {
        !self.answers(node) && self.history.dead.contains(&node)
    }

    /// The replicas of a drained node stay, however long its maintenance takes.
    fn is_active(&self, node: NodeUuid) -> bool {
        self.metadata.nodes().get(&node).is_some_and(|it| it.node_state == NodeState::Active)
    }
}

/// The bytes that a disk takes until it is `percent` full; `None` if its size is unknown.
fn room_up_to(report: &NodeReport, percent: u64) -> Option<u64> {
    let kept_free = report.disk_total_bytes? / 100 * (100 - percent);
    Some(report.disk_free_bytes?.saturating_sub(kept_free))
}

impl Task {
    const ALL: [Task; 7] = [
        Task::CancelMoves,
        Task::ChooseVoters,
        Task::ReplaceDead,
        Task::SpreadOverRacks,
        Task::RelieveDisks,
        Task::EvenReplicas,
        Task::EvenLeaders,
    ];
}

/// Completes "the balancer is to …".
impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Task::CancelMoves => "cancel moves to a dead node",
            Task::ChooseVoters => "choose other voters of the metadata",
            Task::ReplaceDead => "replace the replicas of a dead node",
            Task::SpreadOverRacks => "spread replicas over the racks",
            Task::RelieveDisks => "move replicas off a full disk",
            Task::EvenReplicas => "even out the nodes' replicas",
            Task::EvenLeaders => "even out the preferred leaders",
        })
    }
}

impl Wait {
    /// The reason, and what the operator can do.
    #[must_use]
    pub fn describe(self) -> (String, &'static str) {
        match self {
            Wait::MixedVersions => {
                ("the nodes run different versions".to_owned(), "finish or roll back the upgrade")
            }
            Wait::Restore => ("a restore runs".to_owned(), "wait for its end"),
            Wait::TooManyDown => (
                "half of the nodes are down, or nodes of several racks".to_owned(),
                "start them or repair the network; `quipu node remove` gives a node up",
            ),
            Wait::Unsteady(node) => (
                format!("node {node} is down, or has only just returned"),
                "start it if it is down; it counts as dead after balance.dead.after.ms",
            ),
            Wait::NotActive(node) => (
                format!("node {node} is drained or being removed"),
                "`quipu node resume` ends a drain, and `quipu node status` shows a removal",
            ),
            Wait::NoRoom => (
                "no other node has enough disk space and memory".to_owned(),
                "add a node, or give the nodes larger disks or more memory-bytes",
            ),
        }
    }
}
