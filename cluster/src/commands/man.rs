//! `quipu man`: generates manual pages, for packages and for installations by cargo.

use std::path::Path;

use anyhow::Context as _;
use clap::CommandFactory as _;

use crate::args::Cli;

/// Writes a manual page for each command into `folder`, creating it if needed.
pub(super) fn run(folder: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), folder))
        .with_context(|| format!("can't write manual pages into {}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_page_that_names_its_flags() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("man1");
        run(&folder).unwrap();
        let page = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
        assert!(page("quipu.1").contains("quipu\\-append(1)"));
        assert!(page("quipu-append.1").contains("\\-\\-delivery\\-timeout"));
        assert!(page("quipu-cluster-up.1").contains("\\-\\-base\\-port"));
    }
}
