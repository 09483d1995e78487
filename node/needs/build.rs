//! Fails the build early, with a line that names the packages to install, if RocksDB can't be
//! compiled on this machine.

// The checks are also this crate's library, so that `cargo test` runs their tests.
#[allow(dead_code, unreachable_pub, reason = "the module is the library too")]
#[path = "src/lib.rs"]
mod needs;

use std::path::Path;
use std::process::Command;

fn main() {
    // After one success, don't run again when the environment changes: each run would rebuild every
    // dependent crate.
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=src/lib.rs");

    // Only native Linux builds are checked. Other toolchains are located in too many ways.
    if !cfg!(target_os = "linux") || std::env::var_os("HOST") != std::env::var_os("TARGET") {
        return;
    }
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let machine = needs::Machine {
        root: Path::new("/"),
        variable: &variable,
        llvm_prefix: llvm_prefix(variable("LLVM_CONFIG_PATH")),
    };
    if let Some(missing) = needs::missing(&machine) {
        println!("cargo::error={missing}");
    }
}

/// The output of `llvm-config --prefix`, obtained as clang-sys does.
fn llvm_prefix(program: Option<std::ffi::OsString>) -> Option<std::path::PathBuf> {
    let program = program.unwrap_or_else(|| "llvm-config".into());
    let output = Command::new(program).arg("--prefix").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.lines().next().map(Into::into)
}
