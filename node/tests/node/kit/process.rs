//! Runs the `quipud` binary as a child process.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command};

use node::config::ENVIRONMENT_PREFIX;

/// Kills the child when it is dropped, so that a failed test leaves no process behind.
pub(crate) struct ChildGuard(pub(crate) Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A command for `quipud` that inherits no setting from the test's environment.
pub(crate) fn quipud_command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipud"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with(ENVIRONMENT_PREFIX) {
            command.env_remove(name);
        }
    }
    command
}

/// Sends an HTTP GET request and returns the whole response, including the status line.
pub(crate) fn http_get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}
