//! Prints records and traces. `quipu_command::output` has the tables, JSON lines and progress.

pub(crate) mod reader;
pub(crate) mod record;
pub(crate) mod template;
pub(crate) mod trace_tree;
