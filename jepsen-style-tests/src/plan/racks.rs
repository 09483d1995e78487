//! Plans runs in which the nodes are in three racks, the balancer moves replicas, and a rack fails.

use serde::{Deserialize, Serialize};

use super::{Draw, FaultChoice, Plan, PlanOptions, draw, schedule};
use crate::nemesis::{Fault, RACK_OUTAGE};

pub const RACKS: [&str; 3] = ["a", "b", "c"];

/// The balancer's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerPlan {
    pub delay_ms: u64,
    pub dead_after_ms: u64,
}

/// The generator for a run with racks, which a fifth of the seeds with all faults have. It is a
/// separate one, so that the other seeds are the same either way.
pub(super) fn generator(options: &PlanOptions) -> Option<fastrand::Rng> {
    let mut rng = fastrand::Rng::with_seed(options.seed ^ 0x7261_636b_7261_636b);
    let is_drawn = match &options.faults {
        FaultChoice::Swarm => rng.u8(0..5) == 0,
        FaultChoice::Only(kinds) => kinds.contains(&RACK_OUTAGE),
    };
    (is_drawn || options.racks).then_some(rng)
}

impl Plan {
    /// Puts the nodes into racks of equal size, as far as their number allows.
    pub(super) fn with_racks(mut self, options: &PlanOptions, rng: &mut fastrand::Rng) -> Self {
        let mut racks = Vec::from_iter(RACKS.into_iter().cycle().take(self.nodes.len()));
        rng.shuffle(&mut racks);
        let nodes = self.nodes.iter_mut().chain(&mut self.spares);
        nodes.zip(racks.into_iter().cycle()).for_each(|(node, rack)| node.rack = rack.to_owned());
        let delay_ms = draw::log_uniform(rng, 200, 3_000);
        let dead_after_ms = draw::log_uniform(rng, 1_000, 8_000);
        self.balancer = Some(BalancerPlan { delay_ms, dead_after_ms });

        let nodes = u64::try_from(self.nodes.len()).expect("a few");
        let mut draw = Draw { rng, nodes, partitions: self.topic.partitions };
        let mut outages = schedule::draw_rack_outages(self.until_ms, &mut draw);
        // The placement is unknown after other faults, so no node is known to be dispensable.
        self.stay_dead.clear();
        if options.faults == FaultChoice::Only(vec![RACK_OUTAGE]) {
            // Whatever the balancer does about one rack, appends go on without that rack.
            let rack = RACKS[draw.rng.usize(..RACKS.len())];
            for planned in &mut outages {
                if let Fault::RackOutage(outage) = &mut planned.fault {
                    rack.clone_into(&mut outage.rack);
                }
            }
            let nodes = self.nodes.iter().filter(|node| node.rack == rack);
            self.stay_dead = nodes.map(|node| node.label).collect();
        }
        self.faults.extend(outages);
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}
