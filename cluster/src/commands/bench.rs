//! `quipu bench`: delegates to `crate::bench`.

use crate::args::{BenchCommand, GlobalArgs};
use crate::bench;

pub(super) async fn run(global: &GlobalArgs, command: BenchCommand) -> anyhow::Result<()> {
    bench::run(global, command).await
}
