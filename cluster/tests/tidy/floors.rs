//! The modules of `node/src` stand on each other and never name each other in a circle, so each can
//! be read, tested and changed with nothing in mind but what is below it.
//!
//! The compiler allows every `use` within a crate. This reads the sources of tests too.

use std::collections::BTreeSet;
use std::fs;

use super::{numbered, repository_files, repository_root};

/// From the ground up. A module may name those on the floors below its own, and no others.
const FLOORS: [&[&str]; 18] = [
    &["limits", "signals", "version"],
    // Of the program alone.
    &["allocator"],
    // What an operator sets, and what one sees.
    &["config", "metrics"],
    &["http", "storage", "telemetry"],
    // Time, randomness, sockets and disk: what a simulation replaces.
    &["env"],
    // The links to other nodes, TLS, and the date in answers.
    &["peer", "gate", "date_header"],
    // Consensus, whatever its entries mean.
    &["raft"],
    // What they mean to the metadata and to consumer groups; which groups need a new leader.
    &["tables", "liveness"],
    &["linearize"],
    // What entries mean to a partition; appending and reading.
    &["partition"],
    // This node's replicas.
    &["member"],
    // How a node comes to belong to a cluster.
    &["formation"],
    &["levels"],
    // What other nodes may ask of a node, and what clients may, whatever protocol they speak.
    &["peer_server", "service"],
    // gRPC for clients, and the port; the same for Kafka clients.
    &["edge", "kafka"],
    // What the simulator looks at and drives.
    &["probe", "rig"],
    &["node"],
    &["cluster_tests"],
];

/// The crate's root, which names every module, and the process, which is another crate.
const ABOVE_ALL: [&str; 2] = ["lib", "main"];

const FOLDER: &str = "node/src/";

#[test]
fn a_module_of_the_node_names_only_those_below_it() {
    let files = repository_files();
    let sources = files.iter().filter_map(|path| Some((path, modules_of(path)?)));
    let sources: Vec<_> =
        sources.filter(|(_, modules)| !ABOVE_ALL.contains(&modules[0].as_str())).collect();
    let there: BTreeSet<&str> = sources.iter().map(|(_, modules)| modules[0].as_str()).collect();
    let placed: BTreeSet<&str> = FLOORS.iter().copied().flatten().copied().collect();
    let new: Vec<_> = there.difference(&placed).collect();
    assert!(new.is_empty(), "add {new:?} to FLOORS, above all that they name");
    let gone: Vec<_> = placed.difference(&there).collect();
    assert!(gone.is_empty(), "take {gone:?} out of FLOORS: they are no modules of {FOLDER}");

    let mut problems = Vec::new();
    for (path, modules) in &sources {
        let text = fs::read_to_string(repository_root().join(path)).expect("a source is text");
        check(path, modules, &text, &mut problems);
    }
    assert!(problems.is_empty(), "{} wrong names:\n{}", problems.len(), problems.join("\n"));
}

/// The module that a file of the node is, from the root of its crate.
fn modules_of(path: &str) -> Option<Vec<String>> {
    let path = path.strip_prefix(FOLDER)?.strip_suffix(".rs")?;
    let path = path.strip_suffix("/mod").unwrap_or(path);
    Some(path.split('/').map(str::to_owned).collect())
}

fn floor_of(module: &str) -> Option<usize> {
    FLOORS.iter().position(|floor| floor.contains(&module))
}

fn check(path: &str, modules: &[String], text: &str, problems: &mut Vec<String>) {
    let module = &modules[0];
    let floor = floor_of(module);
    for (line, named) in named_from_the_root(modules.len(), text) {
        let problem = match floor_of(&named) {
            _ if named == *module => continue,
            other @ Some(_) if other < floor => continue,
            Some(_) => format!(
                "`{module}` names `{named}`, which is not below it: move what it needs down, have \
                 it handed in, or move this code up; FLOORS in cluster/tests/tidy/floors.rs has \
                 the order"
            ),
            None => format!("`{module}` takes `{named}` from the root: name the module it is in"),
        };
        problems.push(format!("{path}:{line}: {problem}"));
    }
}

/// What `text` names directly below the root of its crate, with the lines. `depth` is how many
/// modules its own path has.
fn named_from_the_root(depth: usize, text: &str) -> Vec<(usize, String)> {
    let tokens = tokens_of(text);
    let mut named = Vec::new();
    // The depth of braces at which each module within the file ends.
    let (mut braces, mut inner) = (0_usize, Vec::new());
    for at in 0..tokens.len() {
        let follows = |before: &str| at > 0 && tokens[at - 1].1 == before;
        match tokens[at].1.as_str() {
            "{" => {
                braces += 1;
                if at > 1 && tokens[at - 2].1 == "mod" {
                    inner.push(braces);
                }
            }
            "}" => {
                if inner.last() == Some(&braces) {
                    inner.pop();
                }
                braces = braces.saturating_sub(1);
            }
            "crate" | "self" | "super" if !follows("::") => {
                follow(&tokens, at, depth + inner.len(), &mut named);
            }
            _ => {}
        }
    }
    named
}

/// Follows a path, or each of a group of them, that begins `height` modules below the root. Gives
/// where it ends.
fn follow(
    tokens: &[(usize, String)],
    mut at: usize,
    mut height: usize,
    named: &mut Vec<(usize, String)>,
) -> usize {
    while let Some((line, token)) = tokens.get(at) {
        match token.as_str() {
            "crate" => height = 0,
            "super" => height = height.saturating_sub(1),
            "self" => {}
            "{" => {
                at += 1;
                while tokens.get(at).is_some_and(|(_, token)| token != "}") {
                    at = follow(tokens, at, height, named);
                    at += usize::from(tokens.get(at).is_some_and(|(_, token)| token == ","));
                }
                return at + 1;
            }
            _ => {
                if height == 0 {
                    named.push((*line, token.clone()));
                }
                height = usize::MAX;
            }
        }
        let next = tokens.get(at + 1).map_or("", |(_, token)| token.as_str());
        if next != "::" {
            // The root under another name.
            if next == "as" && height == 0 {
                named.push((*line, token.clone()));
            }
            let renamed = if next == "as" { 2 } else { 0 };
            return at + 1 + renamed;
        }
        at += 2;
    }
    at
}

/// Words, `::` and single signs of the code, with their lines; no comments, texts and lifetimes.
fn tokens_of(text: &str) -> Vec<(usize, String)> {
    let mut tokens = Vec::new();
    let mut in_text = false;
    for (number, line) in numbered(text) {
        let mut rest = line;
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
            let length = match first {
                '\\' if in_text => 1 + rest.chars().nth(1).map_or(0, char::len_utf8),
                '"' => {
                    in_text = !in_text;
                    1
                }
                _ if in_text => first.len_utf8(),
                '/' if rest.starts_with("//") => break,
                '\'' if rest.starts_with("'\"'") => 3,
                ':' if rest.starts_with("::") => 2,
                _ if word > 0 => word,
                _ => first.len_utf8(),
            };
            if !in_text && first != '"' && !first.is_whitespace() {
                tokens.push((number, rest[..length].to_owned()));
            }
            rest = &rest[length..];
        }
    }
    tokens
}

mod the_scan {
    use super::*;

    fn named(depth: usize, text: &str) -> Vec<String> {
        named_from_the_root(depth, text).into_iter().map(|(_, module)| module).collect()
    }

    #[test]
    fn every_way_to_the_root_is_found() {
        assert_eq!(named(1, "use crate::env;"), ["env"]);
        assert_eq!(named(3, "crate::env::spawn(x)"), ["env"]);
        assert_eq!(
            named(2, "use crate::{env::{A, B}, self as all, raft::C as D, http};"),
            ["env", "self", "raft", "http"]
        );
        assert_eq!(named(1, "use super::env;"), ["env"]);
        assert_eq!(named(2, "use super::super::{\n  env,\n  x::{y, z},\n};"), ["env", "x"]);
        assert_eq!(named(2, "use super::{a, super::env};"), ["env"]);
        assert_eq!(named(1, "mod tests { use super::*; use super::super::env; }"), ["env"]);
        assert_eq!(named(1, "mod tests { }\nuse super::*;"), ["*"]);
        assert_eq!(named(1, "use crate as root;"), ["crate"]);
    }

    #[test]
    fn what_stays_within_a_module_or_is_no_code_is_not() {
        for text in [
            "use super::env;",
            "use self::env::{self, X};",
            "pub(crate) fn f(self) {}",
            "pub(super) use x::crate_env;",
            "//! [`crate::env`]",
            "\"\\\"crate::env\"",
            "\"a\n crate::env\"",
        ] {
            assert_eq!(named(2, text), [""; 0], "{text}");
        }
    }

    #[test]
    fn a_wrong_name_is_reported_with_its_line_and_what_to_do() {
        let mut problems = Vec::new();
        let modules = modules_of("node/src/raft/rig.rs").expect("of the node");
        check("a.rs", &modules, "use crate::env;\nuse crate::partition::X;\n", &mut problems);
        assert_eq!(problems.len(), 1);
        assert!(problems[0].starts_with("a.rs:2: `raft` names `partition`, which is not below it"));
    }
}
