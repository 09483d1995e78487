//! Rules that route, count and watch events, exactly once (docs/rules.md, docs/adr/0021-rules.md).
//!
//! A runner is an ordinary client: the nodes know nothing of rules.
//!
//! - `file` reads a file of rules into the types of `rule` and `windows`.
//! - `engine` applies one rule to events and to time. It does no I/O.
//! - `task` runs an engine on some partitions, which `inputs` merges, and commits its results with
//!   a `checkpoint`. It waits for the rules `upstream`. `webhook` runs those that call a service.
//! - `runner` shares the tasks with the other runners, by the `topics` that it has described.
//!   `own_topics` creates those with their checkpoints, states and rejected events.
//!   `successor` finds their cluster again after a restore or a recovery.
//! - `dry_run` plays rules without a cluster, and `flow` draws them.

mod append_time;
mod checkpoint;
mod dry_run;
mod engine;
mod erased;
mod error;
mod file;
mod flow;
mod inputs;
mod own_topics;
mod queue;
mod rule;
mod runner;
mod successor;
mod task;
mod topics;
mod upstream;
mod webhook;
mod windows;

pub use dry_run::{DryRun, History};
pub use engine::Counts;
pub use error::{FileError, RunError};
pub use flow::{Flow, RuleStatus};
pub use rule::Rules;
pub use runner::{RunOptions, run};
pub use successor::successor;
