//! Tests of what an application builds on the library, against `quipud --dev`.
//!
//! They run the `quipud` of the same build; `make test` builds it first.

#![allow(clippy::unwrap_used, reason = "a test ends where something is not as it must be")]

mod cache;
#[path = "../../examples/course_booking.rs"]
#[expect(dead_code, reason = "its main is not called")]
mod course_booking;
mod decisions;
mod projections;
#[path = "../../examples/read_model.rs"]
#[expect(dead_code, reason = "its main is not called")]
mod read_model;

use course_booking::School;
use quipu_client::testing::Node;

fn quipud() -> std::path::PathBuf {
    let test = std::env::current_exe().unwrap();
    test.ancestors().map(|folder| folder.join("quipud")).find(|file| file.is_file()).unwrap()
}

async fn start() -> (Node, School) {
    let node = Node::start_program(quipud()).await.unwrap();
    let school = School::connect(node.client().await.unwrap()).await.unwrap();
    (node, school)
}

#[tokio::test]
async fn a_node_ends_with_its_test_and_one_that_does_not_start_says_why() {
    let (node, _) = start().await;
    let address = node.grpc().to_owned();
    std::net::TcpStream::connect(&address).unwrap();
    drop(node);
    std::net::TcpStream::connect(&address).unwrap_err();
    for (program, reason) in [("no-such-quipud", "on the PATH"), ("ls", "did not start: ls: ")] {
        let error = Node::start_program(program).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
