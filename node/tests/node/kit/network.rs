//! A network between nodes on which a test can stall links and isolate nodes.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use node_runtime::env::{Disk, Env, Listener, Network, Socket};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

use super::direct::{form_cluster, start_in};
use super::{TestNode, env_with, free_port};

/// The current network faults. Nodes are identified by their addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct NetworkFaults {
    /// Pairs `(from, to)`: data on connections that `from` opened to `to` is held back in that
    /// direction.
    pub(crate) stalled: BTreeSet<(String, String)>,
    /// Nodes that can neither open nor accept connections. Their existing ones are closed.
    pub(crate) isolated: BTreeSet<String>,
}

impl NetworkFaults {
    fn is_stalled(&self, from: &str, to: &str) -> bool {
        self.stalled.contains(&(from.to_owned(), to.to_owned()))
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.isolated.contains(from) || self.isolated.contains(to)
    }
}

/// The loopback network of the node at `local_address`, subject to the test's faults.
struct FaultyNetwork {
    local_address: String,
    faults: watch::Sender<NetworkFaults>,
    tcp: Arc<dyn Network>,
}

impl Network for FaultyNetwork {
    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Listener>> {
        self.tcp.listen(address)
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>> {
        let local_address = self.local_address.clone();
        let faults = self.faults.subscribe();
        let connecting = self.tcp.connect(address.clone());
        Box::pin(async move {
            if faults.borrow().is_cut(&local_address, &address) {
                return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
            }
            let (mut read, mut write) = tokio::io::split(connecting.await?);
            let (near, far) = tokio::io::duplex(1 << 16);
            let (mut far_read, mut far_write) = tokio::io::split(far);
            let link = Link { from: local_address, to: address, faults };
            tokio::spawn(async move {
                tokio::select! {
                    () = link.clone().until_cut() => {}
                    () = forward(&mut far_read, &mut write, Some(link.clone())) => {}
                    () = forward(&mut read, &mut far_write, None) => {}
                }
            });
            Ok(Socket::new(near))
        })
    }
}

/// One direction of a connection between two nodes.
#[derive(Clone)]
struct Link {
    from: String,
    to: String,
    faults: watch::Receiver<NetworkFaults>,
}

impl Link {
    async fn until_cut(mut self) {
        drop(self.faults.wait_for(|faults| faults.is_cut(&self.from, &self.to)).await);
    }

    async fn until_flowing(&mut self) {
        drop(self.faults.wait_for(|faults| !faults.is_stalled(&self.from, &self.to)).await);
    }
}

/// Copies bytes until either side closes, and pauses while `link` is stalled.
async fn forward(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut link: Option<Link>,
) {
    let mut buffer = vec![0; 1 << 14];
    loop {
        let Ok(length @ 1..) = from.read(&mut buffer).await else { return };
        if let Some(link) = &mut link {
            link.until_flowing().await;
        }
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

/// Starts a cluster of `count` nodes whose connections are subject to `faults`.
pub(crate) async fn cluster_with_faults(
    root: &Path,
    faults: &watch::Sender<NetworkFaults>,
    count: u64,
) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for label in 1..=count {
        let port = free_port();
        let env = env_with(Disk::Directory(root.join(label.to_string())));
        let tcp = env.network.clone();
        let local_address = format!("127.0.0.1:{port}");
        let network = FaultyNetwork { local_address, faults: faults.clone(), tcp };
        let env = Env { network: Arc::new(network), ..env };
        nodes.push(start_in(label, port, env, &[]).await);
    }
    form_cluster(&nodes).await;
    nodes
}
