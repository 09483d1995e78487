//! Serves one connection. Requests are dispatched and answered in arrival order, as the protocol
//! requires. Reading pauses while the maximum number of requests is in flight.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use super::api::{self, PendingResponse, RequestError};
use super::fetch::Fetches;
use super::frame::{self, FrameError};
use super::session::Session;
use node_runtime::env::Socket;
use node_runtime::limits;
use node_service::{Permit, RequestContext};

/// The reason why a connection is closed.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// The per-connection state that handlers use.
pub(super) struct Peer {
    /// The client's address as "/address", which is how Kafka shows group members.
    pub(super) host: Arc<str>,
    pub(super) fetches: Fetches,
}

/// A request whose response is not written yet.
struct InFlight {
    pending: PendingResponse,
    /// The permits that the request holds, at most until its response is written.
    permits: Vec<Permit>,
    /// The request is small and waits for other clients, so it releases its permits early: a
    /// rebalance of thousands of members must not block all other requests.
    is_idle: bool,
    is_small_produce: bool,
    /// The request's part of the connection's limit, until its response is the next one.
    slots: Option<OwnedSemaphorePermit>,
}

pub(super) async fn serve(socket: Socket, ctx: Arc<RequestContext>) {
    let host = socket.info.address.map(|peer| format!("/{peer}")).unwrap_or_default().into();
    let peer = Arc::new(Peer { host, fetches: Fetches::default() });
    let session = Session::new(ctx.clone(), socket.info.clone());
    let (reader, writer) = tokio::io::split(socket);
    let reader = BufReader::with_capacity(limits::KAFKA_SMALL_PRODUCE_BYTES, reader);
    let writer = BufWriter::with_capacity(limits::KAFKA_SMALL_PRODUCE_BYTES, writer);
    let slots = usize::from(limits::KAFKA_SMALL_PRODUCES_PER_REQUEST);
    let (sender, responses) = mpsc::channel(limits::KAFKA_REQUESTS_IN_FLIGHT_MAX * slots);
    let stop = ctx.node_ctx.stop.clone();
    let reading = async {
        let ended = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            ended = read(reader, &ctx, &peer, session, sender) => ended,
        };
        match ended {
            // A client that disconnects in mid-request is not worth logging.
            Ok(()) | Err(ConnectionError::Frame(FrameError::Io(_))) => {}
            Err(ending) => {
                let from = peer.host.trim_start_matches('/');
                tracing::warn!(reason = %ending, from, "a Kafka client's connection is closed");
            }
        }
        // Let the writer finish the responses to the requests that were already read.
        std::future::pending::<()>().await;
    };
    let cut = async {
        stop.cancelled().await;
        sleep(limits::CALLS_END_WITHIN).await;
    };
    tokio::select! {
        () = reading => {}
        _ = write(writer, &peer, responses) => {}
        () = cut => {}
    }
}

/// Reads and dispatches requests until the client disconnects, is idle too long, or sends an
/// invalid request.
async fn read(
    mut reader: impl AsyncRead + Unpin,
    ctx: &Arc<RequestContext>,
    peer: &Arc<Peer>,
    mut session: Session,
    responses: mpsc::Sender<InFlight>,
) -> Result<(), ConnectionError> {
    let window = Arc::new(Semaphore::new(responses.max_capacity()));
    while let Some(size) = next(&mut reader).await? {
        session.await_quota().await;
        let mut permits = if session.is_unauthenticated() {
            if size > limits::BYTES_BEFORE_LOGIN_MAX {
                return Err(RequestError::Refused("a large request before a login".into()).into());
            }
            Vec::new()
        } else {
            acquire_permits(ctx, size).await
        };
        let message = timeout(limits::KAFKA_TRANSFER_MAX, frame::message(&mut reader, size));
        let message = message.await.map_err(|_| FrameError::CutShort)??;
        let is_idle =
            size <= limits::KAFKA_REQUEST_PREALLOCATED_BYTES && api::waits_for_members(&message);
        let is_small_produce =
            size <= limits::KAFKA_SMALL_PRODUCE_BYTES && api::is_produce(&message);
        let pending = session.handle(peer, message).await?;
        // A deep queue releases its permits, or a few dozen producers could hold all of the node's.
        let queued = responses.max_capacity() - responses.capacity();
        if is_small_produce && queued >= limits::KAFKA_REQUESTS_IN_FLIGHT_MAX {
            permits.clear();
        }
        let slots = if is_small_produce { 1 } else { limits::KAFKA_SMALL_PRODUCES_PER_REQUEST };
        let slots = window.clone().acquire_many_owned(slots.into()).await.ok();
        let request = InFlight { pending, permits, is_idle, is_small_produce, slots };
        if responses.send(request).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

/// Reads the size of the next request. Returns `None` on disconnect or after the idle timeout.
async fn next(reader: &mut (impl AsyncRead + Unpin)) -> Result<Option<usize>, FrameError> {
    timeout(limits::KAFKA_IDLE_MAX, frame::size(reader)).await.unwrap_or(Ok(None))
}

/// Acquires permits BEFORE a request is read, several for a large one. Nothing is read from the
/// client meanwhile, which is how Kafka applies backpressure.
async fn acquire_permits(ctx: &RequestContext, size: usize) -> Vec<Permit> {
    let count = size.div_ceil(quipu_proto::MESSAGE_BYTES_MAX).max(1);
    loop {
        match (0..count).map(|_| ctx.calls.take()).collect() {
            Ok(permits) => return permits,
            Err(_) => sleep(limits::KAFKA_PERMIT_POLL).await,
        }
    }
}

/// Writes responses until there are no more. Returns `None` if a write fails or times out.
async fn write(
    mut writer: impl AsyncWrite + Unpin,
    peer: &Peer,
    mut responses: mpsc::Receiver<InFlight>,
) -> Option<()> {
    while let Some(mut request) = responses.recv().await {
        request.slots.take();
        if request.is_idle {
            request.permits.clear();
        }
        // One sync completes many small appends, whose responses then share a system call.
        let ready = request.is_small_produce.then(|| (&mut request.pending).now_or_never());
        let response = match ready.flatten() {
            Some(response) => response,
            None => {
                in_time(writer.flush()).await?;
                request.pending.await
            }
        };
        match response {
            // An empty frame closes the connection; see `api::hang_up`.
            Some(response) if response.is_empty() => break,
            Some(response) => in_time(peer.fetches.write(&mut writer, &response)).await?,
            None => {}
        }
        if responses.is_empty() {
            in_time(writer.flush()).await?;
        }
    }
    in_time(writer.shutdown()).await
}

async fn in_time(write: impl Future<Output = std::io::Result<()>>) -> Option<()> {
    timeout(limits::KAFKA_TRANSFER_MAX, write).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_is_idle_for_ten_minutes_is_disconnected() {
        let (mut client, mut node) = tokio::io::duplex(64);
        client.write_all(&[0, 0, 0, 9]).await.expect("there is room");
        assert_eq!(next(&mut node).await.expect("a size"), Some(9));
        let begun = Instant::now();
        assert_eq!(next(&mut node).await.expect("no error"), None);
        assert_eq!(begun.elapsed().as_secs(), 10 * 60);
    }
}
