//! Confirmation prompts before irreversible steps.

use std::io::{IsTerminal as _, stdin};

use quipu_command::failure::usage;

/// Succeeds only with `--yes` or if the user retypes `name`. `what` is the kind of object.
pub(super) fn deletion(what: &str, name: &str, yes: bool) -> anyhow::Result<()> {
    is_possible(what, name, yes)?;
    deletion_with_warning(what, name, yes, "")
}

/// Fails early, before any other work, if there is neither `--yes` nor a terminal to prompt on.
pub(super) fn is_possible(what: &str, name: &str, yes: bool) -> anyhow::Result<()> {
    if yes || stdin().is_terminal() {
        return Ok(());
    }
    usage(format!("add --yes to delete {what} {name} without a question"))
}

/// Prompts like [`deletion`], after printing `warning` unless it is empty.
#[allow(clippy::print_stderr, reason = "the question is not part of the answer")]
pub(super) fn deletion_with_warning(
    what: &str,
    name: &str,
    yes: bool,
    warning: &str,
) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    if !warning.is_empty() {
        eprintln!("{warning}");
    }
    eprint!("This deletes {what} {name} for good. Type its name to continue: ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    if answer.trim_end_matches('\n') == name {
        return Ok(());
    }
    anyhow::bail!("the name is wrong; nothing was deleted")
}

/// Succeeds only if the user answers yes.
#[allow(clippy::print_stderr, reason = "the question is not part of the answer")]
pub(super) fn question(text: &str) -> anyhow::Result<()> {
    eprint!("{text} [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    anyhow::ensure!(
        ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()),
        "nothing was changed"
    );
    Ok(())
}
