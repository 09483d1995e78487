//! What every command of `quipu` stands on. The commands are in the packages `quipu` and
//! `quipu-bench`.
//!
//! - `args`: the global flags; `login`: connects with them; `local`: the cluster on this machine;
//! - `source`, `text_file`: read users' files; `output`: prints results;
//! - `failure`: errors and exit codes; `interrupts`: Ctrl-C;
//! - `latency`: histograms; `reconfigure`: waits for drains and rebalances.

pub mod args;
pub mod failure;
pub mod interrupts;
pub mod latency;
pub mod local;
pub mod login;
pub mod output;
pub mod reconfigure;
pub mod sign_in;
pub mod source;
pub mod text_file;
