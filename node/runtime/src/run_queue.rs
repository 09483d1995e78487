//! Limits how many tasks of Raft groups are in tokio's run queues at a time.
//!
//! tokio runs tasks in the order of their wake-ups, so after one event that wakes ten thousand
//! groups, a socket or a node heartbeat would wait for all of them. Tasks beyond the limit wait
//! here instead, those of urgent groups first. A simulation also charges processor time here.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::limits;

/// One of this many polls is timed. Prime, so that it does not fall in step with a pattern.
const TIMED_EVERY: u32 = 17;
/// The resolution of tokio's timers.
const TIMER_STEP: Duration = Duration::from_millis(1);

// The states of a task, which change only under the queue's lock.
const IDLE: u8 = 0;
const WAITING: u8 = 1;
const RUNNABLE: u8 = 2;
const ENDED: u8 = 3;

thread_local! {
    static CURRENT: RefCell<Option<Arc<TaskGroup>>> = const { RefCell::new(None) };
}

/// The queue of one node.
pub struct RunQueue {
    state: Mutex<State>,
    simulated_poll: Duration,
    busy_nanos: AtomicU64,
}

struct State {
    free_slots: usize,
    urgent: VecDeque<Arc<Task>>,
    normal: VecDeque<Arc<Task>>,
    polls: u64,
    simulated_busy_until: Instant,
}

/// The tasks of one Raft group.
pub struct TaskGroup {
    queue: Arc<RunQueue>,
    is_urgent: AtomicBool,
}

struct Task {
    group: Arc<TaskGroup>,
    state: AtomicU8,
    runtime_waker: OnceLock<Waker>,
}

/// A future whose wake-ups pass through the queue. It must be a whole tokio task.
struct Queued<T> {
    future: BoxFuture<'static, T>,
    task: Arc<Task>,
    waker: Waker,
    simulated_wait: Option<Pin<Box<Sleep>>>,
}

impl RunQueue {
    /// `simulated_poll` is the processor time that a simulation charges for each poll.
    pub fn new(simulated_poll: Duration) -> Arc<Self> {
        let workers = Handle::try_current().map_or(1, |handle| handle.metrics().num_workers());
        let state = State {
            free_slots: workers * limits::RUNNABLE_TASKS_PER_WORKER,
            urgent: VecDeque::new(),
            normal: VecDeque::new(),
            polls: 0,
            simulated_busy_until: Instant::now(),
        };
        Arc::new(Self { state: Mutex::new(state), simulated_poll, busy_nanos: AtomicU64::new(0) })
    }

    pub fn group(self: &Arc<Self>) -> Arc<TaskGroup> {
        Arc::new(TaskGroup { queue: self.clone(), is_urgent: AtomicBool::new(false) })
    }

    /// The time that all tasks have run, estimated from a sample of their polls.
    pub fn busy(&self) -> Duration {
        Duration::from_nanos(self.busy_nanos.load(Relaxed))
    }

    /// How often tasks have been polled or have ended.
    pub fn polls(&self) -> u64 {
        self.state.lock().polls
    }

    /// Moves a task to `to`, and passes its slot on. Returns whether to time its poll.
    fn leave(&self, task: &Task, to: u8) -> bool {
        let mut state = self.state.lock();
        state.polls += 1;
        let is_timed = state.polls.is_multiple_of(TIMED_EVERY.into());
        if task.state.swap(to, Relaxed) == RUNNABLE
            && let Some(next) = state.pass_slot()
        {
            drop(state);
            next.run();
        }
        is_timed
    }
}

impl State {
    fn pass_slot(&mut self) -> Option<Arc<Task>> {
        let (first, second) = if self.polls.is_multiple_of(limits::NORMAL_TASK_EVERY.into()) {
            (&mut self.normal, &mut self.urgent)
        } else {
            (&mut self.urgent, &mut self.normal)
        };
        while let Some(next) = first.pop_front().or_else(|| second.pop_front()) {
            if next.state.compare_exchange(WAITING, RUNNABLE, Relaxed, Relaxed).is_ok() {
                return Some(next);
            }
        }
        self.free_slots += 1;
        None
    }
}

impl TaskGroup {
    /// The group of the task that is running, or of the enclosing [`TaskGroup::scope`].
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub fn is_urgent(&self) -> bool {
        self.is_urgent.load(Relaxed)
    }

    pub fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Relaxed);
    }

    pub fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        future: BoxFuture<'static, T>,
    ) -> JoinHandle<T> {
        let state = AtomicU8::new(IDLE);
        let task = Arc::new(Task { group: self.clone(), state, runtime_waker: OnceLock::new() });
        let waker = Waker::from(task.clone());
        tokio::spawn(Queued { future, task, waker, simulated_wait: None })
    }

    /// Runs `future` with this group as [`TaskGroup::current`].
    pub async fn scope<T>(self: &Arc<Self>, mut future: impl Future<Output = T> + Unpin) -> T {
        std::future::poll_fn(|cx| self.enter(|| Pin::new(&mut future).poll(cx))).await
    }

    fn enter<T>(self: &Arc<Self>, run: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(self.clone()));
        let result = run();
        CURRENT.set(outer);
        result
    }
}

impl Task {
    fn run(&self) {
        if let Some(waker) = self.runtime_waker.get() {
            waker.wake_by_ref();
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.group.queue.state.lock();
        if self.state.load(Relaxed) != IDLE {
            return;
        }
        if state.free_slots > 0 {
            state.free_slots -= 1;
            self.state.store(RUNNABLE, Relaxed);
            drop(state);
            self.run();
        } else {
            self.state.store(WAITING, Relaxed);
            let queue = if self.group.is_urgent() { &mut state.urgent } else { &mut state.normal };
            queue.push_back(self.clone());
        }
    }
}

impl<T> Queued<T> {
    /// Waits until the simulated processor has done the earlier polls and this one.
    fn poll_simulated_processor(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let queue = &self.task.group.queue;
        if self.simulated_wait.is_none() {
            let now = Instant::now();
            let until = &mut queue.state.lock().simulated_busy_until;
            *until = now.max(*until) + queue.simulated_poll;
            self.simulated_wait =
                (*until > now + TIMER_STEP).then(|| Box::pin(sleep_until(*until - TIMER_STEP)));
        }
        if let Some(wait) = &mut self.simulated_wait {
            ready!(wait.as_mut().poll(cx));
        }
        self.simulated_wait = None;
        Poll::Ready(())
    }
}

impl<T> Future for Queued<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.task.runtime_waker.get_or_init(|| cx.waker().clone());
        if !self.task.group.queue.simulated_poll.is_zero() {
            ready!(self.poll_simulated_processor(cx));
        }
        let Self { future, task, waker, .. } = &mut *self;
        let queue = &task.group.queue;
        let started = queue.leave(task, IDLE).then(Instant::now);
        let polled = task.group.enter(|| future.as_mut().poll(&mut Context::from_waker(waker)));
        if let Some(started) = started {
            // A longer poll was preempted, or has waited for the disk.
            let took = started.elapsed().min(TIMER_STEP / 4) + queue.simulated_poll;
            queue.busy_nanos.fetch_add(u64::from((took * TIMED_EVERY).subsec_nanos()), Relaxed);
        }
        polled
    }
}

impl<T> Drop for Queued<T> {
    fn drop(&mut self) {
        self.task.group.queue.leave(&self.task, ENDED);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::sync::oneshot;

    use super::*;

    /// Wakes a thousand tasks of a normal group, then one of an urgent group, then one of no group.
    /// Returns the order in which they ran.
    async fn order_of_runs(aborted: usize) -> Vec<usize> {
        let queue = RunQueue::new(Duration::ZERO);
        let (normal, urgent) = (queue.group(), queue.group());
        urgent.set_urgent(true);
        let order = Arc::new(Mutex::new(Vec::new()));
        let spawn = |number| {
            let (wake, woken) = oneshot::channel::<()>();
            let order = order.clone();
            let task = async move {
                drop(woken.await);
                order.lock().push(number);
            };
            match number {
                ..1_000 => (wake, normal.spawn(Box::pin(task))),
                1_000 => (wake, urgent.spawn(Box::pin(task))),
                _ => (wake, tokio::spawn(task)),
            }
        };
        let (wakes, tasks): (Vec<_>, Vec<_>) = (0..1_002).map(spawn).unzip();
        tokio::time::sleep(TIMER_STEP).await;
        drop(wakes);
        tasks[..aborted].iter().for_each(JoinHandle::abort);
        join_all(tasks).await;
        assert_eq!(queue.state.lock().free_slots, limits::RUNNABLE_TASKS_PER_WORKER);
        order.lock().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_tasks_and_those_of_no_group_overtake_a_thousand_others() {
        let order = order_of_runs(0).await;
        let first = &order[..limits::RUNNABLE_TASKS_PER_WORKER + 3];
        assert!(first.contains(&1_000) && first.contains(&1_001), "{first:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn aborted_tasks_give_their_slots_back() {
        assert_eq!(order_of_runs(500).await.len(), 502);
    }

    #[tokio::test(start_paused = true)]
    async fn a_simulated_processor_runs_one_poll_after_the_other() {
        let group = RunQueue::new(Duration::from_micros(100)).group();
        let started = Instant::now();
        join_all((0..1_000).map(|_| group.spawn(Box::pin(async {})))).await;
        assert!((99..=100).contains(&started.elapsed().as_millis()));
    }
}
