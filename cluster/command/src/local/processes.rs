//! Starts node processes that outlive the command, identifies them later, and signals them.
//!
//! A pid may be reused before the next command runs, so a process is identified by pid, start time
//! and boot id. Signals go through a pidfd that is opened before the identity check, so the pid
//! can't be reused between the check and the signal. This reads /proc and works only on Linux.

use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use procfs::process::{Process, Stat};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Interval between checks whether a process has exited.
const POLL: Duration = Duration::from_millis(20);

/// The identity of a process, which stays unique even if its pid is reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: u32,
    /// Clock ticks between boot and the process's start (proc(5), stat, field 22).
    started_ticks: u64,
    /// Changes with every boot of the machine.
    boot_id: String,
}

/// The current state of a recorded process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessState {
    Running,
    /// Stopped by SIGSTOP.
    Paused,
    /// Exited. Another process may have its pid.
    Down,
}

/// The arguments for starting one node.
#[derive(Debug, Clone)]
pub struct NodeCommand {
    pub quipud: PathBuf,
    pub node_id: u64,
    pub listen: String,
    pub http_listen: String,
    /// The Kafka listener's address, or `None` to disable it.
    pub kafka_listen: Option<String>,
    pub api_listen: Option<String>,
    pub data_dir: PathBuf,
    pub log_file: PathBuf,
    /// Addresses of the cluster's nodes.
    pub join: Vec<String>,
    /// The CA, if the cluster is secure.
    pub authority: Option<local_nodes::authority::Authority>,
}

impl NodeCommand {
    /// Starts the node in its own process group, so that Ctrl-C at the terminal doesn't reach it.
    /// The process keeps running if the caller drops the `Child`.
    pub fn spawn(&self) -> anyhow::Result<(ProcessId, Child)> {
        fs::create_dir_all(&self.data_dir)
            .with_context(|| format!("can't make the folder {}", self.data_dir.display()))?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log_file)
            .with_context(|| format!("can't write {}", self.log_file.display()))?;
        let kafka = self.kafka_listen.iter();
        let mut command = Command::new(&self.quipud);
        if let Some(authority) = &self.authority {
            let (certificate, key) = authority.files_of(super::layout::NODE_CERTIFICATE);
            command.args(["--security", "closed", "--tls-authority"]).arg(authority.file());
            command.arg("--tls-certificate").arg(certificate).arg("--tls-key").arg(key);
        }
        let child = command
            .args(["--node-id", &self.node_id.to_string()])
            .args(["--listen", &self.listen])
            // Explicit, to override an environment variable meant for another node.
            .args(["--advertise", &self.listen])
            .args(["--http-listen", &self.http_listen])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--join", &self.join.join(",")])
            .args(kafka.flat_map(|listen| ["--kafka-listen", listen, "--kafka-advertise", listen]))
            .args(self.api_listen.iter().flat_map(|listen| ["--api-listen", listen]))
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("can't share the log file")?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("can't start {}", self.quipud.display()))?;
        match ProcessId::of(child.id()) {
            Ok(process) => Ok((process, child)),
            Err(error) => {
                let mut child = child;
                // A process that can't be identified later must not be left running.
                let _ = child.kill();
                let _ = child.wait();
                Err(error)
            }
        }
    }
}

impl ProcessId {
    /// Records the identity of a running process.
    pub fn of(pid: u32) -> anyhow::Result<ProcessId> {
        let stat = stat(pid).with_context(|| format!("process {pid} has ended"))?;
        Ok(ProcessId { pid, started_ticks: stat.starttime, boot_id: boot_id()? })
    }

    /// What the process does at this moment.
    pub fn state(&self) -> ProcessState {
        let Some(stat) = stat(self.pid) else { return ProcessState::Down };
        if !self.is_same(&stat) {
            return ProcessState::Down;
        }
        state_of(stat.state, stat.num_threads)
    }

    /// Returns the process's executable, if the process is alive and the file still exists.
    pub fn file(&self) -> Option<PathBuf> {
        let file = Process::new(i32::try_from(self.pid).ok()?).ok()?.exe().ok()?;
        Some(file).filter(|file| self.state() != ProcessState::Down && file.is_file())
    }

    /// Sends a signal to this process and to no other. Fails if it has ended.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.with_context(|| format!("{} is no process number", self.pid))?;
        let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else {
            bail!("process {} has ended", self.pid);
        };
        // Check AFTER opening the pidfd, so that the checked process is the one that gets the
        // signal.
        if self.state() == ProcessState::Down {
            bail!("process {} has ended", self.pid);
        }
        pidfd_send_signal(&handle, signal)
            .with_context(|| format!("can't signal process {}", self.pid))
    }

    /// Waits until the process has exited. Returns `false` on timeout.
    pub async fn wait_down(&self, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        while self.state() != ProcessState::Down {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL).await;
        }
        true
    }

    fn is_same(&self, stat: &Stat) -> bool {
        stat.starttime == self.started_ticks
            && boot_id().is_ok_and(|boot_id| boot_id == self.boot_id)
    }
}

/// Reads `/proc/PID/stat`, or returns `None` if the process does not exist.
fn stat(pid: u32) -> Option<Stat> {
    Process::new(i32::try_from(pid).ok()?).ok()?.stat().ok()
}

fn state_of(state: char, threads: i64) -> ProcessState {
    match state {
        // The main thread can exit before the others, which still hold files and ports.
        'Z' if threads > 1 => ProcessState::Running,
        'Z' | 'X' | 'x' => ProcessState::Down,
        'T' => ProcessState::Paused,
        _ => ProcessState::Running,
    }
}

fn boot_id() -> anyhow::Result<String> {
    let id = procfs::sys::kernel::random::boot_id().context("local clusters need Linux")?;
    Ok(id.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Sleeper(Child);

    impl Sleeper {
        fn start() -> Sleeper {
            Sleeper(Command::new("sleep").arg("600").spawn().unwrap())
        }
    }

    impl Drop for Sleeper {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[tokio::test]
    async fn a_process_can_be_paused_resumed_and_killed() {
        let mut sleeper = Sleeper::start();
        let process = ProcessId::of(sleeper.0.id()).unwrap();
        assert_eq!(process.state(), ProcessState::Running);
        process.signal(Signal::STOP).unwrap();
        while process.state() != ProcessState::Paused {
            tokio::task::yield_now().await;
        }
        process.signal(Signal::CONT).unwrap();
        process.signal(Signal::KILL).unwrap();
        assert!(process.wait_down(Duration::from_secs(10)).await);
        sleeper.0.wait().unwrap();
        assert_eq!(process.state(), ProcessState::Down);
        assert!(process.signal(Signal::KILL).is_err());
    }

    #[test]
    fn a_process_has_ended_when_its_last_thread_has() {
        assert_eq!(state_of('Z', 3), ProcessState::Running);
        assert_eq!(state_of('Z', 1), ProcessState::Down);
        assert_eq!(
            (state_of('S', 1), state_of('T', 3)),
            (ProcessState::Running, ProcessState::Paused)
        );
    }

    #[test]
    fn a_process_with_the_same_number_but_another_start_gets_no_signal() {
        let sleeper = Sleeper::start();
        let real = ProcessId::of(sleeper.0.id()).unwrap();
        let earlier = ProcessId { started_ticks: real.started_ticks - 1, ..real.clone() };
        let other_boot = ProcessId { boot_id: "another".to_owned(), ..real.clone() };
        for stale in [earlier, other_boot] {
            assert_eq!(stale.state(), ProcessState::Down);
            assert!(stale.signal(Signal::KILL).is_err());
        }
        assert_eq!(real.state(), ProcessState::Running);
    }
}
