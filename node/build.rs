//! Has the linker put the functions that every node runs next to each other.
//!
//! Linux maps a program in pieces of 64 KiB or more. An empty node runs a quarter of its code, but
//! in the compiler's order that quarter is spread over nearly all pieces. `function-order.ld` names
//! it by patterns, which `scripts/order-functions.py` finds. A function that they miss costs one
//! piece of memory, and nothing else.

use std::env;
use std::path::Path;
use std::process::Command;

const SCRIPT: &str = "function-order.ld";

fn main() {
    println!("cargo::rerun-if-changed={SCRIPT}");
    // A build for tests has too many functions to match at each link.
    if variable("PROFILE") == "release" && links_with_lld() {
        println!("cargo::rustc-link-arg-bins=-T{}/{SCRIPT}", variable("CARGO_MANIFEST_DIR"));
    }
}

/// Rust's own linker takes a second for the script. GNU ld takes minutes, and others refuse it.
fn links_with_lld() -> bool {
    let has_chosen_linker = !variable("RUSTC_LINKER").is_empty()
        || variable("CARGO_ENCODED_RUSTFLAGS").contains("link");
    if has_chosen_linker || variable("TARGET") != "x86_64-unknown-linux-gnu" {
        return false;
    }
    // The Rust of a distribution may come without it.
    let libraries = Command::new(variable("RUSTC")).args(["--print", "target-libdir"]).output();
    libraries.is_ok_and(|output| {
        let folder = String::from_utf8_lossy(&output.stdout);
        Path::new(folder.trim_end()).with_file_name("bin").join("rust-lld").exists()
    })
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}
