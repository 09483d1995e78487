//! `quipu completions`: prints a shell completion script.

use clap::CommandFactory as _;
use clap_complete::Shell;
use quipu_command::output;

use crate::args::Cli;

pub(super) fn run(shell: Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "quipu", &mut script);
    output::print(&script)
}
