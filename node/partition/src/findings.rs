//! The damage that a node has found, by scrubs and by reads, until it is stored as events.

use std::collections::BTreeMap;

use node_core::ids::GroupId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use node_runtime::limits;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub group: GroupId,
    pub what: String,
    pub is_repaired: bool,
}

#[derive(Default)]
pub struct Findings {
    state: Mutex<State>,
    added: Notify,
}

#[derive(Default)]
struct State {
    unstored: Vec<Finding>,
    repaired: BTreeMap<GroupId, u64>,
    repaired_at: Option<Instant>,
}

impl Findings {
    pub fn add(&self, group: GroupId, what: String, is_repaired: bool) {
        let mut state = self.state.lock();
        if is_repaired {
            *state.repaired.entry(group).or_default() += 1;
            state.repaired_at = Some(Instant::now());
        }
        if state.unstored.len() < limits::FINDINGS_WAITING_MAX {
            state.unstored.push(Finding { group, what, is_repaired });
            self.added.notify_one();
        }
    }

    /// Waits for new findings, and takes them.
    pub async fn take(&self) -> Vec<Finding> {
        self.added.notified().await;
        std::mem::take(&mut self.state.lock().unstored)
    }

    /// The number of repairs since the node's start, and the time of the last one.
    pub fn repaired(&self) -> (u64, Option<Instant>) {
        let state = self.state.lock();
        (state.repaired.values().sum(), state.repaired_at)
    }

    pub fn repaired_in(&self, group: GroupId) -> u64 {
        self.state.lock().repaired.get(&group).copied().unwrap_or(0)
    }
}
