//! Frames a connection's messages, and refuses those that are too large or malformed.

use std::io;
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::BytesMut;
use futures::SinkExt;
use pgwire::api::{ClientInfo, DefaultClient, PgWireConnectionState};
use pgwire::tokio::server::PgWireMessageServerCodec;
use quipu_secure::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_util::codec::{Decoder, Encoder, Framed};

use super::{Backend, Frontend};
use crate::error::{Result, SqlError, SqlState};
use crate::limits::MESSAGE_BYTES_MAX;

const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

pub type Socket = Framed<Box<dyn Stream>, Codec>;
type Starting = Framed<Box<dyn Stream>, PgWireMessageServerCodec<()>>;

pub struct Codec(PgWireMessageServerCodec<()>);

/// Completes when the client has closed its connection. It reads nothing.
pub fn closed(tcp: &TcpStream) -> io::Result<impl Future<Output = ()> + use<>> {
    let copy = TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into())?;
    Ok(async move {
        while copy.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
            // This clears the readiness, so that the loop waits for the next event.
            _ = copy.try_io(Interest::READABLE, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        }
    })
}

/// Answers the requests for encryption. It reads no further, so no plain byte passes as encrypted.
pub async fn negotiate(mut tcp: TcpStream, tls: Option<&TlsAcceptor>) -> io::Result<Starting> {
    tcp.set_nodelay(true)?;
    let (peer, mut first) = (tcp.peer_addr()?, [0; 8]);
    let (stream, unread): (Box<dyn Stream>, &[u8]) = loop {
        tcp.read_exact(&mut first).await?;
        match (first, tls) {
            (TLS_REQUEST, Some(tls)) => {
                tcp.write_all(b"S").await?;
                break (Box::new(tls.accept(tcp).await?), &[]);
            }
            (TLS_REQUEST | GSS_REQUEST, _) => tcp.write_all(b"N").await?,
            _ => break (Box::new(tcp), &first),
        }
    };
    let client = DefaultClient::new(peer, first == TLS_REQUEST);
    let mut framed = Framed::new(stream, PgWireMessageServerCodec::new(client));
    framed.read_buffer_mut().extend(unread);
    framed.set_state(PgWireConnectionState::AwaitingStartup);
    Ok(framed)
}

pub fn after_startup(mut framed: Starting) -> Socket {
    framed.set_state(PgWireConnectionState::ReadyForQuery);
    framed.map_codec(Codec)
}

/// Reads to the end, because a reset would discard the last message.
pub async fn close_with(mut socket: Socket, last: Backend) -> io::Result<()> {
    socket.send(last).await?;
    socket.close().await?;
    tokio::io::copy(socket.get_mut(), &mut tokio::io::sink()).await.map(drop)
}

impl Decoder for Codec {
    type Item = Frontend;
    type Error = SqlError;

    fn decode(&mut self, bytes: &mut BytesMut) -> Result<Option<Frontend>> {
        let Some(&[_, length @ ..]) = bytes.first_chunk::<5>() else { return Ok(None) };
        let length = u32::from_be_bytes(length) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(SqlState::LIMIT_EXCEEDED
                .error(format!("a message has more than {MESSAGE_BYTES_MAX} bytes")));
        }
        if bytes.len() <= length {
            return Ok(None);
        }
        // The library's decoders trust the counts in a message.
        match catch_unwind(AssertUnwindSafe(|| self.0.decode(&mut bytes.split_to(length + 1)))) {
            Ok(Ok(Some(message))) => Ok(Some(message)),
            _ => Err(SqlState::PROTOCOL_VIOLATION.error("a message is malformed")),
        }
    }
}

impl Encoder<Backend> for Codec {
    type Error = io::Error;

    fn encode(&mut self, message: Backend, bytes: &mut BytesMut) -> io::Result<()> {
        self.0.encode(message, bytes)
    }
}
