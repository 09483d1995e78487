//! Suggested commands for new users, shown after a bare `quipu`, the demo, and the first
//! `cluster up`. Each command works at the moment it is shown.

use quipu_command::args::GlobalArgs;
use quipu_command::local::layout::{ClusterDir, DIR_DEFAULT};
use quipu_command::local::ports;

/// Five commands that show what Quipu is.
pub(crate) const COMMANDS: &str = "  \
  quipu demo                                    see a cluster lose its leader, but no record
  quipu cluster up                              start three nodes on this machine
  quipu topic create trades                     create a topic
  echo placed | quipu append trades --key t-1   append a record
  quipu read trades                             read all records";

/// Returns the text that `quipu` prints without arguments.
pub(crate) fn overview() -> String {
    let steps = as_typed(COMMANDS);
    let program = program();
    format!(
        "Quipu is a replicated event log. Start with these commands:\n\n{steps}\n\n\
         `{program} --help` lists all commands, `{program} help COMMAND` explains one."
    )
}

/// What the demo prints after its verdict, when its own cluster is gone.
pub(crate) fn after_demo() -> String {
    let known = ClusterDir::new(DIR_DEFAULT).load().is_ok_and(|layout| layout.is_some());
    let ports = match ports::free_base() {
        Some(base) if !known && base != ports::BASE_PORT => format!(" --base-port {base}"),
        _ => String::new(),
    };
    format!(
        "\nThe demo has deleted its nodes and their data. To start a cluster that stays, type:\n  \
         {} cluster up{ports}",
        program()
    )
}

/// Returns the text that `cluster up` prints after it has bootstrapped a cluster.
pub(crate) fn after_up(global: &GlobalArgs, nodes: usize) -> String {
    let dir = global.dir.as_ref().map(|dir| format!(" --dir {}", dir.display()));
    let quipu = format!("{}{}", program(), dir.unwrap_or_default());
    // With fewer than three nodes, killing one loses the majority.
    let kill = match nodes {
        0..3 => String::new(),
        _ => format!("  {quipu} cluster kill 1       # then read again: nothing is lost\n"),
    };
    format!(
        "Next, type:\n  \
         {quipu} topic create trades -p 6\n  \
         echo placed | {quipu} append trades --key t-1\n  \
         {quipu} read trades\n\
         {kill}  \
         {quipu} cluster down         # keeps the data, unless you add --delete-data"
    )
}

fn as_typed(commands: &str) -> String {
    commands.replace("quipu ", &format!("{} ", program()))
}

/// Returns this program's name as it was typed, so the suggestions work even if it is not on
/// `$PATH`.
fn program() -> String {
    let typed = std::env::args().next().filter(|typed| typed.contains('/'));
    typed.unwrap_or_else(|| "quipu".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;
    use quipu_command::args::OutputForm;

    #[test]
    fn the_commands_are_taken_as_they_are_shown() {
        let global = GlobalArgs {
            context: None,
            login: Default::default(),
            nodes: Vec::new(),
            dir: Some("elsewhere".into()),
            output: OutputForm::Table,
        };
        let mut taken = 0;
        for text in [overview(), after_demo(), after_up(&global, 3)] {
            for line in text.lines().filter(|line| line.starts_with("  ")) {
                // Several spaces separate a command from its description.
                let command = line.trim_start().split("  ").next().unwrap();
                let command = command.rsplit("| ").next().unwrap();
                let cli = Cli::try_parse_from(command.split(' '));
                assert!(cli.is_ok(), "{command}: {cli:?}");
                taken += 1;
            }
        }
        assert_eq!(taken, 11);
    }
}
