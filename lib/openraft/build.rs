//! Copies the source of the published openraft, lets its queues start empty, lets a leader write
//! without a lease, removes a panic after a cancelled call, and makes the validation of its state
//! optional. Raft's safety depends on none of these. As a build script, this applies to every
//! build, also to `cargo install --git`.

use std::env;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

/// Each has a file, a text that is there once, and its replacement.
const CHANGES: [(&str, &str, &str); 6] = [
    (
        "core/raft_core.rs",
        "let mut lh = match self.ensure_writable_leader_handler()",
        "let mut lh = match self.ensure_leader_handler()",
    ),
    ("engine/engine_impl.rs", "EngineOutput::new(4096)", "EngineOutput::new(0)"),
    ("engine/engine_output.rs", "pending_capacity = 1024", "pending_capacity = 0"),
    ("raft/mod.rs", "with_capacity(1024 * 8)", "with_capacity(0)"),
    (
        "raft/raft_inner.rs",
        r#"unreachable!("RaftCore should have already quit")"#,
        "Err(Fatal::Stopped)",
    ),
    ("replication/inflight_append_queue.rs", "with_capacity(32)", "new()"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=QUIPU_OPENRAFT_SOURCE");
    let source = published().ok_or(
        "cargo's registry has no source of openraft; set QUIPU_OPENRAFT_SOURCE to its folder",
    )?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    copy(&source.join("src"), &out)?;
    for (file, old, new) in CHANGES {
        let text = fs::read_to_string(out.join(file))?;
        if text.matches(old).count() != 1 {
            return Err(format!("{file} does not have exactly one `{old}`").into());
        }
        fs::write(out.join(file), text.replace(old, new))?;
    }
    // `include!` takes no inner attributes. They only set lints and documentation.
    let root = fs::read_to_string(out.join("lib.rs"))?;
    let items = root.lines().filter(|line| !line.starts_with("#![") && !line.starts_with("//!"));
    Ok(fs::write(out.join("lib.rs"), Vec::from_iter(items).join("\n"))?)
}

/// Cargo unpacks all packages before it runs a build script, but does not say where.
fn published() -> Option<PathBuf> {
    if let Some(folder) = env::var_os("QUIPU_OPENRAFT_SOURCE") {
        return Some(folder.into());
    }
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(env::home_dir()?.join(".cargo")))?;
    let registries = fs::read_dir(home.join("registry/src")).ok()?.flatten();
    let name = concat!("openraft-", env!("CARGO_PKG_VERSION"));
    registries.map(|registry| registry.path().join(name)).find(|it| it.join(".cargo-ok").exists())
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if from.is_file() {
        if from.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(from)?;
            return fs::write(to, source.replace("Valid::new(", "crate::validated_on_request("));
        }
        // Unlike `fs::copy`, this leaves the copy of a read-only file writable.
        return fs::write(to, fs::read(from)?);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))
    })
}
