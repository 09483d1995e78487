//! Lets the nemesis control the clients: kill one, raise their load, or start a retry storm.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// A killable client's name and kill signal.
type Killable = (String, Rc<Notify>);

/// The state that the nemesis shares with the clients. Clones share it.
#[derive(Clone, Default)]
pub struct Controls {
    /// The number of active overload faults.
    overloads: Rc<Cell<u32>>,
    storm: Rc<Cell<Option<Storm>>>,
    /// Batches that were retried in storms.
    retries: Rc<Cell<u64>>,
    killable: Rc<RefCell<Vec<Killable>>>,
}

/// The parameters of a retry storm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storm {
    /// The clients' request timeout.
    pub patience_ms: u64,
    /// The batches are idempotent.
    pub numbered: bool,
}

impl Controls {
    /// The current retry storm, if any.
    pub fn storm(&self) -> Option<Storm> {
        self.storm.get()
    }

    /// Starts or ends a retry storm.
    pub fn set_storm(&self, storm: Option<Storm>) {
        self.storm.set(storm);
    }

    pub fn count_retry(&self) {
        self.retries.set(self.retries.get() + 1);
    }

    /// The number of batches retried in storms.
    pub fn retries(&self) -> u64 {
        self.retries.get()
    }

    /// Makes the clients send more.
    pub fn begin_overload(&self) {
        self.overloads.set(self.overloads.get() + 1);
    }

    /// Ends one overload; the load stays high while others are active.
    pub fn end_overload(&self) {
        self.overloads.set(self.overloads.get().saturating_sub(1));
    }

    /// Whether clients shall send more than usual.
    pub fn is_overloaded(&self) -> bool {
        self.overloads.get() > 0
    }

    /// Kills the client at `number` modulo the number of killable clients. Returns its name.
    pub fn kill(&self, number: u32) -> Option<String> {
        let killable = self.killable.borrow();
        let count = u32::try_from(killable.len()).ok().filter(|count| *count > 0)?;
        let index = usize::try_from(number % count).ok()?;
        let (name, killed) = &killable[index];
        killed.notify_one();
        Some(name.clone())
    }

    /// Runs a killable client. A kill drops the client's future at its current await point, and
    /// `next` creates the next incarnation. Returns when an incarnation finishes.
    pub fn live<Life>(
        &self,
        name: &str,
        mut next: impl FnMut(u32) -> Life + 'static,
    ) -> impl Future<Output = ()> + 'static
    where
        Life: Future<Output = ()> + 'static,
    {
        let killed = Rc::new(Notify::new());
        self.killable.borrow_mut().push((name.to_owned(), killed.clone()));
        async move {
            for number in 0.. {
                tokio::select! {
                    biased;
                    () = next(number) => return,
                    () = killed.notified() => {}
                }
            }
        }
    }
}
