//! Multiplexes the one-shot reads of a connection over one stream, because a separate call for each
//! costs both sides several times as much.
//!
//! Reads are idempotent. So if the stream has ended, is full or is unsupported by the node, the
//! read is resent as a unary call, which also reports the actual error.

use std::sync::{Arc, Mutex};

use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as ReadResult;
use quipu_proto::v1::{ReadStreamRequest, ReadStreamResponse};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

use crate::connections::Channel;
use crate::connections::Connection;
use crate::read::log_client;
use crate::shared_stream::{Calls, SharedStream, UNANSWERED_MAX, answer, lock};

/// The read stream of one connection, opened by the first read.
pub(crate) type ReadStream = SharedStream<ReadStreamRequest, ReadResult>;

impl Connection {
    /// Performs one read. The caller must check that the response's variant matches the request's.
    pub(crate) async fn read(self, read: Read) -> Result<Response<ReadResult>, Status> {
        let streams = &self.streams;
        if self.has_read_stream
            && !waits(&read)
            && let Some(reply) = streams.reads.send(&self.channel, &read)
            && let Ok(result) = reply.await
        {
            match result {
                ReadResult::Error(error) if streams.reads.close_if_logged_out(&error) => {}
                ReadResult::Error(error) => return Err(quipu_proto::status_of_error(&error)),
                result => return Ok(Response::new(result)),
            }
        }
        read_unary(self.channel, read).await
    }
}

/// Whether the read long-polls. Those use unary calls, so that cancelling one also ends the wait on
/// the node.
fn waits(read: &Read) -> bool {
    matches!(read, Read::Fetch(fetch) if fetch.max_wait_ms > 0)
}

async fn read_unary(channel: Channel, read: Read) -> Result<Response<ReadResult>, Status> {
    let mut log = log_client(channel);
    Ok(match read {
        Read::Fetch(fetch) => log.fetch(fetch).await?.map(ReadResult::Fetched),
        Read::ListOffsets(list) => log.list_offsets(list).await?.map(ReadResult::Offsets),
        Read::ReadKey(key) => log.read_key(key).await?.map(ReadResult::Key),
    })
}

impl ReadStream {
    /// Sends a read, or returns `None` if the stream can't take it. The receiver fails if the
    /// stream ends.
    fn send(&self, channel: &Channel, read: &Read) -> Option<oneshot::Receiver<ReadResult>> {
        let mut calls = lock(&self.0);
        if calls.may_open() {
            let (sender, requests) = mpsc::channel(UNANSWERED_MAX);
            let task = tokio::spawn(run(Arc::clone(&self.0), channel.clone(), requests));
            calls.requests = Some(sender);
            calls.task = Some(task.abort_handle());
        }
        calls.send(|request_id| ReadStreamRequest { request_id, read: Some(read.clone()) })
    }
}

async fn run(
    calls: Arc<Mutex<Calls<ReadStreamRequest, ReadResult>>>,
    channel: Channel,
    requests: mpsc::Receiver<ReadStreamRequest>,
) {
    let forwarding = async {
        let opened = log_client(channel).read_stream(ReceiverStream::new(requests)).await?;
        let mut responses = opened.into_inner();
        while let Some(ReadStreamResponse { request_id, result }) = responses.message().await? {
            answer(&calls, request_id, result);
        }
        Ok::<(), Status>(())
    };
    let ended = forwarding.await;
    let mut calls = lock(&calls);
    calls.is_unsupported = ended.is_err_and(|status| status.code() == Code::Unimplemented);
    calls.end();
}
