//! Checks that the commands in README.md and under `docs` work and print what the pages show.
//!
//! The first word after a code fence is the language. `sh` and `console` blocks run in one shared
//! directory, page after page and with nothing reset in between, unless a second word, which is not
//! rendered, names a requirement:
//!
//! - `0.3`, `secure` or `backup`: the block runs against a cluster of its own: of that release,
//!   with TLS, or one that the page destroys;
//! - `shop`: the same, beside a copy of `examples/shop`;
//! - `build` (the source tree and minutes of time), `hosts` (several machines) or `containers`: the
//!   block does not run, but our programs must accept its arguments.
//!
//! `client/scenes/test_examples.py` runs the blocks `sh http`, `python` and `js`.
//! `sql/tests/test_tools.py` runs `sh sql` and `sql`.
//! `text` blocks are not checked. `hex` blocks are tested next to their formats (`node/core`,
//! `proto/batch`, `node/storage/src/keys.rs`).

mod blocks;
mod rust;
mod sandbox;

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output};

use blocks::Block;
use sandbox::Sandbox;

/// Fence words that mark a shell block as not runnable here.
const NEEDS: [&str; 3] = ["build", "hosts", "containers"];

/// The fence word of blocks that need a cluster of this release.
const OLD: &str = "0.3";

/// Marks blocks that need a cluster with TLS, and so a folder of their own.
const SECURE: &str = "secure";

/// Marks blocks that delete their cluster's data.
const BACKUP: &str = "backup";

/// Marks blocks that start two clusters.
const REGIONS: &str = "regions";

/// Marks blocks that need the files of the shop.
const SHOP: &str = "shop";

/// Third-party commands, which are not checked in blocks that don't run.
const OTHERS: [&str; 6] = ["apt-get", "export", "docker", "kubectl", "helm", "bash"];

fn all_blocks() -> Vec<Block> {
    let pages = blocks::pages();
    pages.iter().flat_map(|page| blocks::blocks(page, &blocks::text(page))).collect()
}

#[test]
fn the_commands_on_pages_work_and_print_what_is_shown() {
    let sandbox = Sandbox::new(None);
    run_marked(&sandbox, "");

    // The search and the Rust example of start.md are not disturbed by the other pages.
    sandbox.succeed("quipu cluster up");
    let found = sandbox.succeed("quipu get 13b17c6a-4a4b-5c72-af24-415fea12ec96 -o json");
    assert_eq!(found.lines().count(), 1, "{found}");
    rust::run(sandbox.base_port);
    assert_eq!(sandbox.succeed("quipu read orders -f %s,"), "placed,paid,shipped,");

    // Run the five commands that a bare `quipu` suggests.
    let steps = sandbox.run("quipu 2>&1").stdout;
    let steps = String::from_utf8(steps).unwrap();
    let steps: Vec<&str> = steps.lines().filter_map(|line| line.strip_prefix("  ")).collect();
    assert_eq!(steps.len(), 5);
    let steps = steps.into_iter().filter_map(|line| line.split("  ").next());
    let printed = sandbox.succeed(&steps.collect::<Vec<&str>>().join("\n"));
    assert!(printed.ends_with("trades/0:0 t-1 placed\n"), "{printed}");
}

/// The test above runs the pages in one order. These two rules make the other orders work.
#[test]
fn each_page_starts_the_cluster_and_creates_topics_of_its_own() {
    let mut topics = BTreeSet::new();
    for page in blocks::pages() {
        let blocks = blocks::blocks(&page, &blocks::text(&page));
        let run = blocks.iter().filter(|block| block.is_shell() && block.needs.is_empty());
        let mut is_up = false;
        for command in run.flat_map(Block::commands) {
            match Vec::from_iter(command.iter().map(String::as_str))[..] {
                ["quipu", "demo", ..] => {}
                ["quipu", "cluster", "up", ..] => is_up = true,
                ["quipu", ..] if !is_up => panic!("{page}: no `cluster up` before {command:?}"),
                ["quipu", "topic", "create", topic, ..] => {
                    assert!(topics.insert(topic.to_owned()), "{page}: another page has {topic}");
                }
                _ => {}
            }
        }
    }
    assert!(topics.contains("flights"), "{topics:?}");
}

#[test]
fn an_upgrade_from_the_release_before_is_as_its_page_shows_it() {
    let sandbox = Sandbox::new(Some(OLD));
    sandbox.succeed("quipu cluster up");
    run_marked(&sandbox, OLD);
}

#[test]
fn a_secure_cluster_is_as_its_page_shows_it() {
    run_marked(&Sandbox::new(None), SECURE);
}

#[test]
fn restores_and_a_recovery_are_as_their_page_shows_them() {
    run_marked(&Sandbox::new(None), BACKUP);
}

#[test]
fn a_switch_of_regions_is_as_its_page_shows_it() {
    run_marked(&Sandbox::new(None), REGIONS);
}

#[test]
fn the_shop_is_as_its_page_shows_it() {
    let (sandbox, shop) = (Sandbox::new(None), blocks::root().join("examples/shop"));
    sandbox.succeed(&format!("mkdir examples; cp -r '{}' examples", shop.display()));
    // The page starts its cluster in that folder, and the sandbox stops the one in its own.
    sandbox.succeed("mkdir .quipu; ln -s ../../.quipu examples/shop/.quipu");
    run_marked(&sandbox, SHOP);
    let page = blocks::text("docs/rules.md");
    for rule in fs::read_to_string(shop.join("rules.toml")).unwrap().split("\n\n").skip(1) {
        assert!(page.contains(rule), "the page lacks {rule}");
    }
}

fn run_marked(sandbox: &Sandbox, mark: &str) {
    let blocks = all_blocks();
    let run: Vec<&Block> =
        blocks.iter().filter(|block| block.is_shell() && block.needs == mark).collect();
    assert!(!run.is_empty());
    let wrong: Vec<String> =
        run.iter().filter_map(|block| sandbox.try_block(block).err()).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn commands_that_cannot_run_here_have_valid_arguments() {
    let blocks = all_blocks();
    let runs = |block: &Block| {
        ["", OLD, SECURE, BACKUP, REGIONS, SHOP, "http", "sql"].contains(&block.needs.as_str())
    };
    let marked = blocks.iter().filter(|block| block.is_shell() && !runs(block));
    let mut rejected = Vec::new();
    for block in marked {
        assert!(NEEDS.contains(&block.needs.as_str()), "{}: {}", block.location, block.needs);
        for command in block.commands() {
            rejected.extend(rejection(&command).map(|why| format!("{}: {why}", block.location)));
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}

#[test]
fn commands_within_sentences_have_names_that_exist() {
    let mut rejected = Vec::new();
    for page in blocks::pages() {
        let text = blocks::text(&page);
        // Every second part is a block of code.
        let sentences = text.split("```").step_by(2);
        let quoted = sentences.flat_map(|part| part.split('`').skip(1).step_by(2));
        let is_command = |words: &&str| words.starts_with("quipu ") && !words.contains(" help ");
        for words in quoted.filter(is_command) {
            // Arguments may be omitted or be placeholders, so check only the lower-case command
            // names.
            let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
            let is_flag = |word: &&str| word.starts_with('-');
            let names = words.split(' ').take_while(|word| is_name(word) && !is_flag(word));
            let command: Vec<String> = names.map(str::to_owned).collect();
            rejected.extend(rejection(&command).map(|why| format!("{page}: {why}")));
        }
    }
    assert!(rejected.is_empty(), "{}", rejected.join("\n"));
}

/// Returns why a program rejects `command`, if it does. Only its argument parser runs.
fn rejection(command: &[String]) -> Option<String> {
    let (name, arguments) = command.split_first()?;
    let name = name.rsplit('/').next()?;
    let ended = match (name, arguments) {
        ("quipu" | "quipu-live", _) => run_parser(name, arguments, "--help"),
        ("quipud", _) => run_parser(name, arguments, "--print-config"),
        ("cargo", [sub, rest @ ..]) if sub == "sim" => run_parser("quipu-sim", rest, "--help"),
        // `-n` is a dry run.
        ("make", _) => {
            let mut make = Command::new("make");
            make.arg("-n").args(arguments).current_dir(blocks::root()).output().unwrap()
        }
        ("cargo", [sub, rest @ ..]) if sub == "build" => return unknown_package(rest),
        _ if OTHERS.contains(&name) => return None,
        _ => return Some(format!("what is `{name}`?")),
    };
    let errors = String::from_utf8_lossy(&ended.stderr);
    (!ended.status.success()).then(|| format!("{}: {errors}", command.join(" ")))
}

/// Runs one of our programs with a final flag that succeeds only if `arguments` are valid.
fn run_parser(program: &str, arguments: &[String], flag: &str) -> Output {
    Command::new(sandbox::built(program)).args(arguments).arg(flag).output().unwrap()
}

/// A package after `-p` that this workspace does not have.
fn unknown_package(arguments: &[String]) -> Option<String> {
    let lock = fs::read_to_string(blocks::root().join("Cargo.lock")).unwrap();
    let pairs = arguments.iter().zip(arguments.iter().skip(1));
    let packages = pairs.filter(|(flag, _)| *flag == "-p").map(|(_, package)| package);
    let is_unknown = |package: &&String| !lock.contains(&format!("\nname = \"{package}\"\n"));
    packages.filter(is_unknown).map(|package| format!("no package {package}")).next()
}

#[test]
fn data_on_pages_is_what_it_says() {
    let mut wrong = Vec::new();
    for block in all_blocks() {
        let fault = match block.language.as_str() {
            "json" => {
                let parse = serde_json::from_str::<serde_json::Value>;
                block.text.lines().find_map(|line| parse(line).err()).map(|error| error.to_string())
            }
            "toml" if block.needs == "rules" => {
                let file = format!("name = 'page'\n{}", block.text);
                quipu_rules::Rules::parse(&file).err().map(|error| error.to_string())
            }
            "toml" => settings_error(&block.text),
            "rust" if !rust::is_tested(&block) => Some("no test runs this".to_owned()),
            "rust" | "sh" | "console" | "text" | "hex" | "python" | "js" | "sql" | "yaml" => None,
            // `scripts/java.sh --scenes` runs these.
            "java" => None,
            // `scripts/kafka/migrate.py` gives this one to MirrorMaker.
            "properties" if block.location.starts_with("docs/migrating.md") => None,
            other => Some(format!("what is `{other}`?")),
        };
        wrong.extend(fault.map(|fault| format!("{}: {fault}", block.location)));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns the error of `quipud` for a configuration file, if any.
fn settings_error(text: &str) -> Option<String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("quipud.toml");
    fs::write(&file, text).unwrap();
    let arguments = ["--config".to_owned(), file.display().to_string()];
    let ended = run_parser("quipud", &arguments, "--print-config");
    (!ended.status.success()).then(|| String::from_utf8_lossy(&ended.stderr).into_owned())
}
