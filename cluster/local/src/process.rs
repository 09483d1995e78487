//! Runs `quipud` as a child process of a test. No process outlives its test.
//!
//! The nodes of `quipu cluster up` must outlive that command; see `local/processes.rs`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, set_parent_process_death_signal, waitid,
};
use tokio::time::{Instant, sleep, timeout};

const POLL: Duration = Duration::from_millis(20);

/// The number of log lines shown with a failure.
const LOG_LINES: usize = 25;

/// One node's process and log file. The node can be started again, and is killed on drop.
///
/// Invariant: `child` has not been reaped, so a signal can't reach another process with its pid.
#[derive(Debug)]
pub struct NodeProcess {
    log_file: PathBuf,
    child: Option<Child>,
}

/// A command for the binary `quipud` that inherits no setting from the environment.
pub fn command(quipud: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(quipud);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("QUIPUD_") {
            command.env_remove(name);
        }
    }
    command
}

impl NodeProcess {
    /// A node that is down. Every start appends to `log_file`.
    pub fn new(log_file: PathBuf) -> Self {
        Self { log_file, child: None }
    }

    /// Starts a node that is down. The kernel kills it when the calling THREAD ends, so that a
    /// killed test leaves no port or mount in use.
    pub fn start(&mut self, command: Command) -> anyhow::Result<()> {
        self.start_with_stderr(command, self.open_log()?.into())
    }

    /// Like [`Self::start`], but only standard output goes to the log file.
    #[allow(unsafe_code, reason = "the standard library can't set a parent-death signal")]
    pub fn start_with_stderr(&mut self, mut command: Command, stderr: Stdio) -> anyhow::Result<()> {
        ensure!(!self.is_up(), "the node is up already");
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
        // A separate process group keeps Ctrl-C from reaching the node.
        command.stdin(Stdio::null()).stdout(self.open_log()?).stderr(stderr).process_group(0);
        let child = command.spawn();
        let program = command.get_program().display();
        self.child = Some(child.with_context(|| format!("can't start {program}"))?);
        Ok(())
    }

    /// Polls until `probe` succeeds. Fails with the probe's last error and the end of the log if
    /// the process exits first, or after `limit`.
    pub async fn wait_until<T>(
        &self,
        limit: Duration,
        mut probe: impl AsyncFnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + limit;
        loop {
            let error = match probe().await {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            if !self.is_up() || self.has_exited() {
                bail!("the process has ended: {error:#}; its log ends with:\n{}", self.log_end());
            }
            if Instant::now() >= deadline {
                bail!("after {limit:.0?}: {error:#}; its log ends with:\n{}", self.log_end());
            }
            sleep(POLL).await;
        }
    }

    /// Sends a signal without waiting for its effect. Fails if the node is down.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let child = self.child.as_ref().context("the node is down")?;
        kill_process(Pid::from_child(child), signal).context("can't signal the node")
    }

    /// Stops the node gracefully, with SIGTERM. Fails if that takes longer than `limit`.
    pub async fn stop(&mut self, limit: Duration) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let exit = async {
            while !self.has_exited() {
                sleep(POLL).await;
            }
        };
        timeout(limit, exit).await.context("the node does not stop")?;
        self.reap()
    }

    /// Kills the node with SIGKILL and reaps it, unless it is down.
    pub fn kill(&mut self) {
        // Both calls fail only if the node is down.
        let _ = self.signal(Signal::KILL).and_then(|()| self.reap());
    }

    /// Blocks until the process exits. The node is down afterwards.
    pub fn reap(&mut self) -> anyhow::Result<ExitStatus> {
        self.child.take().context("the node is down")?.wait().context("can't wait for the node")
    }

    /// Whether the node was started and has not been reaped since.
    pub fn is_up(&self) -> bool {
        self.child.is_some()
    }

    /// Whether the process has exited, and waits to be reaped.
    pub fn has_exited(&self) -> bool {
        let Some(child) = &self.child else { return false };
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(Pid::from_child(child)), options), Ok(Some(_)))
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The whole log, over all starts.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log_file).unwrap_or_default()).into_owned()
    }

    /// The last lines of the log.
    pub fn log_end(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }

    fn open_log(&self) -> anyhow::Result<File> {
        let log = File::options().create(true).append(true).open(&self.log_file);
        log.with_context(|| format!("can't write {}", self.log_file.display()))
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
