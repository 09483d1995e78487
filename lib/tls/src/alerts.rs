//! Explains TLS failures on the client side. In TLS 1.3 a server rejects a client certificate after
//! the client has finished its handshake, so the stream explains its errors too.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::{AlertDescription, Error};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::causes;
use crate::keyring::Stream;
use crate::keys::Keys;

/// The alerts with which a server rejects a certificate.
const REJECTION_ALERTS: [AlertDescription; 6] = [
    AlertDescription::BadCertificate,
    AlertDescription::UnsupportedCertificate,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateUnknown,
    AlertDescription::CertificateRequired,
    AlertDescription::UnknownCA,
];

/// The client's side of a TLS connection, with readable errors.
pub(crate) struct Explained<S> {
    pub(crate) stream: S,
    pub(crate) keys: Arc<Keys>,
}

/// Replaces a TLS error with an explanation. Other errors are unchanged.
pub(crate) fn explain(keys: &Keys, error: io::Error) -> io::Error {
    let Some(cause) = of_tls(&error) else { return error };
    let text = match cause {
        Error::InvalidMessage(_) => "it has no TLS".to_owned(),
        Error::InvalidCertificate(_) => {
            let file = keys.files.authority.display();
            format!("its certificate is not trusted by {file}: {}", causes::of(cause))
        }
        Error::AlertReceived(alert) if REJECTION_ALERTS.contains(alert) => refused(keys),
        Error::AlertReceived(alert) => {
            format!("it ended TLS with alert {}; its log may say why", u8::from(*alert))
        }
        Error::PeerIncompatible(_) => {
            "it shares no version or cipher suite of TLS 1.2 or 1.3 with this side".to_owned()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), text)
}

pub(crate) fn of_tls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Explains a rejected certificate. The alert gives no cause, so the client repeats the server's
/// checks.
fn refused(keys: &Keys) -> String {
    let Some((file, _)) = &keys.files.own else {
        return "it needs a client certificate".to_owned();
    };
    let why = keys.verified().err().unwrap_or_else(|| {
        "have it signed by an authority in the node's tls-authority; the node's log has the cause"
            .to_owned()
    });
    format!("it refused the certificate in {}: {why}", file.display())
}

impl<S: Stream> Explained<S> {
    /// Explains a write error. A write can fail on the closed socket before the alert is read.
    fn written<T>(&mut self, cx: &mut Context<'_>, result: io::Result<T>) -> Poll<io::Result<T>> {
        let Err(error) = result else { return Poll::Ready(result) };
        let is_closed =
            matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset);
        match Pin::new(&mut self.stream).poll_read(cx, &mut ReadBuf::new(&mut [0])) {
            Poll::Ready(Err(alert)) if of_tls(&alert).is_some() => {
                Poll::Ready(Err(explain(&self.keys, alert)))
            }
            // A closed socket is readable, but the runtime may not have noticed that yet.
            Poll::Pending if is_closed => Poll::Pending,
            _ => Poll::Ready(Err(error)),
        }
    }
}

impl<S: Stream> AsyncRead for Explained<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        Poll::Ready(read.map_err(|error| explain(&self.keys, error)))
    }
}

impl<S: Stream> AsyncWrite for Explained<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.written(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        self.written(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        self.written(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
