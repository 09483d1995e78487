//! A cluster of one real node, in the process of the test.

use node::Node;
use node::config::NodeConfig;
use node::env::Env;
use node::http::Readiness;
use node::metrics::Metrics;
use quipu_client::{Client, ClientConfig};
use tempfile::TempDir;
use tokio::sync::watch;

pub(crate) struct OneNode {
    pub(crate) address: String,
    node: Node,
    _folder: TempDir,
}

impl OneNode {
    pub(crate) async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let address = format!("127.0.0.1:{}", local_nodes::ports::free(1).unwrap()[0]);
        let config = NodeConfig {
            listen: address.parse().unwrap(),
            advertise: address.parse().unwrap(),
            data_dir: folder.path().to_owned(),
            ..NodeConfig::default()
        };
        let env = Env::real(folder.path().to_owned());
        let readiness = watch::Sender::new(Readiness::NotReady("starting".into()));
        let node = Node::start(config, env, Metrics::new(), readiness).await.unwrap();
        let client = Client::connect(ClientConfig::new([address.clone()])).await.unwrap();
        client.admin().init_cluster(std::slice::from_ref(&address)).await.unwrap();
        Self { address, node, _folder: folder }
    }

    pub(crate) async fn stop(self) {
        self.node.stop().await;
        self.node.close().await;
    }
}
