//! Per-connection limits: the number of connections from one IP address, and the bytes and time
//! that a connection gets before it authenticates.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use node_runtime::limits;

/// Counts open connections by IP address.
#[derive(Clone)]
pub(super) struct ConnectionCounts {
    counts: Arc<Mutex<BTreeMap<IpAddr, AddressCount>>>,
    per_address_max: u64,
}

#[derive(Default)]
struct AddressCount {
    all: u64,
    /// Connections that have not authenticated yet.
    unauthenticated: usize,
}

/// Counts one connection until it is dropped.
pub(super) struct ConnectionPermit {
    connection_counts: ConnectionCounts,
    address: Option<IpAddr>,
    is_unauthenticated: bool,
}

/// A stream that enforces the limits for unauthenticated connections.
pub(super) struct Guarded<S> {
    stream: S,
    permit: ConnectionPermit,
    /// Resolves to whether the client logged in before the timeout. `None` once it has resolved, or
    /// if no login is required.
    login: Option<BoxFuture<'static, bool>>,
    bytes_left: usize,
}

impl ConnectionCounts {
    pub(super) fn new(per_address_max: u64) -> Self {
        Self { counts: Arc::default(), per_address_max }
    }

    /// Counts a new connection. Returns `None` if the address is over a limit.
    pub(super) fn take(&self, address: Option<IpAddr>) -> Option<ConnectionPermit> {
        let permit =
            ConnectionPermit { connection_counts: self.clone(), address, is_unauthenticated: true };
        let mut fits = true;
        permit.count(|counts| {
            counts.all += 1;
            counts.unauthenticated += 1;
            fits = counts.all <= self.per_address_max
                && counts.unauthenticated <= limits::UNAUTHENTICATED_PER_ADDRESS_MAX;
        });
        fits.then_some(permit)
    }
}

impl ConnectionPermit {
    fn mark_authenticated(&mut self) {
        if std::mem::take(&mut self.is_unauthenticated) {
            self.count(|counts| counts.unauthenticated -= 1);
        }
    }

    fn count(&self, change: impl FnOnce(&mut AddressCount)) {
        let Some(address) = self.address else { return };
        let mut all = self.connection_counts.counts.lock();
        let counts = all.entry(address).or_default();
        change(counts);
        if counts.all == 0 {
            all.remove(&address);
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.mark_authenticated();
        self.count(|counts| counts.all -= 1);
    }
}

impl<S> Guarded<S> {
    /// Applies the limits for unauthenticated connections until `logged_in` is cancelled.
    pub(super) fn new(
        stream: S,
        mut permit: ConnectionPermit,
        logged_in: Option<CancellationToken>,
    ) -> Self {
        let login = logged_in.map(|logged_in| {
            let login = tokio::time::timeout(limits::LOGIN_WITHIN, logged_in.cancelled_owned());
            login.map(|in_time| in_time.is_ok()).boxed()
        });
        if login.is_none() {
            permit.mark_authenticated();
        }
        Self { stream, permit, login, bytes_left: limits::BYTES_BEFORE_LOGIN_MAX }
    }

    /// Returns whether the connection still has to log in, or an error after the login timeout.
    /// Writes call this too, so a client that reads no responses also times out.
    fn is_unauthenticated(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        if let Some(Poll::Ready(is_in)) = self.login.as_mut().map(|login| login.poll_unpin(cx)) {
            self.login = None;
            if is_in {
                self.permit.mark_authenticated();
            }
        }
        if self.permit.is_unauthenticated && self.login.is_none() {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(self.permit.is_unauthenticated)
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_unauthenticated(cx)? {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        // The rest of a large first request is not read until its password has been checked.
        if self.bytes_left == 0 {
            return Poll::Pending;
        }
        let limit = buffer.remaining().min(self.bytes_left);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(limit));
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);
        self.bytes_left -= read;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.is_unauthenticated(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_unauthenticated(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_unauthenticated(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_unauthenticated(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    const HERE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    #[test]
    fn an_address_is_limited_in_unauthenticated_and_total_connections() {
        let connection_counts = ConnectionCounts::new(300);
        let fill = || Vec::from_iter((0..1_000).filter_map(|_| connection_counts.take(HERE)));
        let mut first = fill();
        assert_eq!(first.len(), limits::UNAUTHENTICATED_PER_ADDRESS_MAX);
        assert!(connection_counts.take(Some([127, 0, 0, 2].into())).is_some());
        first.iter_mut().for_each(ConnectionPermit::mark_authenticated);
        assert_eq!(first.len() + fill().len(), 300);
        drop(first);
        assert!(connection_counts.counts.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unauthenticated_connection_is_limited_in_bytes_and_time() {
        for logs_in in [false, true] {
            let login = CancellationToken::new();
            let mut read = Vec::new();
            let sent = tokio::io::repeat(1).take(1 << 20);
            let permit = ConnectionCounts::new(1).take(HERE);
            let mut guarded = Guarded::new(sent, permit.unwrap(), Some(login.clone()));
            let later = tokio::time::sleep(limits::LOGIN_WITHIN / 2);
            let later = later.map(|()| logs_in.then(|| login.cancel()));
            assert_eq!(tokio::join!(guarded.read_to_end(&mut read), later).0.is_ok(), logs_in);
            assert_eq!(read.len(), if logs_in { 1 << 20 } else { limits::BYTES_BEFORE_LOGIN_MAX });
        }
    }
}
