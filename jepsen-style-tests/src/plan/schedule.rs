//! Draws the fault schedule. Each kind is scheduled independently, so faults overlap.
//!
//! A run with every kind of fault finds fewer bugs than one with a few, because the faults mask
//! each other. Each seed therefore enables a subset (swarm testing: Groce and others, 2012).

use super::Draw;
use crate::nemesis::{FaultPlan, KINDS, KindEntry, RACK_OUTAGE};

/// Which kinds of faults a run has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultChoice {
    /// Each kind is enabled in half of the seeds, except those that run only on request.
    Swarm,
    /// Exactly these kinds, in every seed.
    Only(Vec<&'static str>),
}

/// No fault kind has this name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownFaultError(pub String);

impl std::fmt::Display for UnknownFaultError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let known: Vec<&str> = KINDS.iter().map(|kind| kind.name).collect();
        write!(f, "no fault is called {:?}; there are all, none, {}", self.0, known.join(", "))
    }
}

impl std::error::Error for UnknownFaultError {}

impl FaultChoice {
    /// Parses `all`, `none`, or a comma-separated list of kinds.
    pub fn parse(text: &str) -> Result<Self, UnknownFaultError> {
        match text {
            "all" => return Ok(Self::Swarm),
            "none" => return Ok(Self::Only(Vec::new())),
            _ => {}
        }
        let find = |name: &str| {
            let kind = KINDS.iter().find(|kind| kind.name == name);
            kind.map(|kind| kind.name).ok_or_else(|| UnknownFaultError(name.to_owned()))
        };
        Ok(Self::Only(text.split(',').map(find).collect::<Result<_, _>>()?))
    }
}

/// Draws the faults of a run.
pub(super) fn draw(until_ms: u64, choice: &FaultChoice, draw: &mut Draw<'_>) -> Vec<FaultPlan> {
    let mut faults = Vec::new();
    for kind in KINDS.iter().filter(|kind| kind.name != RACK_OUTAGE) {
        // Draw disabled kinds too, so that the choice does not shift the other random draws.
        let drawn = draw_kind(kind, until_ms, draw);
        let tossed = draw.rng.bool();
        let is_on = match choice {
            FaultChoice::Swarm => tossed && !kind.on_request,
            FaultChoice::Only(names) => names.contains(&kind.name),
        };
        if is_on {
            faults.extend(drawn);
        }
    }
    faults.sort_by_key(|fault: &FaultPlan| fault.at_ms);
    faults
}

/// Only a plan with racks has these.
pub(super) fn draw_rack_outages(until_ms: u64, draw: &mut Draw<'_>) -> Vec<FaultPlan> {
    let kind = KINDS.iter().find(|kind| kind.name == RACK_OUTAGE).expect("it is in the list");
    draw_kind(kind, until_ms, draw)
}

fn draw_kind(kind: &KindEntry, until_ms: u64, draw: &mut Draw<'_>) -> Vec<FaultPlan> {
    let mut rng = draw.rng.fork();
    let mut draw = Draw { rng: &mut rng, nodes: draw.nodes, partitions: draw.partitions };
    let (least, most) = kind.pause_ms;
    let mean_ms = draw.log_uniform(least, most);
    let mut faults = Vec::new();
    // The first fault comes early, so that short runs include it.
    let mut at_ms = draw.rng.u64(500..=3_000 + mean_ms / 4);
    while at_ms < until_ms {
        faults.push(FaultPlan { at_ms, fault: (kind.draw)(&mut draw) });
        at_ms += draw.rng.u64(mean_ms / 4..=mean_ms * 7 / 4);
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drawn(choice: &FaultChoice) -> Vec<FaultPlan> {
        let mut rng = fastrand::Rng::with_seed(3);
        draw(60_000, choice, &mut Draw { rng: &mut rng, nodes: 5, partitions: 4 })
    }

    #[test]
    fn only_the_listed_kinds_are_drawn() {
        let choice = FaultChoice::parse("pause,crash").expect("both exist");
        let faults = drawn(&choice);
        assert!(faults.iter().all(|planned| ["pause", "crash"].contains(&planned.fault.name())));
        assert!(faults.len() > 2, "{}", faults.len());
        assert_eq!(drawn(&FaultChoice::parse("none").expect("a word")), []);
    }

    #[test]
    fn an_unknown_kind_is_refused_with_the_known_ones() {
        let error = FaultChoice::parse("pause,earthquake").expect_err("no such fault");
        assert!(error.to_string().contains("earthquake"), "{error}");
        assert!(error.to_string().contains("power-cut"), "{error}");
    }

    #[test]
    fn faults_come_in_the_order_of_time() {
        assert!(drawn(&FaultChoice::Swarm).is_sorted_by_key(|planned| planned.at_ms));
    }
}
