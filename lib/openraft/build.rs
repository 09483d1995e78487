//! Copies the source of the published openraft, and applies [`CHANGES`] to the copy; see
//! docs/adr/0017-many-raft-groups.md. As a build script, this applies to every build, also to
//! `cargo install --git`.

use std::env;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

/// Each has a file, a text that is there once, and its replacement.
const CHANGES: [(&str, &str, &str); 8] = [
    // A write or a change of members needs no lease.
    ("core/raft_core.rs", "if !lh.is_lease_valid() {", "if false {"),
    // No read relies on a lease, so a restarted follower votes at once.
    (
        "engine/engine_impl.rs",
        "self.state.vote.touch(C::now(), self.config.timer_config.leader_lease);",
        "",
    ),
    // For the same reason, a transfer overrides the lease of any leader.
    (
        "engine/engine_impl.rs",
        "req.leadership_transfer_from.as_ref() == Some(self.state.vote_ref())",
        "req.leadership_transfer_from.is_some()",
    ),
    // An append does not change the server metrics, which would wake their watchers.
    ("core/raft_core.rs", "st.last_leader_contact().map(SerdeInstant::new)", "None"),
    // A closed stream is dropped. It could otherwise block the core until a dead node times out.
    (
        "replication/mod.rs",
        "self.finish_closed_session(session_tx, Self::drain(resp_strm)).await;",
        "",
    ),
    // Committed entries are read while they are applied, not all at once.
    ("core/sm/worker.rs", "self.worker_loop(reader, commands)", "self.run(reader, commands)"),
    ("core/sm/worker.rs", "mod intake;", "mod intake; mod streaming;"),
    // A snapshot also replaces a shorter log that ends in a later term.
    (
        "engine/handler/following_handler/mod.rs",
        "let local = self.state.get_log_id(snap_last_log_id.index());",
        "let later = self.state.last_log_id().filter(|last| **last > snap_last_log_id).cloned();
         let local = self.state.get_log_id(snap_last_log_id.index()).or(later);",
    ),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-env-changed=QUIPU_OPENRAFT_SOURCE");
    let source = published().ok_or(
        "cargo's registry has no source of openraft; set QUIPU_OPENRAFT_SOURCE to its folder",
    )?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    copy(&source.join("src"), &out)?;
    fs::write(out.join("core/sm/worker/streaming.rs"), include_str!("src/worker.rs"))?;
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
