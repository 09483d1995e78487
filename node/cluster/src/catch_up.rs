//! Decides when a node that has started has caught up, so that the next node may be stopped.
//!
//! The answer depends on this node's replicas alone. If it depended on the cluster's health, one
//! lost node or topic would keep all nodes from being ready.

use std::collections::BTreeMap;

use node_core::ids::GroupId;
use node_core::metadata::MetadataState;
use tokio::time::Instant;

use super::ReplicaHost;
use node_runtime::limits;

/// The replicas that have not caught up yet. Those that the node gets later don't count.
pub struct CatchUp {
    started: Instant,
    behind: BTreeMap<GroupId, Target>,
}

/// A leader's commit index, and when it was seen.
#[derive(Debug, Default)]
struct Target(Option<(u64, Instant)>);

impl CatchUp {
    /// `metadata` must have been read linearizably since the node started.
    pub fn new(host: &ReplicaHost, metadata: &MetadataState) -> Self {
        let groups = metadata.replicas_on(host.me()).map(|(id, ..)| (id, Target::default()));
        Self { started: Instant::now(), behind: groups.collect() }
    }

    /// The groups whose replica here is still behind.
    pub fn behind(&mut self, host: &ReplicaHost) -> impl ExactSizeIterator<Item = GroupId> {
        let (metadata, now) = (host.metadata(), Instant::now());
        self.behind.retain(|id, target| {
            let placed = metadata.groups().get(id).into_iter().flat_map(|group| &group.replicas);
            let Some(own) = placed.into_iter().find(|it| it.node == host.me()) else {
                return false;
            };
            let Some((leader, _)) = host.live_leader_of(*id) else {
                return now - self.started < limits::CATCH_UP_LEADER_WITHIN;
            };
            if leader.replica == own.id {
                return false;
            }
            let replica = host.registry.replica(*id).filter(|it| it.raft().replica() == own.id);
            let Some((replica, commit)) = replica.zip(host.liveness.commit_of(*id)) else {
                return true;
            };
            // Only a voter is in sync, and its log is then a prefix of the leader's.
            let counts = !own.voter
                || host.liveness.is_in_sync(*id, own.id, own.node)
                    && replica.raft().status().voters.contains(&own.id);
            !(target.is_reached(replica.raft().summary().last_index, commit, now) && counts)
        });
        self.behind.keys().copied()
    }
}

impl Target {
    /// Under load a replica may only ever reach a commit index of a moment ago.
    fn is_reached(&mut self, last_index: Option<u64>, commit: u64, now: Instant) -> bool {
        let (index, seen) = *self.0.get_or_insert((commit, now));
        if last_index < Some(index) {
            return false;
        }
        self.0 = Some((commit, now));
        last_index >= Some(commit) || now - seen <= limits::CATCH_UP_LAG_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_replica_has_caught_up_when_it_has_a_recent_commit_index() {
        let (mut target, start) = (Target::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!target.is_reached(None, 100, at(0)));
        assert!(!target.is_reached(Some(99), 150, at(5)));
        assert!(!target.is_reached(Some(100), 200, at(10)), "that index is 10 s old");
        assert!(target.is_reached(Some(200), 210, at(11)));
    }
}
