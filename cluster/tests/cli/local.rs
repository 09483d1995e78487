//! A local cluster that tests drive through the `quipu` command.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

/// A local cluster, stopped and deleted on drop.
pub(crate) struct LocalCluster {
    dir: PathBuf,
    port: u16,
}

/// A process that is killed on drop.
pub(crate) struct Running(pub(crate) Child);

impl LocalCluster {
    pub(crate) fn start(folder: &Path) -> LocalCluster {
        Self::with_nodes(folder, 1)
    }

    pub(crate) fn with_nodes(folder: &Path, count: u16) -> LocalCluster {
        // Another cluster's ports for clients may lie between the free ones.
        let mut choices = (0..100).map(|_| local_nodes::ports::free(count.into()).unwrap());
        let port = choices.find(|ports| ports.is_sorted_by(|a, b| a + 1 == *b)).unwrap()[0];
        let local = LocalCluster { dir: folder.join("quipu"), port };
        local.succeed(
            &["cluster", "up", "-n", &count.to_string(), "--base-port", &port.to_string()],
            "",
        );
        local
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Starts a command with piped stdin, stdout and stderr.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Child {
        let mut command = self.command(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
    }

    /// Starts a command that runs until it is killed, and prints to the test's output.
    pub(crate) fn background(&self, arguments: &[&str], variables: &[(&str, &str)]) -> Running {
        Running(self.command(arguments).envs(variables.iter().copied()).spawn().unwrap())
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quipu"));
        command.args(arguments).arg("--dir").arg(&self.dir).env_remove("QUIPU_NODES");
        command
    }

    pub(crate) fn run(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> Output {
        let mut child = self.spawn(arguments);
        // A command that reads no input may have exited already.
        drop(child.stdin.take().unwrap().write_all(input.as_ref()));
        child.wait_with_output().unwrap()
    }

    pub(crate) fn succeed(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> String {
        let output = self.run(arguments, input);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(crate) fn fail(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> String {
        let output = self.run(arguments, input);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

/// A port that no other test is given.
pub(crate) fn free_port() -> u16 {
    local_nodes::ports::free(1).unwrap()[0]
}

pub(crate) fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

impl Drop for Running {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.run(&["cluster", "down", "--delete-data"], "");
    }
}

#[test]
fn a_node_keeps_the_ports_that_its_base_gives_it_or_does_not_start() {
    let folder = tempfile::tempdir().unwrap();
    let local = LocalCluster::start(folder.path());
    let [api, kafka] = [200, 300].map(|distance| format!("127.0.0.1:{}", local.port + distance));
    let assert_ports = || {
        let status = local.succeed(&words("cluster status -o json"), "");
        let node: serde_json::Value = serde_json::from_str(&status).unwrap();
        assert_eq!([&node["api_address"], &node["kafka_address"]], [&api, &kafka]);
    };
    assert_ports();
    local.succeed(&words("cluster kill 1"), "");
    let other = std::net::TcpListener::bind(&api).unwrap();
    for command in ["cluster restart 1", "cluster up"] {
        let error = local.fail(&words(command), "");
        assert!(error.contains(&format!("port {} is in use", local.port + 200)), "{error}");
    }
    drop(other);
    local.succeed(&words("cluster restart 1"), "");
    assert_ports();
}
