//! The version in Cargo.toml has its entry in CHANGELOG.md, and is the newest there.

use std::fs;

use super::repository_root;

/// Above the entries of releases: what the next one will bring.
const UNRELEASED: &str = "Unreleased";

#[test]
fn the_version_is_the_newest_release_of_the_changelog() {
    let changelog = fs::read_to_string(repository_root().join("CHANGELOG.md")).unwrap();
    // All packages of the workspace have one version.
    assert_eq!(newest_release(&changelog), Some(env!("CARGO_PKG_VERSION")));
}

/// The first entry below that of what is not released.
fn newest_release(changelog: &str) -> Option<&str> {
    let mut entries = changelog.lines().filter_map(|line| line.strip_prefix("## ")).peekable();
    entries.next_if_eq(&UNRELEASED);
    entries.next()
}

#[test]
fn only_the_first_entry_may_be_unreleased() {
    assert_eq!(newest_release("# A\n## Unreleased\n### B\n## 0.2.0\n## 0.1.0\n"), Some("0.2.0"));
    assert_eq!(newest_release("# A\n## 0.2.0\n"), Some("0.2.0"));
    assert_eq!(newest_release("## Unreleased\n## Unreleased\n## 0.2.0\n"), Some(UNRELEASED));
}
