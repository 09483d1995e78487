//! Copies the node's limits on Kafka requests. Their whole file would need crates slow to build.

use std::path::Path;
use std::{env, fs, io};

const LIMITS: &str = "../runtime/src/limits.rs";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={LIMITS}");
    let all = fs::read_to_string(LIMITS)?;
    let wanted = all.lines().filter(|line| line.starts_with("pub const KAFKA_REQUEST_"));
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&out).join("limits.rs"), Vec::from_iter(wanted).join("\n"))
}
