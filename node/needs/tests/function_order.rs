//! Only release builds of `quipud` use `node/function-order.ld`, so a small program tries it here.

#![cfg(all(target_arch = "x86_64", target_os = "linux", target_env = "gnu"))]
#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

use std::path::Path;
use std::process::Command;

/// Functions that no node runs, one that starts it, and one that runs each of its tasks. The
/// compiler puts them in this order. Their hashes are of no build.
const PROGRAM: &str = r#"
    #[unsafe(export_name = "_ZN1a6unused17h0123456789abcdefE")]
    fn unused() -> u8 { 1 }
    #[unsafe(export_name = "_ZN4node6config4args17h0123456789abcdefE")]
    fn start() -> u8 { 2 }
    #[unsafe(export_name = "_ZN5tokio7runtime4task3raw4poll17h0123456789abcdefE")]
    fn busy() -> u8 { 3 }

    fn main() {
        let mut all = [(unused as fn() -> u8, "unused"), (start, "start"), (busy, "busy")];
        all.sort_by_key(|(function, _)| *function as usize);
        print!("{}", all.map(|(_, name)| name).join(" "));
    }
"#;

fn order(arguments: &[&str]) -> String {
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("function_order");
    let source = program.with_extension("rs");
    std::fs::write(&source, PROGRAM).unwrap();
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    let built = rustc.args(arguments).arg(source).arg("-o").arg(&program).output().unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    String::from_utf8(Command::new(program).output().unwrap().stdout).unwrap()
}

#[test]
fn busy_functions_come_first_and_unused_ones_last() {
    let script = concat!("-Clink-arg=-T", env!("CARGO_MANIFEST_DIR"), "/../function-order.ld");
    assert_eq!(order(&[]), "unused start busy");
    assert_eq!(order(&[script]), "busy start unused");
}
