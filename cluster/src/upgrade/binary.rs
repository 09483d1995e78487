//! Queries a `quipud` binary for its version and supported feature levels.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};

/// A program that takes longer to print its version is not `quipud`.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// A `quipud` binary with its version and feature levels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binary {
    pub(crate) path: PathBuf,
    pub(crate) version: String,
    /// The lowest supported feature level.
    pub(crate) level_min: u32,
    /// The highest supported feature level.
    pub(crate) level_max: u32,
}

/// The relevant fields of the output of `quipud --print-versions`.
#[derive(Deserialize)]
struct Printed {
    version: String,
    level_min: u32,
    level_max: u32,
}

impl Binary {
    /// Runs the binary to get its versions. One without `--print-versions` is release 0.1, which
    /// supports only feature level 1.
    pub(crate) async fn query(path: &Path) -> anyhow::Result<Binary> {
        let path = path.canonicalize().with_context(|| format!("no file {}", path.display()))?;
        if let Ok(text) = output_of(&path, "--print-versions").await {
            return Binary::parse(path, &text);
        }
        let text = output_of(&path, "--version").await?;
        let Some(version) = text.trim().strip_prefix("quipud ") else {
            bail!("{} is not quipud: it prints {:?}", path.display(), text.trim());
        };
        Ok(Binary { version: version.to_owned(), level_min: 1, level_max: 1, path })
    }

    fn parse(path: PathBuf, text: &str) -> anyhow::Result<Binary> {
        let Printed { version, level_min, level_max } = serde_json::from_str(text)
            .with_context(|| format!("{} prints something unexpected: {text:?}", path.display()))?;
        Ok(Binary { path, version, level_min, level_max })
    }

    /// Whether the binary can run in a cluster at this feature level.
    pub(crate) fn supports(&self, level: u32) -> bool {
        (self.level_min..=self.level_max).contains(&level)
    }
}

async fn output_of(path: &Path, flag: &str) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new(path);
    command.arg(flag).stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(VERSION_TIMEOUT, command.output()).await;
    let output = output.with_context(|| format!("{} does not end", path.display()))?;
    let output = output.with_context(|| format!("can't start {}", path.display()))?;
    if !output.status.success() {
        bail!("{} {flag} ends with {}", path.display(), output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn script(folder: &Path, text: &str) -> PathBuf {
        let path = folder.join("quipud");
        std::fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    #[tokio::test]
    async fn a_binary_reports_its_version_and_its_levels() {
        let folder = tempfile::tempdir().unwrap();
        let script_text = r#"echo '{"version":"0.3.0","level_min":2,"level_max":3,"levels":[]}'"#;
        let binary = Binary::query(&script(folder.path(), script_text)).await.unwrap();
        assert_eq!(binary.version, "0.3.0");
        assert!(
            !binary.supports(1) && binary.supports(2) && binary.supports(3) && !binary.supports(4)
        );
    }

    #[tokio::test]
    async fn a_binary_that_predates_feature_levels_supports_level_1() {
        let folder = tempfile::tempdir().unwrap();
        let script_text = r#"[ "$1" = --version ] && echo quipud 0.1.0"#;
        let binary = Binary::query(&script(folder.path(), script_text)).await.unwrap();
        assert_eq!((binary.version.as_str(), binary.level_min, binary.level_max), ("0.1.0", 1, 1));
    }

    #[tokio::test]
    async fn what_is_no_node_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        assert!(Binary::query(&script(folder.path(), "exit 1")).await.is_err());
        assert!(Binary::query(&script(folder.path(), "echo hello")).await.is_err());
        assert!(Binary::query(&folder.path().join("missing")).await.is_err());
    }
}
