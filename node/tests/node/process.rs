//! `quipud` as a child process: signals, exit codes, and the HTTP health endpoints.

use std::io::{BufRead, BufReader, PipeReader};
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use local_nodes::http::get;
use local_nodes::process::NodeProcess;
use node::config::NodeConfig;
use rustix::process::Signal;

use crate::kit::{free_port, quipud_command};

/// A running `quipud` whose log the test reads from a pipe.
struct Process {
    node: NodeProcess,
    /// The node's standard error; `None` once the test has closed it.
    log: Option<BufReader<PipeReader>>,
    _folder: tempfile::TempDir,
}

impl Process {
    fn start(http_listen: &str) -> Process {
        Process::start_with(http_listen, &[])
    }

    fn start_with(http_listen: &str, more: &[&str]) -> Process {
        let folder = tempfile::tempdir().unwrap();
        let mut command = quipud_command();
        command
            .args(["--node-id", "1", "--log-format", "json", "--http-listen", http_listen])
            .args(["--listen", &format!("127.0.0.1:{}", free_port())])
            .arg("--data-dir")
            .arg(folder.path().join("data"))
            .args(more);
        let (reader, writer) = std::io::pipe().unwrap();
        let mut node = NodeProcess::new(folder.path().join("stdout"));
        node.start_with_stderr(command, writer.into()).unwrap();
        Process { node, log: Some(BufReader::new(reader)), _folder: folder }
    }

    /// Reads the log up to a line that contains `text`.
    fn line_with(&mut self, text: &str) -> String {
        let mut seen = String::new();
        loop {
            let mut line = String::new();
            let length = self.log.as_mut().unwrap().read_line(&mut line).unwrap();
            assert!(length > 0, "the log ended without {text}:\n{seen}");
            if line.contains(text) {
                return line;
            }
            seen.push_str(&line);
        }
    }

    /// Reads the HTTP address from the JSON log line that announces it.
    fn http_address(&mut self) -> String {
        let line = self.line_with("listening for metrics and health");
        let (_, rest) = line.split_once("\"address\":\"").unwrap();
        rest.split_once('"').unwrap().0.to_owned()
    }

    /// Waits for the process to exit.
    fn exit_code(&mut self) -> Option<i32> {
        self.node.reap().unwrap().code()
    }
}

#[tokio::test]
async fn a_fresh_node_is_alive_but_not_ready_and_stops_on_sigterm_with_0() {
    let mut process = Process::start("127.0.0.1:0");
    let http = process.http_address();
    assert_eq!(get(&http, "/healthz").await.unwrap().0, 200);
    assert_eq!(get(&http, "/readyz").await.unwrap().0, 503);
    let metrics = get(&http, "/metrics").await.unwrap().1;
    assert!(metrics.contains("\nquipu_build_info{"), "{metrics}");
    assert!(metrics.contains("\nprocess_cpu_seconds_total "), "{metrics}");

    process.node.signal(Signal::TERM).unwrap();
    assert_eq!(process.exit_code(), Some(0));
}

#[tokio::test]
async fn a_node_whose_log_nobody_reads_any_more_lives_on() {
    let mut process = Process::start("127.0.0.1:0");
    let http = process.http_address();
    // Close the read end of the pipe, so that every further log write fails.
    process.log = None;
    assert_eq!(get(&http, "/healthz").await.unwrap().0, 200);
    process.node.signal(Signal::INT).unwrap();
    assert_eq!(process.exit_code(), Some(0));
}

#[tokio::test]
async fn ignored_signals_leave_the_node_running_and_sigquit_stops_it_gracefully() {
    let mut process = Process::start("127.0.0.1:0");
    let http = process.http_address();
    let idle = [Signal::HUP, Signal::USR1, Signal::USR2, Signal::PIPE, Signal::ALARM, Signal::XFSZ];
    for signal in idle {
        process.node.signal(signal).unwrap();
        if signal != Signal::PIPE {
            process.line_with("does nothing here");
        }
        assert_eq!(get(&http, "/healthz").await.unwrap().0, 200, "after {signal:?}");
    }
    process.node.signal(Signal::QUIT).unwrap();
    process.line_with("SIGQUIT");
    assert_eq!(process.exit_code(), Some(0));
}

#[test]
fn a_failed_start_prints_the_reason_even_with_logging_off() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut process = Process::start_with(&address, &["--log-level", "off"]);
    process.line_with(&format!("http-listen: cannot listen on {address}"));
    assert_eq!(process.exit_code(), Some(1));
}

#[tokio::test]
async fn a_node_that_cannot_join_reports_why_in_its_log_and_to_probes() {
    let unreachable = format!("127.0.0.1:{}", free_port());
    let mut process = Process::start_with("127.0.0.1:0", &["--join", &unreachable]);
    let http = process.http_address();
    let line = process.line_with("this node is not ready");
    for text in [&line, &get(&http, "/readyz").await.unwrap().1] {
        assert!(text.contains(&format!("can't join one: can't reach {unreachable}: ")), "{text}");
        assert!(text.contains("refused"), "{text}");
    }
}

#[test]
fn a_busy_http_port_is_named_and_ends_the_start_with_1() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut process = Process::start(&address);
    let line = process.line_with("cannot start");
    assert!(line.contains(&format!("http-listen: cannot listen on {address}")), "{line}");
    assert_eq!(process.exit_code(), Some(1));
}

/// Set in the environment of the child process that must panic.
const PANIC_HERE: &str = "QUIPU_TEST_PANIC_HERE";

#[test]
fn a_panic_in_any_task_is_logged_and_aborts_the_process() {
    if std::env::var_os(PANIC_HERE).is_some() {
        return panic_in_a_task();
    }
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "process::a_panic_in_any_task_is_logged_and_aborts_the_process"])
        .env(PANIC_HERE, "yes")
        .output()
        .unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.signal(), Some(Signal::ABORT.as_raw()), "{log}");
    assert!(log.contains("panic: planted"), "{log}");
    assert!(log.contains("process.rs"), "{log}");
}

/// Installs the logging and panic hook of `quipud`, then panics in a task, which tokio alone would
/// catch. Both are process-wide, so this runs only in a child process.
fn panic_in_a_task() {
    node::telemetry::install(&NodeConfig::default().log).unwrap();
    node::telemetry::abort_on_panic();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let task = runtime.spawn(async { panic!("planted") });
    let _: Result<(), _> = runtime.block_on(task);
}
