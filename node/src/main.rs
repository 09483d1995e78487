//! `quipud`, the process: reads its configuration, runs one node until a signal, and says by its
//! exit code how that ended.
//!
//! 0: stopped as asked. 1: could not start, failed, or was cut off while stopping. 2: the command
//! line, the environment or the configuration file is wrong. What the node does is in the library.

mod allocator;

use std::convert::Infallible;
use std::future::Future;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use node::config::{self, ConfigError, NodeConfig};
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

/// How a running node came to its end.
#[derive(Debug, PartialEq, Eq)]
enum Ending {
    /// By a signal, in order.
    Stopped,
    /// By a signal, but stopping took longer than the bound.
    StoppedLate,
    /// By a second signal while it was stopping.
    Interrupted,
    /// By itself; the text says why.
    Failed(String),
}

fn main() -> ExitCode {
    allocator::configure();
    let mut loaded = match config::load(std::env::args_os(), std::env::vars_os()) {
        Ok(loaded) => loaded,
        Err(ConfigError::CommandLine(error)) => {
            // Also --help and --version, which clap prints and counts as 0. Where nobody reads
            // what is printed, the exit code still says it.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE));
        }
        Err(error) => return usage(&error),
    };
    if let Some(release) = std::env::var_os(version::ACT_AS_VARIABLE) {
        match Release::acting_as(&release.to_string_lossy()) {
            Ok(release) => loaded.config.release = release,
            Err(error) => return usage(&error),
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
    if let Err(error) = telemetry::install(&loaded.config.log) {
        return usage(&error);
    }
    telemetry::abort_on_panic();

    raise_open_files();

    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.on_thread_park(allocator::give_back_if_due);
    let runtime = match runtime.enable_all().thread_keep_alive(limits::IDLE_THREAD_KEPT).build() {
        Ok(runtime) => runtime,
        Err(error) => {
            telemetry::last_words(&format!("cannot start the runtime: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let (ending, store) = runtime.block_on(run(loaded.config));
    // Whatever still runs is what a crash would cut off too.
    runtime.shutdown_background();
    let code = exit_code(ending);
    if store == Store::MayBeOpen {
        exit_at_once(code);
    }
    ExitCode::from(code)
}

/// Ends the process without the destructors of its statics. While RocksDB is open its threads need
/// them, and would abort the process.
#[allow(unsafe_code, reason = "the standard library always runs them")]
fn exit_at_once(code: u8) -> ! {
    // SAFETY: any thread may call it at any time; standard output and error have no buffer left.
    unsafe { libc::_exit(code.into()) }
}

/// Takes as many open files as the system lets this process have, up to a bound: RocksDB and the
/// connections of many clients need more than the usual 1,024.
fn raise_open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.unwrap_or(limits::OPEN_FILES_MAX).min(limits::OPEN_FILES_MAX);
    if limit.current.is_some_and(|current| current < most) {
        limit.current = Some(most);
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::warn!(%error, "cannot raise the limit of open files");
        }
    }
}

/// Prints something instead of running.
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
        Err(reason) => usage(&reason),
    }
}

fn usage(error: &dyn std::fmt::Display) -> ExitCode {
    let _ = writeln!(io::stderr(), "quipud: {error}");
    ExitCode::from(EXIT_USAGE)
}

/// Says how the process ends.
fn exit_code(ending: anyhow::Result<Ending>) -> u8 {
    match ending {
        Ok(Ending::Stopped) => {
            tracing::info!("stopped");
            return 0;
        }
        Ok(Ending::StoppedLate) => telemetry::last_words(&format!(
            "not stopped after {} s, so the process exits; the next start recovers the rest",
            limits::STOP_WITHIN.as_secs()
        )),
        Ok(Ending::Interrupted) => {
            telemetry::last_words("second signal: the process exits at once")
        }
        Ok(Ending::Failed(reason)) => telemetry::last_words(&format!("the node failed: {reason}")),
        Err(error) => telemetry::last_words(&format!("cannot start: {error:#}")),
    }
    EXIT_FAILURE
}

/// The data directory when the process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Store {
    Closed,
    MayBeOpen,
}

/// Runs one node from start to end.
async fn run(config: NodeConfig) -> (anyhow::Result<Ending>, Store) {
    let mut store = Store::Closed;
    let ending = run_on(config, &mut store).await;
    (ending, store)
}

async fn run_on(config: NodeConfig, store: &mut Store) -> anyhow::Result<Ending> {
    tracing::info!(version = version::VERSION, node_id = config.node_id, "starting");
    if config.release != Release::default() {
        tracing::warn!(release = config.release.build, "acts as another release, for a test");
    }
    if version::BUG_ZOO {
        tracing::error!("this build has planted bugs and loses data on purpose");
    }
    let mut signals = signals::listen().context("cannot listen for signals")?;
    let metrics = Metrics::new();
    let (readiness, watched) = watch::channel(Readiness::NotReady("starting".into()));
    let exposition = Arc::new(Exposition::new(metrics.clone(), config.data_dir.clone()));
    let http = serve_http(&config, Sources { exposition, readiness: watched }).await?;

    let reserved = metrics.fetch.reserved_bytes.clone();
    tokio::spawn(allocator::follow_reads(move || reserved.get()));

    let env = Env::real(config.data_dir.clone());
    let running = async {
        *store = Store::MayBeOpen;
        // A long recovery can be stopped by one signal, too.
        let node = tokio::select! {
            node = Node::start(config, env, metrics, readiness) => node?,
            Some(signal) = signals.recv() => {
                tracing::info!(signal, "stopping during the start");
                return Ok(Ending::Stopped);
            }
        };
        allocator::end_start();
        let ending = supervise(node.failed(), node.stop(), &mut signals, limits::STOP_WITHIN).await;
        let in_order = matches!(ending, Ending::Stopped | Ending::Failed(_));
        if in_order && node.close().await {
            *store = Store::Closed;
        }
        Ok(ending)
    };
    tokio::select! {
        ending = running => ending,
        never = http => match never {},
    }
}

/// Binds the port of metrics and health, then serves it for as long as it is polled.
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

/// Waits for the end: a failure, or a signal and then the orderly stop within `bound`.
async fn supervise(
    failed: impl Future<Output = String>,
    stop: impl Future<Output = ()>,
    signals: &mut mpsc::Receiver<&'static str>,
    bound: Duration,
) -> Ending {
    tokio::select! {
        reason = failed => return Ending::Failed(reason),
        Some(signal) = signals.recv() => tracing::info!(signal, "stopping"),
    }
    tokio::select! {
        // In this order, so that what has just finished counts as finished.
        biased;
        () = stop => Ending::Stopped,
        Some(_) = signals.recv() => Ending::Interrupted,
        () = tokio::time::sleep(bound) => Ending::StoppedLate,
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
    async fn a_signal_stops_in_order() {
        let (_sender, mut signals) = received(1);
        let ending = supervise(pending(), ready(()), &mut signals, LONG).await;
        assert_eq!(ending, Ending::Stopped);
    }

    #[tokio::test]
    async fn a_second_signal_does_not_wait_for_the_stop() {
        let (_sender, mut signals) = received(2);
        let ending = supervise(pending(), pending(), &mut signals, LONG).await;
        assert_eq!(ending, Ending::Interrupted);
    }

    #[tokio::test]
    async fn a_stop_that_takes_too_long_is_cut_off() {
        let (_sender, mut signals) = received(1);
        let ending = supervise(pending(), pending(), &mut signals, Duration::ZERO).await;
        assert_eq!(ending, Ending::StoppedLate);
    }

    #[tokio::test]
    async fn a_failure_ends_the_node_without_a_signal() {
        let (_sender, mut signals) = received(0);
        let failed = ready("the disk said no".to_owned());
        let ending = supervise(failed, pending(), &mut signals, LONG).await;
        assert_eq!(ending, Ending::Failed("the disk said no".to_owned()));
    }
}
