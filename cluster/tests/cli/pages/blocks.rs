//! Extracts the code blocks, and the commands in them, from README.md and the pages under `docs`.

use std::fs;
use std::path::{Path, PathBuf};

/// Shell tokens that end a command. The words after `--` may be a command too.
const ENDS: [&str; 6] = ["|", "||", "&&", "&", ";", "--"];

/// Shell tokens that are followed by a file or a text, not by a command.
const REDIRECTIONS: [&str; 3] = ["<<<", ">", "<"];

/// The folder of the repository.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A block of code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    /// Page and line, for messages.
    pub(crate) location: String,
    /// The first word after the fence.
    pub(crate) language: String,
    /// The second word after the fence, which is not rendered: the block's requirement.
    pub(crate) needs: String,
    /// The content, without the fence's indentation.
    pub(crate) text: String,
}

/// A command of a block, and the output that the page shows, if any.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) command: String,
    pub(crate) output: Option<String>,
}

/// Returns the paths of all checked pages, relative to the repository root.
pub(crate) fn pages() -> Vec<String> {
    let mut pages = vec!["README.md".to_owned(), "CONTRIBUTING.md".to_owned()];
    let mut folders = vec!["docs".to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).expect("a folder of pages").flatten() {
            let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if entry.path().is_dir() {
                folders.push(path);
            } else if path.ends_with(".md") {
                pages.push(path);
            }
        }
    }
    pages[2..].sort();
    pages
}

pub(crate) fn text(page: &str) -> String {
    fs::read_to_string(root().join(page)).expect("a page")
}

/// The blocks of a page, in their order.
pub(crate) fn blocks(page: &str, text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        let unindented = line.trim_start();
        let Some(words) = unindented.strip_prefix("```") else { continue };
        let indentation = line.len() - unindented.len();
        let inside = lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != "```");
        let inside = inside.map(|line| line.get(indentation..).unwrap_or_default());
        let (language, needs) = words.trim().split_once(' ').unwrap_or((words.trim(), ""));
        blocks.push(Block {
            location: format!("{page}:{number}"),
            language: language.to_owned(),
            needs: needs.to_owned(),
            text: inside.collect::<Vec<&str>>().join("\n"),
        });
    }
    blocks
}

impl Block {
    /// Whether it has commands for a shell.
    pub(crate) fn is_shell(&self) -> bool {
        matches!(self.language.as_str(), "sh" | "console")
    }

    /// Splits the block into steps. In `console`, commands start with `$ ` and may be followed by
    /// their output; an `sh` block is one script.
    pub(crate) fn steps(&self) -> Vec<Step> {
        if self.language == "sh" {
            return vec![Step { command: self.text.clone(), output: None }];
        }
        let mut steps: Vec<Step> = Vec::new();
        let mut is_open = false;
        for line in self.text.lines() {
            if let Some(command) = line.strip_prefix("$ ") {
                steps.push(Step { command: command.to_owned(), output: None });
            } else {
                let step = steps.last_mut().expect("a console begins with a command");
                let part =
                    if is_open { &mut step.command } else { step.output.get_or_insert_default() };
                part.push('\n');
                part.push_str(line);
            }
            let command = &steps.last().expect("there is one by now").command;
            let may_go_on = steps.last().is_some_and(|step| step.output.is_none());
            // A command continues after a trailing backslash or within an open quote.
            is_open = may_go_on && (command.ends_with('\\') || shlex::split(command).is_none());
        }
        steps
    }

    /// Returns the words of each simple command, without comments.
    pub(crate) fn commands(&self) -> Vec<Vec<String>> {
        let scripts = self.steps().into_iter().map(|step| step.command.replace("\\\n", " "));
        // A quote may span lines; then the script is parsed as a whole.
        let lines = scripts.flat_map(|script| {
            if script.lines().all(is_whole) {
                script.lines().map(str::to_owned).collect()
            } else {
                vec![script]
            }
        });
        lines.flat_map(|line| commands(&line)).collect()
    }
}

fn is_whole(line: &str) -> bool {
    shlex::split(line).is_some()
}

/// Splits a line into commands, dropping variable assignments such as `A=b command`.
fn commands(line: &str) -> Vec<Vec<String>> {
    let words = shlex::split(line).expect("quotations end");
    let parts = words.split(|word| ENDS.contains(&word.as_str()));
    let unset = |words: &[String]| {
        let command = words.iter().skip_while(|word| word.contains('='));
        let is_argument = |word: &&String| !REDIRECTIONS.contains(&word.as_str());
        command.take_while(is_argument).cloned().collect::<Vec<String>>()
    };
    parts.map(unset).filter(|words| !words.is_empty()).collect()
}

#[test]
fn blocks_have_their_words_and_lose_their_indentation() {
    let page =
        "1. So:\n\n   ```console hosts\n   $ a \\\n     b\n   c\n   ```\n\n```json\n{}\n```\n";
    let found = blocks("p.md", page);
    assert_eq!((found[0].language.as_str(), found[0].needs.as_str()), ("console", "hosts"));
    assert_eq!((found[1].location.as_str(), found[1].text.as_str()), ("p.md:9", "{}"));
    let step = Step { command: "a \\\n  b".to_owned(), output: Some("\nc".to_owned()) };
    assert_eq!(found[0].steps(), [step]);
    assert_eq!(found[0].commands(), [["a", "b"]]);
}

#[test]
fn a_command_is_found_beside_others() {
    let line = "A=b zstd -dc a | quipu append t --key 'a b' && c -- quipu status > d  # a comment";
    let found: [&[&str]; 4] = [
        &["zstd", "-dc", "a"],
        &["quipu", "append", "t", "--key", "a b"],
        &["c"],
        &["quipu", "status"],
    ];
    assert_eq!(commands(line), found);
}
