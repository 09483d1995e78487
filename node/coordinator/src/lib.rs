//! The coordinators: the Raft groups that keep consumer groups and transactions. Their state
//! machine is in `node_core`; this crate has what their leaders do.
//!
//! - `groups`: members, assignments and committed offsets.
//! - `transactions`: atomic appends, decisions, markers and timeouts.

mod groups;
mod transactions;

use std::sync::Arc;

use parking_lot::Mutex;

pub use self::groups::{
    Assignment, CoordinatorError, GroupSessions, KafkaHeartbeatRequest, LeaderClassicGroup,
    LeaderConsumerGroup,
};
pub use self::transactions::atomic::{AppendError, AtomicError, AtomicPlan, Participant};
use node_cluster::ReplicaHost;

/// Serves the requests for the coordinators of which this node has a replica.
pub struct Coordinators {
    host: Arc<ReplicaHost>,
    sessions: GroupSessions,
    recreated: Mutex<groups::Recreated>,
    transaction_queues: transactions::Queues,
    horizons: transactions::atomic::Horizons,
}

impl Coordinators {
    pub fn new(host: Arc<ReplicaHost>) -> Arc<Self> {
        Arc::new(Self {
            host,
            sessions: GroupSessions::new(),
            recreated: Mutex::default(),
            transaction_queues: transactions::Queues::default(),
            horizons: Mutex::default(),
        })
    }

    pub fn start_jobs(self: &Arc<Self>) {
        let jobs = self.host.jobs();
        jobs.spawn(self.clone().maintain_groups());
        jobs.spawn(self.clone().propose_for_join_rounds());
        jobs.start(groups::DeletedTopics::new(self));
        jobs.start(transactions::Orphans::new(self));
    }
}
