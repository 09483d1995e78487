//! A temporary directory in which the pages' commands run verbatim against this build of `quipu`
//! and `quipud`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use super::blocks::Block;

/// Timeout of one block.
const BLOCK_SECONDS: &str = "60";

/// Separates the outputs of a block's commands.
const MARK: &str = "=== next command ===";

/// A working directory with our binaries on `$PATH`. Its cluster is deleted on drop.
pub(crate) struct Sandbox {
    folder: tempfile::TempDir,
    /// The first port of the local cluster, in place of the 9400 of the pages.
    pub(crate) base_port: u16,
}

impl Sandbox {
    /// With `release`, the cluster's nodes emulate that older release.
    pub(crate) fn new(release: Option<&str>) -> Sandbox {
        let folder = tempfile::tempdir().unwrap();
        let sandbox = Sandbox { base_port: free_ports(), folder };
        let commands = sandbox.folder.path().join("bin");
        fs::create_dir(&commands).unwrap();
        symlink(built("quipud"), commands.join("quipud")).unwrap();
        // This wrapper adds what the pages omit: free ports, and a short demo that runs only once
        // for all pages.
        let acting =
            release.map(|version| format!("export QUIPU_ACT_AS={version};")).unwrap_or_default();
        let script = format!(
            "#!/bin/bash\n\
             case \"$1 $2\" in\n\
             'cluster up') {acting} exec -a quipu {quipu} \"$@\" --base-port {port} ;;\n\
             'demo ') [ -s demo.txt ] || {quipu} demo --seconds 3 >demo.txt; cat demo.txt ;;\n\
             '--dir drill') exec -a quipu {quipu} \"${{@/#9700/{second}}}\" ;;\n\
             *) exec -a quipu {quipu} \"$@\" ;;\n\
             esac\n",
            quipu = env!("CARGO_BIN_EXE_quipu"),
            port = sandbox.base_port,
            second = free_ports(),
        );
        write_program(&commands.join("quipu"), &script);
        let new = format!("#!/bin/sh\nexec '{}' \"$@\"\n", built("quipud").display());
        write_program(&sandbox.folder.path().join("quipud.new"), &new);
        sandbox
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

    /// Runs a script that must succeed, and returns its stdout.
    pub(crate) fn succeed(&self, script: &str) -> String {
        let ran = self.run(script);
        assert!(ran.status.success(), "{script}: {}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8(ran.stdout).unwrap()
    }

    /// Runs a block and checks its output.
    pub(crate) fn try_block(&self, block: &Block) -> Result<(), String> {
        let steps = block.steps();
        let commands: Vec<&str> = steps.iter().map(|step| step.command.as_str()).collect();
        let ran = self.run(&commands.join(&format!("\necho '{MARK}'\n")));
        let printed = String::from_utf8_lossy(&ran.stdout);
        if !ran.status.success() {
            let errors = String::from_utf8_lossy(&ran.stderr);
            return Err(format!("{}: {}\n{printed}{errors}", block.location, ran.status));
        }
        for (step, printed) in steps.iter().zip(printed.split(MARK)) {
            if step.output.as_ref().is_some_and(|shown| !is_shown(shown, printed)) {
                return Err(format!(
                    "{}: `{}` prints something else than the page shows:\n{printed}",
                    block.location, step.command
                ));
            }
        }
        Ok(())
    }
}

impl Drop for Sandbox {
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

/// Whether the output matches the page. Numbers, ids and whitespace may differ, and `…` matches
/// anything.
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

/// Normalizes whitespace, and replaces each number and id with 0.
fn without_figures(text: &str) -> String {
    let words = text.split_whitespace().map(|word| {
        let of_id = |c: char| c.is_ascii_hexdigit() || c == '-';
        if word.len() >= 8 && word.chars().all(of_id) && word.contains(char::is_numeric) {
            return "0".to_owned();
        }
        let mut figureless = String::new();
        for c in word.chars() {
            if !c.is_ascii_digit() {
                figureless.push(c);
            } else if !figureless.ends_with('0') {
                figureless.push('0');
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
