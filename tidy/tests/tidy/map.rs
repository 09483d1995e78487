//! Pages and comments name only files that exist, and links on pages lead somewhere.
//!
//! A stale path misleads the reader. A path may be shortened (`rocks/mod.rs`) to a suffix of an
//! existing one. CHANGELOG.md describes the past, so it is not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::{is_left_out, repository_files, repository_root};

/// This file has paths that don't exist, on purpose.
const SELF: &str = "tidy/tests/tidy/map.rs";

/// What a word with one of these endings and a slash names is a file.
const FILE_ENDINGS: [&str; 8] =
    [".rs", ".md", ".proto", ".toml", ".sh", ".txt", ".yaml", ".service"];

/// The files with this ending, and what is in them.
pub(super) fn texts(files: &[String], ending: &str) -> Vec<(String, String)> {
    let chosen = files.iter().filter(|path| path.ends_with(ending) && *path != "CHANGELOG.md");
    let read = |path: &String| fs::read_to_string(repository_root().join(path)).ok();
    chosen.filter_map(|path| Some((path.clone(), read(path)?))).collect()
}

#[test]
fn pages_and_comments_name_only_files_that_exist() {
    let files = repository_files();
    let known = known_paths(&files);
    let mut missing = Vec::new();
    for (page, text) in texts(&files, ".md") {
        missing.extend(missing_paths(&page, &without_code(&text), &known));
    }
    for (path, text) in texts(&files, ".rs") {
        if path != SELF {
            missing.extend(missing_paths(&path, &only_comments(&text), &known));
        }
    }
    assert!(missing.is_empty(), "stale paths:\n{}", missing.join("\n"));
}

#[test]
fn links_on_pages_lead_somewhere() {
    let files = repository_files();
    let pages: BTreeMap<String, String> = texts(&files, ".md").into_iter().collect();
    let known = known_paths(&files);
    let dead: Vec<String> =
        pages.iter().flat_map(|(page, text)| dead_links(page, text, &pages, &known)).collect();
    assert!(dead.is_empty(), "dead links:\n{}", dead.join("\n"));
}

/// The same lines, those within blocks of code emptied: they are drawings and examples.
fn without_code(text: &str) -> String {
    let mut in_code = false;
    let mut keep = |line: &str| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    };
    text.lines()
        .map(|line| if keep(line) { format!("{line}\n") } else { "\n".to_owned() })
        .collect()
}

/// The same lines, of each only what follows `//`.
fn only_comments(text: &str) -> String {
    let comment = |line: &str| line.split_once("//").map(|(_, comment)| format!("{comment}\n"));
    text.lines().map(|line| comment(line).unwrap_or_else(|| "\n".to_owned())).collect()
}

/// Each path in backticks that is neither a known path nor the end of one.
fn missing_paths(page: &str, text: &str, known: &BTreeSet<String>) -> Vec<String> {
    let mut missing = Vec::new();
    for (number, line) in super::numbered(text) {
        for quoted in line.split('`').skip(1).step_by(2) {
            for path in expand_braces(quoted).iter().filter(|path| looks_like_a_path(path, known)) {
                let path = path.trim_end_matches('/');
                let end = format!("/{path}");
                if !known.contains(path) && !known.iter().any(|known| known.ends_with(&end)) {
                    missing.push(format!("{page}:{number}: `{path}` does not exist"));
                }
            }
        }
    }
    missing
}

/// Links of `page` to a file that does not exist, or to a heading that its page does not have.
fn dead_links(
    page: &str,
    text: &str,
    pages: &BTreeMap<String, String>,
    known: &BTreeSet<String>,
) -> Vec<String> {
    let folder = Path::new(page).parent().expect("a page is in a folder");
    let mut dead = Vec::new();
    for (number, target) in link_targets(text) {
        let (file, heading) = target.split_once('#').unwrap_or((&target, ""));
        let file = if file.is_empty() { page.to_owned() } else { resolved(folder, file) };
        let has_heading = || {
            let text = pages.get(&file).map(|text| without_code(text)).unwrap_or_default();
            text.lines().any(|line| line.starts_with('#') && anchor(line) == heading)
        };
        if !known.contains(&file) || !heading.is_empty() && !has_heading() {
            dead.push(format!("{page}:{number}: {target}"));
        }
    }
    dead
}

/// The targets of a page's links within the repository, with the numbers of their lines.
pub(super) fn link_targets(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (number, line) in super::numbered(&without_code(text)) {
        let links = line.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        let targets = links.map(|(target, _)| target).filter(|target| !target.contains("://"));
        found.extend(targets.map(|target| (number, target.to_owned())));
    }
    found
}

/// A relative path from `folder`, as one from the root.
pub(super) fn resolved(folder: &Path, relative: &str) -> String {
    let mut path = folder.to_owned();
    for part in relative.split('/') {
        match part {
            "." => {}
            ".." => drop(path.pop()),
            part => path.push(part),
        }
    }
    path.display().to_string()
}

/// What a link calls a heading: lower-case letters, digits, and hyphens for spaces.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    text.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

/// `a/{b,c}.rs` as `a/b.rs` and `a/c.rs`; a text without braces as itself.
fn expand_braces(text: &str) -> Vec<String> {
    let Some((before, rest)) = text.split_once('{') else {
        return vec![text.to_owned()];
    };
    let Some((inside, after)) = rest.split_once('}') else {
        return vec![text.to_owned()];
    };
    inside.split(',').map(|part| format!("{before}{}{after}", part.trim())).collect()
}

/// A file by its ending, a folder by its slash, or anything below a folder of the root. Not what
/// git ignores, nor what has a part in capitals that stands for something (`golden/RELEASE/`).
fn looks_like_a_path(text: &str, known: &BTreeSet<String>) -> bool {
    if !text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c)) {
        return false;
    }
    let is_placeholder =
        |part: &str| part.len() > 1 && part.chars().all(|c| c.is_ascii_uppercase());
    if is_left_out(text) || text.starts_with("target/") || text.split('/').any(is_placeholder) {
        return false;
    }
    let Some((first, _)) = text.split_once('/') else {
        return text.ends_with(".rs");
    };
    let named = text.ends_with('/') || FILE_ENDINGS.iter().any(|ending| text.ends_with(ending));
    !first.is_empty() && (named || known.contains(first))
}

/// All files and all folders that hold one.
fn known_paths(files: &[String]) -> BTreeSet<String> {
    files
        .iter()
        .flat_map(|file| Path::new(file).ancestors())
        .map(|path| path.display().to_string())
        .filter(|path| !path.is_empty())
        .collect()
}

#[test]
fn a_stale_path_is_reported_with_its_line() {
    let known = known_paths(&["node/src/raft/mod.rs", "docs/errors.md"].map(str::to_owned));
    let page = "Text `raft/mod.rs`, `node/src/`, `and/or`.\n`node/src/raft/{mod,old}.rs`\n";
    let report = "a.md:2: `node/src/raft/old.rs` does not exist";
    assert_eq!(missing_paths("a.md", page, &known), [report]);
    let others = "`target/sim/17/`, `golden/RELEASE/`, `.cargo/rocksdb.toml`";
    assert_eq!(missing_paths("a.md", others, &known), [""; 0]);
}

#[test]
fn only_comments_of_code_and_only_text_of_pages_are_read() {
    assert_eq!(without_code("a\n```\n`old.rs`\n```\nb\n"), "a\n\n\n\nb\n");
    assert_eq!(only_comments("let a = \"`old.rs`\"; // `b.rs`\n"), " `b.rs`\n");
}

#[test]
fn a_link_needs_its_file_and_its_heading() {
    let text = "# A\n[b](b.md#two-words) [c](../c.md#no) [d](d.md) [a](#a) [e](https://e.org)\n";
    let pages = [("docs/a.md", text), ("docs/b.md", "## Two words!\n"), ("c.md", "# C\n")];
    let pages = pages.map(|(page, text)| (page.to_owned(), text.to_owned())).into();
    let known = known_paths(&["docs/a.md", "docs/b.md", "c.md"].map(str::to_owned));
    let reports = ["docs/a.md:2: ../c.md#no", "docs/a.md:2: d.md"];
    assert_eq!(dead_links("docs/a.md", text, &pages, &known), reports);
}
