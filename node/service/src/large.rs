//! Keeps large requests off the runtime's worker threads, which also run Raft. Decoding such a
//! request, processing it and encoding the response can take longer than a heartbeat interval.

use std::future::poll_fn;
use std::task::{Context, Poll};

use futures::future::BoxFuture;

use node_runtime::env::{WorkClass, run_in_place};

/// Awaits `future`. Once `is_large` holds, each of its polls runs [`run_in_place`]; while it waits
/// it holds no thread.
pub async fn off_runtime<T>(mut future: BoxFuture<'_, T>, is_large: impl Fn() -> bool) -> T {
    loop {
        let polled = if is_large() {
            let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
            let poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
            run_in_place(WorkClass::LargeRequest, poll).await
        } else {
            futures::poll!(future.as_mut())
        };
        match polled {
            Poll::Ready(done) => return done,
            // The inner future has registered this task's waker.
            Poll::Pending => futures::pending!(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_large_request_occupies_its_thread() {
        let (begun, has_begun) = oneshot::channel();
        let (release, released) = std::sync::mpsc::channel();
        let request = tokio::spawn(off_runtime(
            async move {
                tokio::task::yield_now().await;
                begun.send(()).expect("the other task waits");
                released.recv_timeout(std::time::Duration::from_secs(30))
            }
            .boxed(),
            || true,
        ));
        tokio::spawn(async move { has_begun.await.map(|()| release.send(7)) });
        assert_eq!(request.await.expect("no panic"), Ok(7));
    }
}
