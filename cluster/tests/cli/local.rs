//! A local cluster that tests drive through the `quipu` command.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

/// A local cluster, stopped and deleted on drop.
pub(crate) struct LocalCluster {
    dir: PathBuf,
    port: u16,
}

impl LocalCluster {
    pub(crate) fn start(folder: &Path) -> LocalCluster {
        Self::with_nodes(folder, 1)
    }

    pub(crate) fn with_nodes(folder: &Path, count: u16) -> LocalCluster {
        let port = local_nodes::ports::free(count.into()).unwrap()[0];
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
        let mut command = Command::new(env!("CARGO_BIN_EXE_quipu"));
        command.args(arguments).arg("--dir").arg(&self.dir).env_remove("QUIPU_NODES");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().unwrap()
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

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.run(&["cluster", "down", "--delete-data"], "");
    }
}
