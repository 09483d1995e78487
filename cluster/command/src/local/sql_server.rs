//! Finds the program `quipu-sql`, and runs it as the SQL server of a local cluster.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use local_nodes::health::admin_with;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use super::client_port::ClientPort;
use super::layout::{ClusterDir, Layout, NODE_CERTIFICATE};
use super::ports;
use super::processes::{ProcessId, ProcessState};
use super::start::LocalCluster;

const NAME: &str = "quipu-sql";
pub(super) const LOG_NAME: &str = "sql.log";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlServer {
    pub port: u16,
    process: ProcessId,
}

/// Looks at `$QUIPU_SQL`, or else beside this program and on the path.
pub fn program() -> anyhow::Result<PathBuf> {
    if let Some(named) = std::env::var_os("QUIPU_SQL") {
        return Ok(named.into());
    }
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(NAME));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|folder| folder.join(NAME));
    beside.into_iter().chain(on_path).find(|file| file.is_file()).context(
        "there is no `quipu-sql` beside quipu or on the path; install it too, in a clone by \
         `cargo install --locked --path sql`",
    )
}

impl SqlServer {
    /// Returns the layout's server if it runs, or else a new one that listens, at the `chosen` port
    /// or at its earlier one.
    pub async fn start(
        dir: &ClusterDir,
        layout: &Layout,
        chosen: Option<u16>,
    ) -> anyhow::Result<Self> {
        let known = layout.sql.as_ref();
        if let Some(running) = known.filter(|it| it.process.state() != ProcessState::Down) {
            if chosen.is_some_and(|port| port != running.port) {
                bail!("quipu-sql runs at port {}; `quipu cluster down` stops it", running.port);
            }
            return Ok(running.clone());
        }
        let kept = chosen.or(known.map(|it| it.port));
        ports::check_free(kept)?;
        let claim;
        let port = if let Some(port) = kept {
            port
        } else {
            claim = ClientPort::choose(ports::for_sql(layout.base_port()), &layout.ports())?;
            claim.number
        };
        let (address, log) = (format!("127.0.0.1:{port}"), dir.path().join(LOG_NAME));
        let mut command = Command::new(program()?);
        command.args(["serve", "--listen", &address, "--nodes", &layout.addresses().join(",")]);
        command.env_remove("QUIPU_TLS_AUTHORITY");
        if let Some(authority) = dir.authority() {
            let (certificate, key) = authority.files_of(NODE_CERTIFICATE);
            command.arg("--tls-authority").arg(authority.file());
            command.arg("--tls-certificate").arg(certificate).arg("--tls-key").arg(key);
        }
        let stderr =
            File::create(&log).with_context(|| format!("can't write {}", log.display()))?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).process_group(0);
        let mut child = command.spawn().context("can't start quipu-sql")?;
        for _ in 0..600 {
            if child.try_wait()?.is_some() {
                break;
            }
            if TcpStream::connect(&address).await.is_ok() {
                return Ok(Self { port, process: ProcessId::of(child.id())? });
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let _ = child.kill();
        bail!("quipu-sql has not started: {}", fs::read_to_string(log).unwrap_or_default().trim())
    }

    /// Tells the nodes of this server, for the console. Those of an older release refuse that.
    pub async fn register(&self, cluster: &LocalCluster) -> anyhow::Result<()> {
        let admin = admin_with(&cluster.layout.node(1)?.address(), cluster.dir.login()).await?;
        let setting = ("sql.address".to_owned(), format!("127.0.0.1:{}", self.port));
        Ok(admin.alter_cluster_settings([setting]).await.map(drop)?)
    }

    pub async fn stop(&self) {
        for signal in [Signal::TERM, Signal::KILL] {
            // This fails if the process has ended.
            let _ = self.process.signal(signal);
            self.process.wait_down(Duration::from_secs(10)).await;
        }
    }
}
