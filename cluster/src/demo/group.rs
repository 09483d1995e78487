//! The demo's consumer group: three `quipu consume` processes, one of which is killed.
//!
//! Their output is the group's history. They are separate processes so that SIGKILL leaves no
//! chance to commit or to leave the group. They exit with the demo, or after an idle timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::demo::TOPIC;
use crate::demo::history::{GroupHistory, GroupRead};
use crate::demo::progress::Progress;

const GROUP: &str = "demo";
const MEMBERS: usize = 3;

/// Session timeout, after which a dead member's partitions are reassigned.
const SESSION: &str = "3s";

/// If the demo itself is killed, its members exit after this long without a record.
const IDLE_EXIT: &str = "60s";

/// When a member is killed, in percent of the demo's duration.
const KILL_AT: u32 = 60;

/// Longest time that the kill is delayed until every member has printed a record.
const SHARED_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for the group to consume the remaining records.
const DONE_TIMEOUT: Duration = Duration::from_secs(30);

/// The member processes, which are killed on drop.
#[derive(Debug)]
pub(super) struct DemoGroup {
    members: Vec<Child>,
    printed: Arc<Printed>,
    killed: Option<usize>,
}

/// What all members have printed.
#[derive(Debug, Default)]
struct Printed {
    reads: Mutex<Vec<GroupRead>>,
    changed: Notify,
}

impl DemoGroup {
    pub(super) fn start(nodes: &[String]) -> anyhow::Result<DemoGroup> {
        let quipu = std::env::current_exe().context("can't find this program")?;
        let mut group = DemoGroup { members: Vec::new(), printed: Arc::default(), killed: None };
        for member in 1..=MEMBERS {
            let mut child = Command::new(&quipu)
                .args(["consume", TOPIC, "--group", GROUP, "--session", SESSION, "--quiet"])
                .args(["--idle-exit", IDLE_EXIT, "--format", r"%p %o\n"])
                .args(["--nodes", &nodes.join(",")])
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .kill_on_drop(true)
                .spawn()
                .context("can't start a consumer")?;
            let stdout = child.stdout.take().context("its stdout is a pipe")?;
            // The task ends when the process exits and its pipe closes.
            tokio::spawn(Arc::clone(&group.printed).collect_output(member, stdout));
            group.members.push(child);
        }
        Ok(group)
    }

    /// Kills one member once `KILL_AT` percent of `duration` have passed and every member has
    /// printed a record.
    pub(super) async fn kill_one(
        &mut self,
        started: Instant,
        duration: Duration,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        sleep_until(started + duration * KILL_AT / 100).await;
        let all_work = |reads: &[GroupRead]| {
            reads.iter().map(|read| read.member).collect::<BTreeSet<_>>().len() == MEMBERS
        };
        // After a timeout, a member is killed anyway.
        let _ = timeout(SHARED_TIMEOUT, self.printed.until(all_work)).await;
        let number = self.printed.reads().last().map_or(1, |read| read.member);
        let child = self.members.get_mut(number - 1).context("members are numbered from 1")?;
        child.kill().await.context("can't kill a consumer")?;
        self.killed = Some(number);
        let partitions = self.partitions_of(number);
        progress
            .log(&format!("killed consumer {number} (SIGKILL), which was reading {partitions}"));
        Ok(())
    }

    /// Waits until all records below `ends` were printed, and returns the group's history.
    pub(super) async fn finish(mut self, ends: &BTreeMap<u32, u64>) -> GroupHistory {
        let count = usize::try_from(ends.values().sum::<u64>()).unwrap_or(usize::MAX);
        let is_all = |reads: &[GroupRead]| {
            if reads.len() < count {
                return false;
            }
            let seen: BTreeSet<_> =
                reads.iter().map(|read| (read.partition, read.offset)).collect();
            let wanted = ends.iter().flat_map(|(at, end)| (0..*end).map(|offset| (*at, offset)));
            wanted.into_iter().all(|position| seen.contains(&position))
        };
        // After a timeout, the verdict reports the missing records.
        let _ = timeout(DONE_TIMEOUT, self.printed.until(is_all)).await;
        for member in &mut self.members {
            // This fails for the member that was killed earlier.
            let _ = member.start_kill();
        }
        let reads = std::mem::take(&mut *self.printed.reads());
        GroupHistory { reads, killed: self.killed.take() }
    }

    /// Describes the partitions whose latest record `member` printed.
    fn partitions_of(&self, member: usize) -> String {
        let reads = self.printed.reads();
        let last: BTreeMap<u32, usize> =
            reads.iter().map(|read| (read.partition, read.member)).collect();
        let had: Vec<String> = last
            .iter()
            .filter(|entry| *entry.1 == member)
            .map(|entry| entry.0.to_string())
            .collect();
        if had.is_empty() {
            "no partition".to_owned()
        } else {
            format!("partition {}", had.join(", "))
        }
    }
}

impl Printed {
    async fn collect_output(self: Arc<Self>, member: usize, stdout: ChildStdout) {
        let mut lines = BufReader::new(stdout).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let Some((partition, offset)) = parse_position(&line) else { continue };
            self.reads().push(GroupRead { member, partition, offset });
            self.changed.notify_one();
        }
    }

    async fn until(&self, is: impl Fn(&[GroupRead]) -> bool) {
        while !is(&self.reads()) {
            self.changed.notified().await;
        }
    }

    fn reads(&self) -> MutexGuard<'_, Vec<GroupRead>> {
        self.reads.lock()
    }
}

/// Parses a line into partition and offset. Returns `None` for an incomplete line of a killed
/// process.
fn parse_position(line: &str) -> Option<(u32, u64)> {
    let (partition, offset) = line.split_once(' ')?;
    Some((partition.parse().ok()?, offset.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_line_parses_as_a_position() {
        assert_eq!(parse_position("3 17"), Some((3, 17)));
        for line in ["", "3", "3 ", " 17", "3 17 4", "a b"] {
            assert_eq!(parse_position(line), None, "{line}");
        }
    }
}
