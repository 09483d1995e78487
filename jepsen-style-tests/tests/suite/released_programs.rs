//! Programs written against released client libraries, unchanged, built with today's library and
//! run against a real node: `client/tests/released/RELEASE`, which `cargo test` builds as examples.

use std::path::Path;
use std::time::Duration;

use crate::one_node::OneNode;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a program to its end and returns what it printed.
async fn run(program: &str, arguments: &[&str]) -> String {
    let built = Path::new(env!("CARGO_BIN_EXE_quipu-sim")).with_file_name("examples").join(program);
    assert!(built.exists(), "{program} is not built: cargo build -p quipu-client --examples");
    let mut command = Command::new(built);
    let ended = command.args(arguments).kill_on_drop(true).output();
    let output = tokio::time::timeout(TIMEOUT, ended).await.expect("it ends").unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {}\n{printed}{error}", output.status);
    printed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn programs_of_release_0_2_run_unchanged() {
    let node = OneNode::start().await;
    let address = node.address.as_str();

    let printed = run("released-0-2-produce-and-consume", &[address]).await;
    assert!(printed.contains("100 orders are on stable storage"), "{printed}");
    let printed = run("released-0-2-consume-in-group", &["orders", "readers", address]).await;
    let records = printed.lines().filter(|line| !line.starts_with('#')).count();
    assert_eq!(records, 100, "{printed}");
    let printed = run("released-0-2-conditional-append", &[address]).await;
    // 100 are there, and ten want 30 each.
    assert!(printed.ends_with("what is left: 10\n"), "{printed}");
    run("released-0-2-event-sourced-aggregate", &[address]).await;
    node.stop().await;
}
