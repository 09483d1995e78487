//! The `quipu` command: local clusters, topics, append, read, groups, benchmarks and the demo.
//!
//! `args` defines the command line, and `commands` implements it. `input` and `output` read and
//! print records, `demo` is the command of that name, and `first_steps` has hints for new users.
//! `quipu bench` and `quipu plan` are in `cluster/bench`, and what all commands share is in
//! `cluster/command`. All access to a cluster goes through the client library, as in any
//! application.

mod args;
mod commands;
mod deliveries;
mod demo;
mod first_steps;
mod input;
mod left_out;
mod output;
mod upgrade;

use std::process::ExitCode;

use clap::Parser as _;
use quipu_command::failure;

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
