//! Runs the gRPC server on a listener, for both clients and other nodes.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::{peer_server, services};
use node_gateway::Gateway;
use node_runtime::env::{Listener, Socket};
use node_runtime::limits;
use node_service::RequestContext;

enum Protocol {
    Grpc,
    RaftStream,
}

/// Serves until the node stops. Calls in progress then get [`limits::CALLS_END_WITHIN`] to finish,
/// after which their connections are closed.
pub fn serve(
    listener: Listener,
    ctx: Arc<RequestContext>,
    gateway: Arc<Gateway>,
    stop: CancellationToken,
) {
    let routes = peer_server::add_to(services(ctx.clone(), gateway), &ctx, &stop);
    let server = tonic::transport::Server::builder()
        .initial_stream_window_size(limits::PEER_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::PEER_CONNECTION_WINDOW_BYTES)
        .max_frame_size(limits::FRAME_BYTES_MAX)
        .http2_max_header_list_size(limits::GRPC_METADATA_BYTES_MAX)
        .http2_keepalive_interval(Some(limits::KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(limits::KEEP_ALIVE_TIMEOUT))
        .layer(crate::date_header::layer(ctx.clock()))
        .layer(peer_server::node_check(&ctx))
        .add_routes(routes);
    let cut = CancellationToken::new();
    let cut_off = cut.clone();
    let raft_stop = stop.clone();
    // The acceptor limits the connections, and so those that have sent nothing yet.
    let sniffed = listener.incoming.map(sniff).buffer_unordered(usize::MAX);
    let incoming = sniffed.filter_map(move |sniffed| {
        std::future::ready(match sniffed {
            Ok((Protocol::Grpc, socket)) => {
                Some(Ok::<_, io::Error>(Connection(socket.until(&cut_off))))
            }
            Ok((Protocol::RaftStream, socket)) => {
                let serving = peer_server::frames::serve(socket, ctx.clone(), raft_stop.clone());
                let serving = cut_off.clone().run_until_cancelled_owned(serving);
                node_runtime::env::spawn(async move {
                    if let Some(Err(error)) = serving.await {
                        tracing::debug!(%error, "the Raft stream from a node has ended");
                    }
                });
                None
            }
            Err(error) => {
                tracing::debug!(%error, "a connection was not accepted");
                None
            }
        })
    });
    node_runtime::env::spawn(async move {
        let incoming = Box::pin(incoming);
        let stopped = stop.clone();
        let serving =
            server.serve_with_incoming_shutdown(incoming, async move { stopped.cancelled().await });
        let late = async {
            stop.cancelled().await;
            tokio::time::sleep(limits::CALLS_END_WITHIN).await;
        };
        tokio::select! {
            biased;
            served = serving => {
                if let Err(error) = served {
                    tracing::error!(%error, "the port is not served any more");
                }
            }
            () = late => {}
        }
        // Close the remaining connections, since client streams may never end on their own.
        cut.cancel();
    });
}

/// Tells the protocol by the first byte. In both, the client speaks first.
async fn sniff(socket: io::Result<Socket>) -> io::Result<(Protocol, Socket)> {
    let socket = socket?;
    let info = socket.info.clone();
    // Later reads are larger than the buffer, and so bypass it.
    let mut socket = BufReader::with_capacity(1, socket);
    let first = tokio::time::timeout(limits::LOGIN_WITHIN, socket.fill_buf()).await??;
    let is_raft = peer_server::frames::Preface::begins(first);
    let protocol = if is_raft { Protocol::RaftStream } else { Protocol::Grpc };
    Ok((protocol, Socket::new(socket).with_info(info)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_sends_nothing_is_closed() {
        let (_client, socket) = tokio::io::duplex(1);
        let error = sniff(Ok(Socket::new(socket))).await.err().map(|error| error.kind());
        assert_eq!(error, Some(io::ErrorKind::TimedOut));
    }
}
