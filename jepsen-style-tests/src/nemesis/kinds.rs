//! The registry of fault kinds, and the trait that each one implements.
//!
//! Each kind has a plan type with the parameters of one fault. It draws these, injects the fault,
//! schedules its healing and counts its effects. To add a kind, add a line to the list at the end
//! of this file.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::{
    clients, clocks, commands, disk, empty_directory, failing_disk, leaders, links, membership,
    names, partition, pause, power, retention, storm, upgrade,
};
use crate::plan::Draw;

/// A kind of fault.
pub trait Kind: Sized {
    /// The name on the command line, in plans and in tables.
    const NAME: &'static str;
    /// The range, in milliseconds, from which a seed draws the mean interval between two faults of
    /// this kind, log-uniformly.
    const PAUSE_MS: (u64, u64);

    /// The kind is used only if `--faults` names it.
    const ON_REQUEST: bool = false;

    /// Draws one such fault.
    fn draw(draw: &mut Draw<'_>) -> Self;

    /// Injects the fault, and schedules its healing with `ctx`.
    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection;
}

/// A fault and its injection time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultPlan {
    /// Measured from the start of the workload.
    pub at_ms: u64,
    #[serde(flatten)]
    pub fault: Fault,
}

/// The constants and the generator of one [`Kind`].
pub struct KindEntry {
    /// [`Kind::NAME`].
    pub name: &'static str,
    /// [`Kind::PAUSE_MS`].
    pub pause_ms: (u64, u64),
    /// [`Kind::ON_REQUEST`].
    pub on_request: bool,
    /// [`Kind::draw`].
    pub draw: fn(&mut Draw<'_>) -> Fault,
}

macro_rules! kinds {
    ($($variant:ident: $plan:ty, $doc:literal;)+) => {
        /// A fault of any kind.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(tag = "kind", rename_all = "snake_case")]
        pub enum Fault {
            $(#[doc = $doc] $variant($plan),)+
        }

        /// Every kind.
        pub const KINDS: &[KindEntry] = &[
            $(KindEntry {
                name: <$plan as Kind>::NAME,
                pause_ms: <$plan as Kind>::PAUSE_MS,
                on_request: <$plan as Kind>::ON_REQUEST,
                draw: |draw| Fault::$variant(<$plan as Kind>::draw(draw)),
            },)+
        ];

        impl Fault {
            /// The name of the fault's kind.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => <$plan as Kind>::NAME,)+
                }
            }

            pub(super) fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
                match self {
                    $(Self::$variant(plan) => plan.inject(ctx),)+
                }
            }
        }
    };
}

kinds! {
    PowerCut: power::PowerCutOne, "A node loses its power.";
    PowerCutAll: power::PowerCutAll, "All nodes lose their power at once.";
    Crash: power::Crash, "A node's process dies; its machine goes on.";
    Pause: pause::Pause, "A node stands still.";
    IsolateLeader: partition::IsolateLeader, "A leader is cut off from the others.";
    Partition: partition::Split, "The nodes fall into two parts.";
    OneWay: partition::OneWay, "A node is not heard, or hears nothing.";
    FlappingLink: links::Flapping, "A link breaks again and again.";
    SlowLink: links::Slow, "Messages between two nodes take long.";
    ClockStep: clocks::Step, "A wall clock jumps.";
    ClockDrift: clocks::Drift, "A wall clock runs too fast or too slow.";
    MoveLeader: leaders::MoveLeader, "An operator moves a leader.";
    Retention: retention::Retention, "Almost everything may go.";
    ClientCrash: clients::ClientCrash, "A client dies in the middle of its work.";
    Overload: clients::Overload, "Clients send far more than usual.";
    DamagedEntries: disk::DamagedEntries, "Stored entries are damaged while their node is down.";
    FullDisk: disk::FullDisk, "A disk has less left than its reserve.";
    SlowDisk: disk::SlowDisk, "Syncs of a disk take long.";
    LostDisk: disk::LostDisk, "A node loses all that its disk has.";
    FailingDisk: failing_disk::FailingDisk, "Writes or syncs of a disk fail.";
    RetryStorm: storm::RetryStorm, "Clients give up early and send the same again.";
    Membership: membership::Membership, "An operator changes who belongs to the cluster.";
    Upgrade: upgrade::Upgrade, "An operator exchanges nodes for those of another release.";
    EmptyDirectory: empty_directory::EmptyDirectory, "Nodes run for a while without their volumes.";
    RepeatedCommand: commands::RepeatedCommand, "An operator repeats a command.";
    StaleName: names::StaleName, "A node's name resolves to another node.";
    RackOutage: power::RackOutage, "All nodes of a rack lose their power.";
}
