//! The pages of `docs` form a site: its contents have every page, and no link leaves it.

use std::collections::BTreeSet;
use std::path::Path;

use super::map::{link_targets, resolved, texts};
use super::repository_files;

const CONTENTS: &str = "docs/SUMMARY.md";
const README_WORDS_MAX: usize = 700;

fn pages() -> Vec<(String, String)> {
    let mut pages = texts(&repository_files(), ".md");
    pages.retain(|(page, _)| page.starts_with("docs/"));
    pages
}

/// The files that a page links to, as paths from the root.
fn linked_files(page: &str, text: &str) -> BTreeSet<String> {
    let folder = Path::new(page).parent().expect("a page is in a folder");
    let targets = link_targets(text);
    let files = targets.iter().filter_map(|(_, target)| target.split('#').next());
    files.filter(|file| !file.is_empty()).map(|file| resolved(folder, file)).collect()
}

#[test]
fn the_contents_have_every_page() {
    let pages = pages();
    let (_, contents) = pages.iter().find(|(page, _)| page == CONTENTS).expect("the contents");
    let listed = linked_files(CONTENTS, contents);
    let names = pages.iter().map(|(page, _)| page.as_str());
    let missing = names.filter(|page| *page != CONTENTS && !listed.contains(*page));
    assert_eq!(Vec::from_iter(missing), [""; 0]);
}

#[test]
fn links_lead_only_to_files_of_the_site() {
    let files = repository_files();
    let is_in_site = |file: &String| file.starts_with("docs/") && files.contains(file);
    for (page, text) in pages() {
        let outside = linked_files(&page, &text).into_iter().find(|file| !is_in_site(file));
        assert_eq!(outside, None, "in {page}");
    }
}

#[test]
fn the_readme_is_short() {
    let count = include_str!("../../../README.md").split_whitespace().count();
    assert!(count <= README_WORDS_MAX, "{count} words; move some to the manual");
}
