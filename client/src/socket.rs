//! Ties each connection to a single socket, and signals when that socket closes.
//!
//! tonic would reconnect by itself, but the address may belong to another node or cluster by then.
//! So `connections` opens a new connection instead, which identifies the node first.

use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::config::{BoxSocket, Connector, Socket};

/// Whether the socket of a connection is closed.
#[derive(Debug)]
pub(crate) struct SocketState {
    is_ended: AtomicBool,
    /// The TLS error that closed the socket. HTTP/2 drops it if no call has been sent yet.
    cause: OnceLock<String>,
    /// Wakes the task that refreshes the node list.
    connection_closed: Arc<Notify>,
}

impl SocketState {
    pub(crate) fn new(connection_closed: Arc<Notify>) -> SocketState {
        SocketState { is_ended: AtomicBool::new(false), cause: OnceLock::new(), connection_closed }
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::Acquire)
    }

    pub(crate) fn cause(&self) -> Option<&str> {
        self.cause.get().map(String::as_str)
    }

    pub(crate) fn note<T>(&self, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &polled
            && error.kind() == io::ErrorKind::InvalidData
        {
            self.cause.get_or_init(|| error.to_string());
        }
        polled
    }
}

/// Opens one socket with `connector`, and refuses to open a second one.
pub(crate) struct OneShotConnector {
    connector: Option<Connector>,
    ended: Arc<SocketState>,
}

impl OneShotConnector {
    pub(crate) fn new(connector: Connector, ended: Arc<SocketState>) -> OneShotConnector {
        OneShotConnector { connector: Some(connector), ended }
    }

    pub(crate) fn connect(
        &mut self,
        uri: Uri,
    ) -> impl Future<Output = io::Result<BoxSocket>> + Send + use<> {
        let opening = self.connector.take().map(|connector| connector.connect(uri));
        let ended = Arc::clone(&self.ended);
        async move {
            let cause = ended.cause().unwrap_or("the connection has ended");
            let ending = || io::Error::new(io::ErrorKind::NotConnected, cause.to_owned());
            let socket = opening.ok_or_else(ending)?.await?.into_inner();
            let watched: Box<dyn Socket> = Box::new(Watched { socket, ended });
            Ok(TokioIo::new(watched))
        }
    }
}

/// A socket that signals when it is dropped, which happens when its connection ends.
struct Watched {
    socket: Box<dyn Socket>,
    ended: Arc<SocketState>,
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.ended.is_ended.store(true, Ordering::Release);
        self.ended.connection_closed.notify_one();
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_read(cx, buf);
        self.ended.note(polled)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write(cx, buf);
        self.ended.note(polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
        self.ended.note(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.socket).poll_flush(cx);
        self.ended.note(polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
