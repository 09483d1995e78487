//! The door through which all calls come, of whatever listener: whether this node answers at all,
//! and how much it takes in.

use std::sync::Arc;

use super::access::{Caller, Warden};
use super::filters::Filters;
use super::refusal::Refusal;
use super::room::Rooms;
use super::unacknowledged::Unacknowledged;
use crate::env::Clock;
use crate::formation::Formation;
use crate::gate::Gate;
use crate::limits;
use crate::member::{Ground, Member};
use crate::partition::ReadMemory;

/// The node, for one caller. A listener gets a caller's door by a login (`access::login`).
pub(crate) struct Door {
    hall: Arc<Hall>,
    pub(super) caller: Caller,
    /// Which of its protocol's listeners the caller connected to, counted from 0.
    pub(crate) listener: usize,
    /// For the answers to the caller's reads.
    pub(crate) read_memory: ReadMemory,
}

/// What is behind all doors of a node.
pub(crate) struct Hall {
    pub(crate) gate: Arc<Gate>,
    pub(super) warden: Warden,
    pub(crate) ground: Ground,
    pub(crate) formation: Arc<Formation>,
    /// For calls, taken before their messages are read: each may hold one of many megabytes, so
    /// that their number is what bounds the memory for them.
    pub(crate) calls: Rooms,
    /// For open streams. One counts as a call until it has begun.
    pub(crate) streams: Rooms,
    /// For streams that need no login, which must not use up those of users.
    pub(crate) watches: Rooms,
    pub(super) filters: Filters,
    pub(super) unacknowledged: Unacknowledged,
}

impl std::ops::Deref for Door {
    type Target = Hall;

    fn deref(&self) -> &Hall {
        &self.hall
    }
}

impl Door {
    /// For a caller without a login.
    pub(crate) fn new(ground: Ground, formation: Arc<Formation>, gate: Arc<Gate>) -> Self {
        let calls = "too many calls wait on this node; try again later or ask another one";
        let streams = "too many streams are open on this node; ask another one";
        let read_memory = ReadMemory::new(ground.metrics.fetch.reserved_bytes.clone());
        let hall = Hall {
            gate,
            warden: Warden::default(),
            ground,
            formation,
            calls: Rooms::new(limits::CALLS_AT_ONCE_MAX, calls),
            streams: Rooms::new(limits::STREAMS_OPEN_MAX, streams),
            watches: Rooms::new(limits::STREAMS_OPEN_MAX, streams),
            filters: Filters::default(),
            unacknowledged: Unacknowledged::default(),
        };
        Self { hall: Arc::new(hall), caller: Caller::default(), listener: 0, read_memory }
    }

    /// For the callers of one listener.
    pub(crate) fn on_listener(&self, listener: usize) -> Arc<Door> {
        let (hall, read_memory) = (self.hall.clone(), self.read_memory.clone());
        Arc::new(Door { hall, caller: Caller::default(), listener, read_memory })
    }

    pub(super) fn for_caller(&self, caller: Caller) -> Arc<Door> {
        Arc::new(Door {
            hall: self.hall.clone(),
            caller,
            listener: self.listener,
            read_memory: self.read_memory.for_connection(),
        })
    }

    /// The node's wall clock.
    pub(crate) fn clock(&self) -> Arc<dyn Clock> {
        self.ground.clock.clone()
    }

    /// The member that answers; none on a fresh node, or on one that stops.
    pub(crate) fn member(&self) -> Result<Arc<Member>, Refusal> {
        if self.ground.stop.is_cancelled() {
            return Err(Refusal::stopping());
        }
        self.formation.member().ok_or_else(|| {
            if self.formation.resumes() { Refusal::starting() } else { Refusal::not_initialized() }
        })
    }

    /// The answer of `call`, unless the node stops first.
    pub(crate) async fn unless_stopped<T>(
        &self,
        call: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        tokio::select! {
            biased;
            answer = call => answer,
            () = self.ground.stop.cancelled() => Err(Refusal::stopping()),
        }
    }
}
