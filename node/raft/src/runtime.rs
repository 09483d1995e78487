//! The async runtime for openraft: tokio, with randomness from [`node_runtime::env`].
//!
//! That randomness is seeded on a simulation's thread and comes from entropy elsewhere, so
//! simulations and releases run the same type. openraft's own seeded runtime panics outside its
//! scope. The clock can be frozen, which `in_flight` uses to backdate requests. Tasks run in
//! their group's [`TaskGroup`], and the channels are smaller than tokio's.

mod mpsc;
mod watch;

use std::cell::Cell;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use futures::future::BoxFuture;
use node_runtime::run_queue::TaskGroup;
use openraft::type_config::AsyncRuntime;
use openraft_rt::OptionalSend;
use openraft_rt_tokio::TokioRuntime;
use rand::SeedableRng;
use rand::rngs::StdRng;

thread_local! {
    /// The time that the clock returns while it is frozen.
    static FROZEN_AT: Cell<Option<RaftInstant>> = const { Cell::new(None) };
}

/// openraft's instant: tokio's clock, unless [`with_frozen_clock`] overrides it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RaftInstant(TokioInstant);

type TokioInstant = <TokioRuntime as AsyncRuntime>::Instant;

/// Freezes openraft's clock at `moment` on this thread during `run`. `None` leaves it as it is.
pub(super) fn with_frozen_clock<T>(moment: Option<RaftInstant>, run: impl FnOnce() -> T) -> T {
    struct RestoreClock(Option<RaftInstant>);
    impl Drop for RestoreClock {
        fn drop(&mut self) {
            FROZEN_AT.set(self.0);
        }
    }
    let before = FROZEN_AT.get();
    let _restore = RestoreClock(before);
    FROZEN_AT.set(moment.or(before));
    run()
}

impl openraft::Instant for RaftInstant {
    fn now() -> Self {
        FROZEN_AT.get().unwrap_or_else(|| Self(TokioInstant::now()))
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for RaftInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

/// Tokio with randomness from the node's environment.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = RaftInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = StdRng;
    type Mpsc = mpsc::BoxedMpsc;
    type Watch = watch::SmallWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let future: BoxFuture<'static, T::Output> = Box::pin(future);
        match TaskGroup::current() {
            Some(group) => group.spawn(future),
            None => TokioRuntime::spawn(future),
        }
    }
    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline.0)
    }
    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }
    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline.0, future)
    }
    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }
    fn thread_rng() -> Self::ThreadLocalRng {
        StdRng::seed_from_u64(node_runtime::env::random_u64())
    }
    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }
    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_channels_behave_as_openraft_requires() {
        openraft_rt::testing::Suite::<super::Runtime>::test_all();
    }
}
