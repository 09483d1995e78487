//! A folder in which the commands of the pages run, as a reader would type them, against the
//! `quipu` and `quipud` of this source.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::blocks::Block;

/// Seconds for the commands of one block.
const BLOCK_SECONDS: &str = "60";

/// Separates the outputs of a block's commands.
const MARK: &str = "=== next command ===";

/// Commands by their names on the path, and nodes that end with it.
pub(crate) struct Room {
    folder: tempfile::TempDir,
    /// The first port of the local cluster, in place of the 9400 of the pages.
    pub(crate) base_port: u16,
    /// Commands may have left topics behind.
    is_used: bool,
}

impl Room {
    /// `release`: the nodes of its cluster act as this older one.
    pub(crate) fn new(release: Option<&str>) -> Room {
        let folder = tempfile::tempdir().unwrap();
        let room = Room { base_port: free_ports(), is_used: false, folder };
        let commands = room.folder.path().join("bin");
        fs::create_dir(&commands).unwrap();
        symlink(built("quipud"), commands.join("quipud")).unwrap();
        // What a reader needs not type: ports that are free here, and a demo that is over soon and
        // runs once for all pages that show it.
        let acting = release.map(|it| format!("export QUIPU_ACT_AS={it};")).unwrap_or_default();
        let script = format!(
            "#!/bin/bash\n\
             case \"$1 $2\" in\n\
             'cluster up') {acting} exec -a quipu {quipu} \"$@\" --base-port {port} ;;\n\
             'demo ') [ -s demo.txt ] || {quipu} demo --seconds 3 >demo.txt; cat demo.txt ;;\n\
             *) exec -a quipu {quipu} \"$@\" ;;\n\
             esac\n",
            quipu = env!("CARGO_BIN_EXE_quipu"),
            port = room.base_port,
        );
        write_program(&commands.join("quipu"), &script);
        let new = format!("#!/bin/sh\nexec '{}' \"$@\"\n", built("quipud").display());
        write_program(&room.folder.path().join("quipud.new"), &new);
        room
    }

    /// Runs a script of bash.
    pub(crate) fn run(&self, script: &str) -> Output {
        let folder = self.folder.path();
        let mut path = folder.join("bin").into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap());
        let mut command = Command::new("timeout");
        command.args([BLOCK_SECONDS, "bash", "-euo", "pipefail", "-c", script]).current_dir(folder);
        command.env("PATH", path).env_remove("QUIPU_NODES").env_remove("QUIPUD");
        command.output().unwrap()
    }

    /// The same, for a script that must succeed. Gives its output.
    pub(crate) fn succeed(&self, script: &str) -> String {
        let ran = self.run(script);
        assert!(ran.status.success(), "{script}: {}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8(ran.stdout).unwrap()
    }

    /// Runs a block, with a cluster that runs unless the block starts it. Says what is wrong with
    /// it, if anything.
    pub(crate) fn try_block(&mut self, block: &Block) -> Result<(), String> {
        if block.text.contains("quipu ") && !block.text.contains("quipu cluster up") {
            self.succeed("quipu cluster up");
        }
        self.is_used |= block.text.contains("quipu ");
        let steps = block.steps();
        let commands: Vec<&str> = steps.iter().map(|step| step.command.as_str()).collect();
        let ran = self.run(&commands.join(&format!("\necho '{MARK}'\n")));
        let printed = String::from_utf8_lossy(&ran.stdout);
        if !ran.status.success() {
            let errors = String::from_utf8_lossy(&ran.stderr);
            return Err(format!("{}: {}\n{printed}{errors}", block.place, ran.status));
        }
        for (step, printed) in steps.iter().zip(printed.split(MARK)) {
            if step.output.as_ref().is_some_and(|shown| !is_shown(shown, printed)) {
                return Err(format!(
                    "{}: `{}` prints something else than the page shows:\n{printed}",
                    block.place, step.command
                ));
            }
        }
        Ok(())
    }
}

impl Room {
    /// So that the next page can create its own. All nodes run afterwards.
    pub(crate) fn delete_topics(&mut self) {
        if std::mem::take(&mut self.is_used) {
            let names = "quipu topic ls -o json | sed 's/.*\"topic\":\"\\([^\"]*\\)\".*/\\1/'";
            self.succeed(&format!(
                "quipu cluster up; for name in $({names}); do quipu topic rm $name --yes; done"
            ));
        }
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.run("quipu cluster down --delete-data");
    }
}

/// A binary of this build. `make test` builds all of them first.
pub(crate) fn built(name: &str) -> PathBuf {
    let file = Path::new(env!("CARGO_BIN_EXE_quipu")).with_file_name(name);
    assert!(file.is_file(), "build the binaries first: cargo build --workspace --bins");
    file
}

fn write_program(path: &Path, script: &str) {
    fs::write(path, script).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// The first of three free ports in a row, with three more for metrics 100 ports higher.
fn free_ports() -> u16 {
    let mut triples = (0..100).map(|_| local_nodes::ports::free(3).unwrap());
    triples.find(|ports| ports[2] == ports[0] + 2).expect("some ports are free")[0]
}

/// Whether a command printed what a page shows. Figures and ids may differ, `…` stands for
/// anything, and blanks don't count.
fn is_shown(shown: &str, printed: &str) -> bool {
    let printed = without_figures(printed);
    let parts: Vec<String> = shown.split('…').map(without_figures).collect();
    let (Some(first), Some(last)) = (parts.first(), parts.last()) else { return false };
    if parts.len() == 1 {
        return printed == *first;
    }
    if !printed.starts_with(first) || !printed.ends_with(last) {
        return false;
    }
    let mut rest = &printed[..];
    parts.iter().all(|part| match rest.find(part) {
        Some(at) => {
            rest = &rest[at + part.len()..];
            true
        }
        None => false,
    })
}

/// The words, with one 0 for each number and each id.
fn without_figures(text: &str) -> String {
    let words = text.split_whitespace().map(|word| {
        let of_id = |c: char| c.is_ascii_hexdigit() || c == '-';
        if word.len() >= 8 && word.chars().all(of_id) && word.contains(char::is_numeric) {
            return "0".to_owned();
        }
        let mut figureless = String::new();
        for c in word.chars() {
            match c.is_ascii_digit() {
                true if figureless.ends_with('0') => {}
                true => figureless.push('0'),
                false => figureless.push(c),
            }
        }
        figureless
    });
    words.collect::<Vec<String>>().join(" ")
}

#[test]
fn what_a_page_shows_may_differ_in_figures_only() {
    assert!(is_shown("a  12 b 0d9f0f6e-…\nc", "a 7 b 77777777-1234-abcd x\n c"));
    assert!(is_shown("on 127.0.0.1:9400", "on 127.0.0.1:14000"));
    assert!(!is_shown("a 12 b", "a 12 c"));
    assert!(!is_shown("a 12", "a 12 b"));
    assert!(is_shown("a 12 …", "a 12 b"));
    assert!(!is_shown("a … b", "a b c"));
}
