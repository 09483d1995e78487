//! The one-shot reads of a connection share a stream: a call for each costs both sides several
//! times as much.
//!
//! A read may always be sent twice. So one that gets no answer here, because the stream ended, is
//! full or unknown to the node, goes again as a call of its own, which also tells what is wrong.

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

/// Reads of one stream that may be unanswered: as many as a node takes.
const UNANSWERED_MAX: usize = 256;

/// The stream of one connection, open from the first read on.
#[derive(Debug, Default)]
pub(crate) struct ReadStream {
    line: Arc<Mutex<Line>>,
}

#[derive(Debug, Default)]
struct Line {
    /// To the stream that is open.
    open: Option<(mpsc::Sender<ReadStreamRequest>, AbortHandle)>,
    /// By request.
    unanswered: BTreeMap<u64, oneshot::Sender<Answered>>,
    last_request: u64,
    /// The node is of a build without such streams.
    is_unknown: bool,
}

impl Connection {
    /// Reads once. The answer is of the same kind as `read`, unless the node errs.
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

/// A read that waits at the node is given up by ending its call, which frees the node of it.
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
    /// Sends a read. `None`: it can't go by the stream. The answer fails when the stream ends.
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
            // Whoever asked may have given up.
            let _ = asker.send(answered);
        }
    }
    Ok(())
}

fn lock(line: &Mutex<Line>) -> MutexGuard<'_, Line> {
    line.lock().expect("no panic while the lock is held")
}
