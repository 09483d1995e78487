//! A minimal Kafka client connection: sends requests, and reads their responses in order.
//!
//! Used by tests and the simulator. Leader discovery, retries and the rest of a real client are in
//! `jepsen-style-tests/src/kafka`.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, HeaderVersion, Request, StrBytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// No node sends a larger response, so a larger size prefix is an error.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const SIZE_BYTES: usize = 4;

/// A connection to one node.
pub struct Connection<S> {
    socket: S,
    client_id: StrBytes,
    /// Received bytes that have not been returned as a frame yet.
    read_buffer: BytesMut,
    /// The number of requests sent, which is also the last correlation id.
    last_correlation_id: i32,
}

/// The correlation id and version of an in-flight request. It does not record the request's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    id: i32,
    version: i16,
}

/// Why a call got no valid response. The connection can't be used afterwards.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The connection was closed or could not be made.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The received frame is not a valid response to the request.
    #[error("a wrong answer: {0}")]
    WrongAnswer(String),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Wraps `socket`. Requests carry `client_id`.
    pub fn new(socket: S, client_id: impl Into<String>) -> Self {
        let client_id = StrBytes::from_string(client_id.into());
        Self { socket, client_id, read_buffer: BytesMut::new(), last_correlation_id: 0 }
    }

    /// Sends a request and waits for its response. No other request may be in flight.
    ///
    /// # Errors
    /// If the connection fails or the response is invalid.
    pub async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, CallError> {
        let sent = self.send(version, request).await?;
        self.answer::<R>(sent).await
    }

    /// Sends a request without waiting for its response.
    ///
    /// # Errors
    /// If the connection fails.
    ///
    /// # Panics
    /// If the request sets a field that `version` does not have.
    pub async fn send<R: Request>(&mut self, version: i16, request: &R) -> Result<Sent, CallError> {
        self.last_correlation_id += 1;
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.last_correlation_id)
            .with_client_id(Some(self.client_id.clone()));
        let mut frame = BytesMut::zeroed(SIZE_BYTES);
        header.encode(&mut frame, R::header_version(version)).expect("a header has no options");
        request.encode(&mut frame, version).expect("the version has a place for each field");
        let size = u32::try_from(frame.len() - SIZE_BYTES).expect("a request is small");
        frame[..SIZE_BYTES].copy_from_slice(&size.to_be_bytes());
        self.socket.write_all(&frame).await?;
        Ok(Sent { id: self.last_correlation_id, version })
    }

    /// Waits for the response to `sent`, which must be the oldest in-flight request.
    ///
    /// # Errors
    /// If the connection fails, or the response is malformed or belongs to another request.
    pub async fn answer<R: Request>(&mut self, sent: Sent) -> Result<R::Response, CallError> {
        let frame = self.frame().await?;
        decode::<R>(frame, sent)
    }

    /// Waits for the next response frame, to be passed to [`decode`]. Cancel safe.
    ///
    /// # Errors
    /// If the connection fails or the frame is too large.
    pub async fn frame(&mut self) -> Result<Bytes, CallError> {
        loop {
            if let Some(size) = self.read_buffer.first_chunk::<SIZE_BYTES>() {
                let size = usize::try_from(u32::from_be_bytes(*size)).unwrap_or(usize::MAX);
                if size > RESPONSE_BYTES_MAX {
                    return Err(CallError::WrongAnswer(format!("of {size} bytes")));
                }
                if self.read_buffer.len() >= SIZE_BYTES + size {
                    self.read_buffer.advance(SIZE_BYTES);
                    return Ok(self.read_buffer.split_to(size).freeze());
                }
            }
            if self.socket.read_buf(&mut self.read_buffer).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }
}

/// Decodes the response to `sent`.
///
/// # Errors
/// If the frame is malformed, has another correlation id, or has trailing bytes.
pub fn decode<R: Request>(mut frame: Bytes, sent: Sent) -> Result<R::Response, CallError> {
    let invalid = |what: &dyn std::fmt::Display| CallError::WrongAnswer(what.to_string());
    let header_version = R::Response::header_version(sent.version);
    let header =
        ResponseHeader::decode(&mut frame, header_version).map_err(|error| invalid(&error))?;
    if header.correlation_id != sent.id {
        let what = format!("to request {}, and not to {}", header.correlation_id, sent.id);
        return Err(CallError::WrongAnswer(what));
    }
    let response =
        R::Response::decode(&mut frame, sent.version).map_err(|error| invalid(&error))?;
    match frame.remaining() {
        0 => Ok(response),
        more => Err(CallError::WrongAnswer(format!("{more} bytes follow it"))),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};

    use super::*;

    /// A version 0 response frame with correlation id `id`.
    fn response_frame(id: i32, error: i16) -> Vec<u8> {
        let mut frame = BytesMut::new();
        ResponseHeader::default().with_correlation_id(id).encode(&mut frame, 0).unwrap();
        let response = ApiVersionsResponse::default().with_error_code(error);
        response.encode(&mut frame, 0).unwrap();
        let size = u32::try_from(frame.len()).unwrap().to_be_bytes();
        [&size[..], &frame].concat()
    }

    #[tokio::test]
    async fn responses_are_read_in_order_even_after_a_cancelled_read() {
        let (socket, mut server) = tokio::io::duplex(1 << 16);
        let mut connection = Connection::new(socket, "a test");
        let first = connection.send(0, &ApiVersionsRequest::default()).await.unwrap();
        let second = connection.send(0, &ApiVersionsRequest::default()).await.unwrap();
        let frames = [response_frame(1, 7), response_frame(2, 8)].concat();
        server.write_all(&frames[..9]).await.unwrap();
        tokio::select! {
            biased;
            _ = connection.frame() => panic!("half an answer is none"),
            () = tokio::task::yield_now() => {}
        }
        server.write_all(&frames[9..]).await.unwrap();
        let result = connection.answer::<ApiVersionsRequest>(first).await.unwrap();
        assert_eq!(result.error_code, 7);
        let result = connection.answer::<ApiVersionsRequest>(second).await.unwrap();
        assert_eq!(result.error_code, 8);
    }

    #[tokio::test]
    async fn a_wrong_correlation_id_and_a_closed_connection_are_errors() {
        let (socket, mut server) = tokio::io::duplex(1 << 16);
        let mut connection = Connection::new(socket, "a test");
        server.write_all(&response_frame(2, 0)).await.unwrap();
        let result = connection.call(0, &ApiVersionsRequest::default()).await;
        assert!(matches!(result, Err(CallError::WrongAnswer(_))), "{result:?}");
        drop(server);
        let result = connection.call(0, &ApiVersionsRequest::default()).await;
        assert!(matches!(result, Err(CallError::Io(_))), "{result:?}");
    }
}
