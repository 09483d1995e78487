//! A test cluster of `quipud` processes with certificates, killed on drop.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use local_nodes::authority::Authority;
use local_nodes::cluster::{self, Member};
use quipu_client::access::{Changes, NewUser, Rule, allow};
use quipu_client::{Client, ClientConfig, ConnectOptions, NewTopic};

/// The password of every user. Its first word must not appear in any output.
pub(crate) const PASSWORD: &str = "MARKED secret";

const WAIT_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Member>,
    pub(crate) authority: Authority,
    /// Environment variables for nodes that are started from now on.
    pub(crate) variables: Vec<(&'static str, &'static str)>,
    pub(crate) folder: tempfile::TempDir,
}

/// Polls until `poll` returns a value. Panics with `what` after a minute.
pub(crate) async fn until<T>(what: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let found = async {
        loop {
            match poll().await {
                Some(found) => return found,
                None => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    };
    tokio::time::timeout(WAIT_MAX, Box::pin(found)).await.expect(what)
}

/// Parses allow rules such as "read topic:a, write topic:b".
pub(crate) fn rules(user: &str, text: &str) -> Vec<Rule> {
    text.split(", ")
        .filter_map(|rule| rule.split_once(' '))
        .map(|rule| allow(user, rule.0, rule.1))
        .collect()
}

pub(crate) async fn add_user(owner: &Client, name: &str, add_rules: Vec<Rule>) {
    let set_users = vec![NewUser { name: name.into(), password: PASSWORD.into() }];
    let changes =
        Changes { remove_users: vec![name.into()], set_users, add_rules, ..Changes::default() };
    owner.access().change(changes).await.unwrap();
}

impl Cluster {
    /// Starts `count` nodes with `mode` as their `--security`, and creates a topic `orders` of
    /// three partitions. The returned client has all permissions.
    pub(crate) async fn start(
        count: u16,
        mode: &str,
        variables: &[(&'static str, &'static str)],
    ) -> (Cluster, Client) {
        let folder = tempfile::tempdir().unwrap();
        let nodes = Member::all(folder.path(), count.into()).unwrap();
        let authority = Authority(folder.path().join("tls"));
        let mut cluster = Cluster { nodes, authority, variables: variables.into(), folder };
        cluster.certify("owner", 365);
        for index in 0..count.into() {
            cluster.certify(&format!("node-{}", index + 1), 365);
            cluster.launch(index, mode);
        }
        Box::pin(cluster::form(&cluster.nodes)).await.unwrap();
        cluster.healthy().await;
        let owner = cluster.client(cluster.nodes[0].login.clone()).await;
        owner.admin().create_topic(NewTopic::new("orders", 3)).await.unwrap();
        (cluster, owner)
    }

    pub(crate) fn certify(&self, name: &str, days: u32) {
        self.authority.issue(name, &["127.0.0.1".to_owned()], days).unwrap();
    }

    pub(crate) fn quipud(&self, index: usize, mode: &str) -> Command {
        let node @ Member { id, kafka, api, .. } = &self.nodes[index];
        let arguments = format!(
            "--kafka-listen {kafka} --security {mode} --tls-authority tls/authority.pem \
             --tls-certificate tls/node-{id}.pem --tls-key tls/node-{id}.key --api-listen {api}"
        );
        let mut command =
            node.command(&Path::new(env!("CARGO_BIN_EXE_quipu")).with_file_name("quipud"));
        command.args(arguments.split(' ')).envs(self.variables.clone()).current_dir(&self.folder);
        command
    }

    fn launch(&mut self, index: usize, mode: &str) {
        let command = self.quipud(index, mode);
        self.nodes[index].process.start(command).unwrap();
        self.nodes[index].login = if mode == "off" {
            ConnectOptions::default()
        } else {
            self.authority.login_of("owner")
        };
    }

    /// Stops a node gracefully, restarts it, and waits until the cluster is healthy.
    pub(crate) async fn restart(&mut self, index: usize, mode: &str) {
        self.nodes[index].process.stop(WAIT_MAX).await.unwrap();
        self.launch(index, mode);
        self.healthy().await;
    }

    async fn healthy(&self) {
        Box::pin(cluster::wait_healthy(&self.nodes)).await.unwrap();
    }

    pub(crate) fn tls(&self) -> ConnectOptions {
        ConnectOptions::default().tls(self.authority.file())
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        cluster::addresses(&self.nodes)
    }

    pub(crate) async fn client(&self, login: ConnectOptions) -> Client {
        Client::connect_with(ClientConfig::new(self.addresses()), login).await.unwrap()
    }

    /// Runs `quipu` in the cluster's directory. Returns its exit code, and its stdout and stderr.
    pub(crate) fn quipu(&self, arguments: &str) -> (i32, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quipu"));
        command
            .args(arguments.split(' '))
            .current_dir(&self.folder)
            .env("HOME", self.folder.path());
        command.env("QUIPU_NODES", &self.nodes[0].grpc).env_remove("XDG_CONFIG_HOME");
        let ran = command.env("QUIPU_PASSWORD", PASSWORD).output().unwrap();
        (ran.status.code().unwrap(), String::from_utf8([ran.stdout, ran.stderr].concat()).unwrap())
    }

    /// Returns the combined log of all nodes.
    pub(crate) fn log(&self) -> String {
        self.nodes.iter().map(|node| node.process.log()).collect()
    }
}
