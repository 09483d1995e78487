//! The `quipud` process: loads the configuration and runs one node until a signal or a failure.
//!
//! The exit code is 0 after a graceful stop; 1 if the node could not start, failed, or did not
//! finish stopping; 2 if the command line, environment or configuration file is invalid; and 3 if
//! the node was removed from its cluster. The node itself is in the library.

mod allocator;
mod dev;
mod recover;

use std::convert::Infallible;
use std::future::Future;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use node::config::{self, ConfigError, Loaded, NodeConfig};
use node::env::Env;
use node::http::{self, Readiness, Sources};
use node::metrics::{Exposition, Metrics};
use node::storage::segments::inspect;
use node::version::Release;
use node::{Node, limits, signals, telemetry, version};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

const EXIT_FAILURE: u8 = 1;
const EXIT_USAGE: u8 = 2;
const EXIT_REMOVED: u8 = 3;

/// Why a running node exited.
#[derive(Debug, PartialEq, Eq)]
enum ExitReason {
    /// A signal arrived, and the node stopped gracefully.
    Stopped,
    /// A signal arrived, but the stop exceeded its timeout.
    StopTimedOut,
    /// A second signal arrived during the stop.
    Interrupted,
    /// The node failed for the given reason.
    Failed(String),
    /// The node was removed from its cluster, so a restart would end the same way.
    Removed(String),
}

fn main() -> ExitCode {
    allocator::configure();
    let mut loaded = match config::load(std::env::args_os(), std::env::vars_os()) {
        Ok(loaded) => loaded,
        Err(ConfigError::CommandLine(error)) => {
            // clap also reports --help and --version as errors, with exit code 0. A failure to
            // print is ignored, because the exit code still carries the result.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE));
        }
        Err(error) => return usage_error(&error),
    };
    if let Some(release) = std::env::var_os(version::ACT_AS_VARIABLE) {
        match Release::acting_as(&release.to_string_lossy()) {
            Ok(release) => loaded.config.release = release,
            Err(error) => return usage_error(&error),
        }
    }
    if let Some(document) = loaded.generate {
        return print(&document.bytes());
    }
    if loaded.print_versions {
        return print(format!("{}\n", loaded.config.release.to_json()).as_bytes());
    }
    if let Some(file) = &loaded.print_segment {
        return print_segment(file);
    }
    if loaded.print_config {
        return print(loaded.to_toml().as_bytes());
    }
    if let Some(yes) = loaded.recover {
        let recovered = recover::run(&loaded.config, yes);
        let failure =
            recovered.inspect_err(|error| drop(writeln!(io::stderr(), "quipud: {error:#}")));
        exit_without_destructors(if failure.is_ok() { 0 } else { EXIT_FAILURE });
    }
    if let Err(error) = telemetry::install(&loaded.config.log) {
        return usage_error(&error);
    }
    telemetry::abort_on_panic();

    raise_open_files_limit();
    if loaded.config.memory_bytes == 0 {
        loaded.config.memory_bytes = node_runtime::memory::allowed_bytes("/".as_ref()).unwrap_or(0);
    }

    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.on_thread_park(allocator::release_memory_if_due);
    let runtime = match runtime.enable_all().thread_keep_alive(limits::IDLE_THREAD_KEPT).build() {
        Ok(runtime) => runtime,
        Err(error) => {
            telemetry::log_fatal(&format!("cannot start the runtime: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let temporary = match dev::temporary_directory(&mut loaded) {
        Ok(directory) => directory,
        Err(error) => {
            telemetry::log_fatal(&format!("cannot make a temporary directory: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let (exit_reason, store) = runtime.block_on(run(loaded));
    drop(temporary);
    let code = exit_code(exit_reason);
    // Abandoning the remaining tasks is safe: a crash would abandon them too.
    if store == StoreState::MayBeOpen {
        // The runtime stays up, because the log writer's thread may still run a task.
        exit_without_destructors(code);
    }
    runtime.shutdown_background();
    ExitCode::from(code)
}

/// Exits without running static destructors. While RocksDB is open its background threads use those
/// statics, and would abort the process.
#[allow(unsafe_code, reason = "the standard library always runs them")]
fn exit_without_destructors(code: u8) -> ! {
    // SAFETY: any thread may call `_exit` at any time. Standard output and error have no buffered
    // data.
    unsafe { libc::_exit(code.into()) }
}

/// Raises the soft limit of open files to the hard limit, up to [`limits::OPEN_FILES_MAX`]. RocksDB
/// and many client connections need more than the usual 1,024.
fn raise_open_files_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(limits::OPEN_FILES_MAX).min(limits::OPEN_FILES_MAX);
    if limit.current.is_some_and(|current| current < wanted) {
        limit.current = Some(wanted);
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::warn!(%error, "cannot raise the limit of open files");
        }
    }
}

/// Writes to standard output, for flags that print instead of running a node.
fn print(bytes: &[u8]) -> ExitCode {
    let printed = io::stdout().write_all(bytes);
    if printed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn print_segment(file: &Path) -> ExitCode {
    match inspect::file(file) {
        Ok(found) => {
            let printed = print(found.text.as_bytes());
            if found.damaged == 0 { printed } else { ExitCode::FAILURE }
        }
        Err(reason) => usage_error(&reason),
    }
}

fn usage_error(error: &dyn std::fmt::Display) -> ExitCode {
    let _ = writeln!(io::stderr(), "quipud: {error}");
    ExitCode::from(EXIT_USAGE)
}

/// Logs why the process exits, and returns the exit code.
fn exit_code(exit_reason: anyhow::Result<ExitReason>) -> u8 {
    match exit_reason {
        Ok(ExitReason::Stopped) => {
            tracing::info!("stopped");
            return 0;
        }
        Ok(ExitReason::StopTimedOut) => telemetry::log_fatal(&format!(
            "not stopped after {} s, so the process exits; the next start recovers the rest",
            limits::STOP_WITHIN.as_secs()
        )),
        Ok(ExitReason::Interrupted) => {
            telemetry::log_fatal("second signal: the process exits at once")
        }
        Ok(ExitReason::Failed(reason)) => {
            telemetry::log_fatal(&format!("the node failed: {reason}"))
        }
        Ok(ExitReason::Removed(message)) => {
            telemetry::log_fatal(&message);
            return EXIT_REMOVED;
        }
        Err(error) => telemetry::log_fatal(&format!("cannot start: {error:#}")),
    }
    EXIT_FAILURE
}

/// Whether the store is closed when the process exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StoreState {
    Closed,
    MayBeOpen,
}

/// Runs one node until it exits.
async fn run(loaded: Loaded) -> (anyhow::Result<ExitReason>, StoreState) {
    let mut store = StoreState::Closed;
    let exit_reason = run_node(loaded, &mut store).await;
    (exit_reason, store)
}

async fn run_node(loaded: Loaded, store: &mut StoreState) -> anyhow::Result<ExitReason> {
    let Loaded { mut config, dev: is_dev, .. } = loaded;
    tracing::info!(version = version::VERSION, node_id = config.node_id, "starting");
    if config.release != Release::default() {
        tracing::warn!(release = config.release.build, "acts as another release, for a test");
    }
    if version::BUG_ZOO {
        tracing::error!("this build has planted bugs and loses data on purpose");
    }
    let mut signals = signals::listen().context("cannot listen for signals")?;
    let metrics = Metrics::new();
    let (readiness, readiness_receiver) = watch::channel(Readiness::NotReady("starting".into()));
    let exposition = Arc::new(Exposition::new(metrics.clone(), config.data_dir.clone()));
    let sources = Sources { exposition, readiness: readiness_receiver.clone() };
    let http = serve_http(&config, sources).await?;

    let reserved = metrics.fetch.reserved_bytes.clone();
    tokio::spawn(allocator::adapt_to_reads(move || reserved.get()));

    let mut env = Env::real(config.data_dir.clone());
    if is_dev {
        dev::bind(&mut config, &mut env).await?;
    }
    let running = async {
        *store = StoreState::MayBeOpen;
        // A single signal also interrupts a long recovery.
        let node = tokio::select! {
            // The message of a `StartError` includes its sources, so they are not printed again.
            node = Node::start(config.clone(), env, metrics, readiness) => {
                node.map_err(anyhow::Error::msg)?
            }
            Some(signal) = signals.recv() => {
                tracing::info!(signal, "stopping during the start");
                return Ok(ExitReason::Stopped);
            }
        };
        allocator::startup_finished();
        let failed = async {
            let formed = async {
                if is_dev {
                    dev::form_cluster(&node, &config, readiness_receiver).await?;
                }
                anyhow::Ok(())
            };
            tokio::select! {
                reason = node.failed() => {
                    if node.was_removed() {
                        ExitReason::Removed(reason)
                    } else {
                        ExitReason::Failed(reason)
                    }
                }
                Err(error) = formed => ExitReason::Failed(format!("--dev: {error}")),
            }
        };
        let exit_reason = supervise(failed, node.stop(), &mut signals, limits::STOP_WITHIN).await;
        let may_close = !matches!(exit_reason, ExitReason::StopTimedOut | ExitReason::Interrupted);
        if may_close && node.close().await {
            *store = StoreState::Closed;
        }
        Ok(exit_reason)
    };
    tokio::select! {
        exit_reason = running => exit_reason,
        never = http => match never {},
    }
}

/// Binds the HTTP port for metrics and health checks, and returns the future that serves it.
async fn serve_http(
    config: &NodeConfig,
    sources: Sources,
) -> anyhow::Result<impl Future<Output = Infallible> + use<>> {
    let tls = http::Tls::of(config).context("can't use TLS")?;
    let listener = match config.http_listen {
        Some(address) => {
            let listener = TcpListener::bind(address)
                .await
                .with_context(|| format!("http-listen: cannot listen on {address}"))?;
            tracing::info!(address = %listener.local_addr()?, "listening for metrics and health");
            Some(listener)
        }
        None => None,
    };
    Ok(async {
        if let Some(listener) = listener {
            http::serve_with(listener, sources, tls, std::future::pending()).await;
        }
        std::future::pending().await
    })
}

/// Waits until the node fails or a signal arrives. After a signal, runs `stop` for at most `bound`.
async fn supervise(
    failed: impl Future<Output = ExitReason>,
    stop: impl Future<Output = ()>,
    signals: &mut mpsc::Receiver<&'static str>,
    bound: Duration,
) -> ExitReason {
    tokio::select! {
        exit_reason = failed => return exit_reason,
        Some(signal) = signals.recv() => tracing::info!(signal, "stopping"),
    }
    tokio::select! {
        // Poll `stop` first, so that a stop that has just finished counts as graceful.
        biased;
        () = stop => ExitReason::Stopped,
        Some(_) = signals.recv() => ExitReason::Interrupted,
        () = tokio::time::sleep(bound) => ExitReason::StopTimedOut,
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    fn received(count: usize) -> (mpsc::Sender<&'static str>, mpsc::Receiver<&'static str>) {
        let (sender, receiver) = mpsc::channel(2);
        for _ in 0..count {
            sender.try_send("SIGTERM").unwrap();
        }
        (sender, receiver)
    }

    #[tokio::test]
    async fn a_signal_stops_the_node_gracefully() {
        let (_sender, mut signals) = received(1);
        let exit_reason = supervise(pending(), ready(()), &mut signals, LONG).await;
        assert_eq!(exit_reason, ExitReason::Stopped);
    }

    #[tokio::test]
    async fn a_second_signal_does_not_wait_for_the_stop() {
        let (_sender, mut signals) = received(2);
        let exit_reason = supervise(pending(), pending(), &mut signals, LONG).await;
        assert_eq!(exit_reason, ExitReason::Interrupted);
    }

    #[tokio::test]
    async fn a_stop_that_takes_too_long_is_cut_off() {
        let (_sender, mut signals) = received(1);
        let exit_reason = supervise(pending(), pending(), &mut signals, Duration::ZERO).await;
        assert_eq!(exit_reason, ExitReason::StopTimedOut);
    }

    #[test]
    fn systemd_restarts_a_failed_node_but_not_a_removed_one() {
        let unit = include_str!("../../docs/operating/quipud.service");
        let line = unit.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
        let final_codes: Vec<u8> = line.unwrap().split(' ').flat_map(str::parse).collect();
        assert!(final_codes.contains(&exit_code(Ok(ExitReason::Removed("removed".into())))));
        assert!(!final_codes.contains(&exit_code(Ok(ExitReason::Failed("no disk".into())))));
    }

    #[tokio::test]
    async fn a_failure_ends_the_node_without_a_signal() {
        let (_sender, mut signals) = received(0);
        let failed = ready(ExitReason::Failed("the disk said no".to_owned()));
        let exit_reason = supervise(failed, pending(), &mut signals, LONG).await;
        assert_eq!(exit_reason, ExitReason::Failed("the disk said no".to_owned()));
    }
}
