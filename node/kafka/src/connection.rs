//! One Kafka client. Its requests are taken in the order they come, and answered in that order, as
//! the protocol wants it; a bounded number is under way, and then no more is read.

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::api::{self, Answering, NotARequest};
use super::fetch::Fetches;
use super::frame::{self, FrameError};
use super::session::Session;
use node_runtime::env::Socket;
use node_runtime::limits;
use node_service::{Permit, RequestContext};

/// Why a client is not served any further.
#[derive(Debug, thiserror::Error)]
enum Ending {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Request(#[from] NotARequest),
}

/// Who is at the other end.
pub(super) struct Peer {
    /// "/address", as Kafka shows members of groups.
    pub(super) host: Arc<str>,
    pub(super) fetches: Fetches,
}

/// An answer to come.
struct UnderWay {
    answering: Answering,
    /// What its request takes until then.
    room: Vec<Permit>,
    /// It waits for other clients, and has nothing large in memory: a group of thousands that
    /// rebalances must not keep everybody else out.
    is_idle: bool,
}

pub(super) async fn serve(socket: Socket, ctx: Arc<RequestContext>) {
    let host = socket.line.address.map(|peer| format!("/{peer}")).unwrap_or_default().into();
    let peer = Arc::new(Peer { host, fetches: Fetches::default() });
    let session = Session::new(ctx.clone(), socket.line.clone());
    let (reader, writer) = tokio::io::split(socket);
    let (sender, answers) = mpsc::channel(limits::KAFKA_REQUESTS_UNDER_WAY_MAX);
    let stop = ctx.node_ctx.stop.clone();
    let reading = async {
        let ended = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            ended = read(reader, (&ctx, &peer), session, sender) => ended,
        };
        match ended {
            // Those who hang up in the middle are not worth a line.
            Ok(()) | Err(Ending::Frame(FrameError::Io(_))) => {}
            Err(ending) => {
                let from = peer.host.trim_start_matches('/');
                tracing::warn!(reason = %ending, from, "a Kafka client's connection is closed");
            }
        }
        // What was taken is answered all the same.
        std::future::pending::<()>().await;
    };
    let cut = async {
        stop.cancelled().await;
        sleep(limits::CALLS_END_WITHIN).await;
    };
    tokio::select! {
        () = reading => {}
        () = write(writer, &peer, answers) => {}
        () = cut => {}
    }
}

/// Takes requests until the client hangs up, has been idle for long, or sends what is none.
async fn read(
    mut reader: impl AsyncRead + Unpin,
    (ctx, peer): (&Arc<RequestContext>, &Arc<Peer>),
    mut session: Session,
    answers: mpsc::Sender<UnderWay>,
) -> Result<(), Ending> {
    while let Some(size) = next(&mut reader).await? {
        session.await_turn().await;
        let room = match session.is_stranger() {
            true if size > limits::BYTES_BEFORE_LOGIN_MAX => {
                return Err(NotARequest::Refused("a large request before a login".into()).into());
            }
            true => Vec::new(),
            false => room(ctx, size).await,
        };
        let message = timeout(limits::KAFKA_TRANSFER_MAX, frame::message(&mut reader, size));
        let message = message.await.map_err(|_| FrameError::CutShort)??;
        let is_idle =
            size <= limits::KAFKA_REQUEST_PREALLOCATED_BYTES && api::waits_for_members(&message);
        let answering = session.take(peer, message).await?;
        if answers.send(UnderWay { answering, room, is_idle }).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

/// The size of the next request; `None` where there is none, for a long time or at all.
async fn next(reader: &mut (impl AsyncRead + Unpin)) -> Result<Option<usize>, FrameError> {
    timeout(limits::KAFKA_IDLE_MAX, frame::size(reader)).await.unwrap_or(Ok(None))
}

/// Room for a request, BEFORE it is read: a large one takes that of several. Without it nothing is
/// read from this client, which is how Kafka holds clients back.
async fn room(ctx: &RequestContext, size: usize) -> Vec<Permit> {
    let count = size.div_ceil(quipu_proto::MESSAGE_BYTES_MAX).max(1);
    loop {
        match (0..count).map(|_| ctx.calls.take()).collect() {
            Ok(room) => return room,
            Err(_) => sleep(limits::KAFKA_ROOM_LOOK).await,
        }
    }
}

/// Writes answers until there are no more, or the client takes none.
async fn write(
    mut writer: impl AsyncWrite + Unpin,
    peer: &Peer,
    mut answers: mpsc::Receiver<UnderWay>,
) {
    while let Some(UnderWay { answering, mut room, is_idle }) = answers.recv().await {
        if is_idle {
            room.clear();
        }
        if let Some(answer) = answering.await {
            // See `api::hang_up`.
            if answer.is_empty() {
                break;
            }
            // TLS keeps what the socket does not take at once.
            let written = async {
                peer.fetches.write(&mut writer, &answer).await?;
                writer.flush().await
            };
            let written = timeout(limits::KAFKA_TRANSFER_MAX, written).await;
            if !matches!(written, Ok(Ok(()))) {
                return;
            }
        }
        drop(room);
    }
    drop(timeout(limits::KAFKA_TRANSFER_MAX, writer.shutdown()).await);
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_without_a_request_for_ten_minutes_is_let_go() {
        let (mut client, mut node) = tokio::io::duplex(64);
        client.write_all(&[0, 0, 0, 9]).await.expect("there is room");
        assert_eq!(next(&mut node).await.expect("a size"), Some(9));
        let begun = Instant::now();
        assert_eq!(next(&mut node).await.expect("no error"), None);
        assert_eq!(begun.elapsed().as_secs(), 10 * 60);
    }
}
