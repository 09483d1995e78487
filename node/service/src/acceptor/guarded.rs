//! Per-connection limits: the number of connections from one IP address, and the bytes and time
//! that a connection gets before it authenticates.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;

use node_runtime::limits;

/// Counts open connections by IP address.
#[derive(Clone)]
pub(super) struct Seats {
    taken: Arc<Mutex<BTreeMap<IpAddr, Taken>>>,
    each_max: u64,
}

#[derive(Default)]
struct Taken {
    all: u64,
    /// Connections that have not authenticated yet.
    strangers: usize,
}

/// Counts one connection until it is dropped.
pub(super) struct ConnectionPermit {
    seats: Seats,
    address: Option<IpAddr>,
    is_stranger: bool,
}

/// A stream that enforces the limits for unauthenticated connections.
pub(super) struct Guarded<S> {
    stream: S,
    seat: ConnectionPermit,
    /// Resolves to whether the client logged in before the timeout. `None` once it has resolved, or
    /// if no login is required.
    login: Option<BoxFuture<'static, bool>>,
    bytes_left: usize,
}

impl Seats {
    pub(super) fn new(each_max: u64) -> Self {
        Self { taken: Arc::default(), each_max }
    }

    /// Counts a new connection. Returns `None` if the address is over a limit.
    pub(super) fn take(&self, address: Option<IpAddr>) -> Option<ConnectionPermit> {
        let seat = ConnectionPermit { seats: self.clone(), address, is_stranger: true };
        let mut fits = true;
        seat.count(|taken| {
            (taken.all, taken.strangers) = (taken.all + 1, taken.strangers + 1);
            fits = taken.all <= self.each_max
                && taken.strangers <= limits::UNAUTHENTICATED_PER_ADDRESS_MAX;
        });
        fits.then_some(seat)
    }
}

impl ConnectionPermit {
    fn settle(&mut self) {
        if std::mem::take(&mut self.is_stranger) {
            self.count(|taken| taken.strangers -= 1);
        }
    }

    fn count(&self, change: impl FnOnce(&mut Taken)) {
        let Some(address) = self.address else { return };
        let mut all = self.seats.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = all.entry(address).or_default();
        change(taken);
        if taken.all == 0 {
            all.remove(&address);
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.settle();
        self.count(|taken| taken.all -= 1);
    }
}

impl<S> Guarded<S> {
    /// Applies the limits for unauthenticated connections until `logged_in` is cancelled.
    pub(super) fn new(
        stream: S,
        mut seat: ConnectionPermit,
        logged_in: Option<CancellationToken>,
    ) -> Self {
        let login = logged_in.map(|logged_in| {
            let login = tokio::time::timeout(limits::LOGIN_WITHIN, logged_in.cancelled_owned());
            login.map(|in_time| in_time.is_ok()).boxed()
        });
        if login.is_none() {
            seat.settle();
        }
        Self { stream, seat, login, bytes_left: limits::BYTES_BEFORE_LOGIN_MAX }
    }

    /// Returns whether the connection still has to log in, or an error after the login timeout.
    /// Writes call this too, so a client that reads no responses also times out.
    fn is_stranger(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        if let Some(Poll::Ready(is_in)) = self.login.as_mut().map(|login| login.poll_unpin(cx)) {
            self.login = None;
            if is_in {
                self.seat.settle();
            }
        }
        match self.seat.is_stranger && self.login.is_none() {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(self.seat.is_stranger),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_stranger(cx)? {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        // The rest of a large first request is not read until its password has been checked.
        if self.bytes_left == 0 {
            return Poll::Pending;
        }
        let room = buffer.remaining().min(self.bytes_left);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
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
        self.is_stranger(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_stranger(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_stranger(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_stranger(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    const HERE: Option<IpAddr> = Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));

    #[test]
    fn an_address_has_few_strangers_and_a_limit_of_all_connections() {
        let seats = Seats::new(300);
        let fill = || Vec::from_iter((0..1_000).filter_map(|_| seats.take(HERE)));
        let mut first = fill();
        assert_eq!(first.len(), limits::UNAUTHENTICATED_PER_ADDRESS_MAX);
        assert!(seats.take(Some([127, 0, 0, 2].into())).is_some());
        first.iter_mut().for_each(ConnectionPermit::settle);
        assert_eq!(first.len() + fill().len(), 300);
        drop(first);
        assert!(seats.taken.lock().unwrap().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stranger_is_read_only_so_far_and_so_long() {
        for logs_in in [false, true] {
            let (login, mut read) = (CancellationToken::new(), Vec::new());
            let (sent, seat) = (tokio::io::repeat(1).take(1 << 20), Seats::new(1).take(HERE));
            let mut guarded = Guarded::new(sent, seat.unwrap(), Some(login.clone()));
            let later = tokio::time::sleep(limits::LOGIN_WITHIN / 2);
            let later = later.map(|()| logs_in.then(|| login.cancel()));
            assert_eq!(tokio::join!(guarded.read_to_end(&mut read), later).0.is_ok(), logs_in);
            assert_eq!(read.len(), if logs_in { 1 << 20 } else { limits::BYTES_BEFORE_LOGIN_MAX });
        }
    }
}
