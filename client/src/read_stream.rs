//! Multiplexes the one-shot reads of a connection over one stream, because a separate call for each
//! costs both sides several times as much.
//!
//! Reads are idempotent. So if the stream has ended, is full or is unsupported by the node, the
//! read is resent as a unary call, which also reports the actual error.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as Answered;
use quipu_proto::v1::{ReadStreamRequest, ReadStreamResponse};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

use crate::connections::Channel;
use crate::connections::Connection;
use crate::read::log_client;

/// Limit on the reads in flight on one stream, equal to the node's limit.
const UNANSWERED_MAX: usize = 256;

/// The read stream of one connection, opened by the first read.
#[derive(Debug, Default)]
pub(crate) struct ReadStream {
    line: Arc<Mutex<Line>>,
}

#[derive(Debug, Default)]
struct Line {
    /// The request sender and the task of the open stream.
    open: Option<(mpsc::Sender<ReadStreamRequest>, AbortHandle)>,
    /// The waiting callers, by request id.
    unanswered: BTreeMap<u64, oneshot::Sender<Answered>>,
    last_request: u64,
    /// The node is too old to support read streams.
    is_unknown: bool,
}

impl Connection {
    /// Performs one read. A correct node returns the same kind of response as `read`.
    pub(crate) async fn read(self, read: Read) -> Result<Response<Answered>, Status> {
        let answer = match waits(&read) {
            true => None,
            false => self.reads.ask(&self.channel, &read),
        };
        let answered = match answer {
            Some(answer) => answer.await.ok(),
            None => None,
        };
        match answered {
            Some(Answered::Error(error)) => Err(quipu_proto::status_of_error(&error)),
            Some(answered) => Ok(Response::new(answered)),
            None => alone(self.channel, read).await,
        }
    }
}

/// Whether the read long-polls. Those use unary calls, so that cancelling one frees the node.
fn waits(read: &Read) -> bool {
    matches!(read, Read::Fetch(fetch) if fetch.max_wait_ms > 0)
}

async fn alone(channel: Channel, read: Read) -> Result<Response<Answered>, Status> {
    let mut log = log_client(channel);
    Ok(match read {
        Read::Fetch(fetch) => log.fetch(fetch).await?.map(Answered::Fetched),
        Read::ListOffsets(list) => log.list_offsets(list).await?.map(Answered::Offsets),
        Read::ReadKey(key) => log.read_key(key).await?.map(Answered::Key),
    })
}

impl ReadStream {
    /// Sends a read, or returns `None` if the stream can't take it. The receiver fails if the
    /// stream ends.
    fn ask(&self, channel: &Channel, read: &Read) -> Option<oneshot::Receiver<Answered>> {
        let mut line = lock(&self.line);
        if line.is_unknown || line.unanswered.len() >= UNANSWERED_MAX {
            return None;
        }
        line.last_request += 1;
        let request_id = line.last_request;
        let (requests, _) = line.open.get_or_insert_with(|| self.open(channel));
        requests.try_send(ReadStreamRequest { request_id, read: Some(read.clone()) }).ok()?;
        let (asker, answer) = oneshot::channel();
        line.unanswered.insert(request_id, asker);
        Some(answer)
    }

    fn open(&self, channel: &Channel) -> (mpsc::Sender<ReadStreamRequest>, AbortHandle) {
        let (sender, requests) = mpsc::channel(UNANSWERED_MAX);
        let (line, channel) = (Arc::clone(&self.line), channel.clone());
        let task = tokio::spawn(async move {
            let ended = pass_answers(&line, channel, requests).await;
            let mut line = lock(&line);
            line.is_unknown = ended.is_err_and(|status| status.code() == Code::Unimplemented);
            line.open = None;
            line.unanswered.clear();
        });
        (sender, task.abort_handle())
    }
}

impl Drop for ReadStream {
    fn drop(&mut self) {
        if let Some((_, task)) = lock(&self.line).open.take() {
            task.abort();
        }
    }
}

async fn pass_answers(
    line: &Mutex<Line>,
    channel: Channel,
    requests: mpsc::Receiver<ReadStreamRequest>,
) -> Result<(), Status> {
    let opened = log_client(channel).read_stream(ReceiverStream::new(requests)).await?;
    let mut answers = opened.into_inner();
    while let Some(ReadStreamResponse { request_id, result }) = answers.message().await? {
        let asker = lock(line).unanswered.remove(&request_id);
        if let (Some(asker), Some(answered)) = (asker, result) {
            // The caller may have given up.
            let _ = asker.send(answered);
        }
    }
    Ok(())
}

fn lock(line: &Mutex<Line>) -> MutexGuard<'_, Line> {
    line.lock().expect("no panic while the lock is held")
}
