//! Sends the loads of a connection, and the small appends that follow them, over one stream.
//!
//! A node up to release 0.4 lacks these calls. It gets a linearizable read for a load, and an
//! append that can succeed only as a retry, since it can't check a token.

use std::fmt;

use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use quipu_proto::status_of_error;
use quipu_proto::v1::command_stream_request::Call;
use quipu_proto::v1::command_stream_response::Result as Answer;
use quipu_proto::v1::commands_client::CommandsClient;
use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as ReadResult;
use quipu_proto::v1::{
    AppendAfterLoadRequest, AppendResponse, CommandStreamRequest, LoadResponse, ReadKeyRequest,
};
use tonic::{Code, Response, Status};

use crate::connections::{Channel, Connection};
use crate::shared_stream::{Reply, SharedStream, lock, unanswered};

pub(crate) type CommandStream = SharedStream<CommandStreamRequest, Reply<Answer>>;

/// The node in whose process a client runs. It takes loads and small appends without gRPC.
pub trait LocalNode: Send + Sync {
    /// The address that the node advertises.
    fn address(&self) -> &str;

    /// Serves a call with the client's login.
    fn serve(&self, call: Call) -> BoxFuture<'_, Answer>;
}

impl fmt::Debug for dyn LocalNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.address())
    }
}

impl Connection {
    /// Makes one attempt at a load. A response of the wrong kind has no page.
    pub(crate) async fn load(
        self,
        read: &ReadKeyRequest,
    ) -> Result<Response<LoadResponse>, Status> {
        // A load is idempotent, so it is sent again if the stream ends.
        match self.on_command_stream(|| Call::Load(read.clone())).await {
            Some(Ok(Answer::Loaded(loaded))) => return Ok(Response::new(loaded)),
            Some(Ok(Answer::Error(error))) => return Err(status_of_error(&error)),
            Some(Ok(Answer::Appended(_) | Answer::Tagged(_)) | Err(_)) | None => {}
        }
        if !lock(&self.streams.commands.0).is_unsupported {
            match Box::pin(client(self.channel.clone()).load(read.clone())).await {
                Err(status) if status.code() == Code::Unimplemented => {}
                loaded => return loaded,
            }
        }
        let read = Box::pin(self.read(Read::ReadKey(read.clone()))).await?;
        Ok(read.map(|result| match result {
            ReadResult::Key(page) => LoadResponse { page: Some(page), load_token: String::new() },
            _ => LoadResponse::default(),
        }))
    }

    /// Makes one attempt at the append that follows a load.
    pub(crate) async fn append_after_load(
        self,
        request: &AppendAfterLoadRequest,
    ) -> Result<Response<AppendResponse>, Status> {
        if request.is_small()
            && let Some(reply) = self.on_command_stream(|| Call::Append(request.clone())).await
        {
            return appended(reply?);
        }
        match Box::pin(client(self.channel.clone()).append_after_load(request.clone())).await {
            Err(status) if status.code() == Code::Unimplemented => {
                let mut append = request.append.clone().unwrap_or_default();
                append.expect_versions.iter_mut().for_each(|key| key.version = u64::MAX);
                Box::pin(self.append(&append)).await
            }
            appended => appended,
        }
    }

    /// Returns `None` if the call has had no effect, and must be a unary one.
    pub(crate) async fn on_command_stream(
        &self,
        call: impl FnOnce() -> Call,
    ) -> Option<Reply<Answer>> {
        if let Some(node) = &self.local {
            return Some(Ok(node.serve(call()).await));
        }
        let stream = &self.streams.commands;
        let with_id = |request_id| CommandStreamRequest { request_id, call: Some(call()) };
        let open = |requests| {
            let mut client = client(self.channel.clone());
            async move {
                match client.command_stream(requests).await {
                    Err(status) if status.code() == Code::Unimplemented => Ok(None),
                    opened => Ok(Some(
                        opened?.into_inner().map_ok(|answer| (answer.request_id, answer.result)),
                    )),
                }
            }
        };
        match stream.send_if_accepted(with_id, open)?.await {
            Ok(Ok(Answer::Error(error))) if stream.close_if_logged_out(&error) => None,
            reply => Some(reply.unwrap_or_else(|_| Err(unanswered()))),
        }
    }
}

/// Converts the answer to an append.
pub(crate) fn appended(answer: Answer) -> Result<Response<AppendResponse>, Status> {
    match answer {
        Answer::Appended(appended) => Ok(Response::new(appended)),
        Answer::Error(error) => Err(status_of_error(&error)),
        Answer::Loaded(_) | Answer::Tagged(_) => Err(unanswered()),
    }
}

fn client(channel: Channel) -> CommandsClient<Channel> {
    CommandsClient::new(channel).max_decoding_message_size(quipu_proto::MESSAGE_BYTES_MAX)
}
