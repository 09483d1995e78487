//! The `quipu` command: local clusters, topics, append, read, groups, benchmarks and the demo.
//!
//! `args` defines the command line, and `commands` implements it. `local` manages node processes on
//! this machine, `output` formats results, `demo` and `bench` are the commands of those names, and
//! `first_steps` has hints for new users. All access to a cluster goes through the client library,
//! as in any application.

mod args;
mod bench;
mod commands;
mod deliveries;
mod demo;
mod failure;
mod first_steps;
mod input;
mod interrupts;
mod latency;
mod left_out;
mod local;
mod login;
mod output;
mod plan;
mod reconfigure;
mod upgrade;

use std::process::ExitCode;

use clap::Parser as _;

/// See docs/adr/0009-allocator.md.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[allow(clippy::print_stderr, reason = "errors of a command go to stderr")]
fn main() -> ExitCode {
    if std::env::args_os().len() < 2 {
        eprintln!("{}", first_steps::overview());
        return ExitCode::from(failure::USAGE);
    }
    let cli = args::Cli::parse();
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: can't start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    let result = runtime.block_on(commands::run(cli));
    // An abandoned blocking read of stdin must not keep the process alive.
    runtime.shutdown_background();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if !failure::is_reported(&error) {
                eprintln!("error: {}", failure::text(&error));
            }
            ExitCode::from(failure::exit_code(&error))
        }
    }
}
