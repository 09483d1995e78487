//! Ends the test process without static destructors, as `quipud` does while its store is open.
//!
//! Most tests just drop their nodes. The log writer's thread may then still be closing RocksDB
//! while the process exits, and RocksDB aborts if it locks a static mutex that was destroyed.

#![allow(unsafe_code, reason = "the standard library has no exit handlers")]

use std::ffi::{c_int, c_void};

unsafe extern "C" {
    /// glibc's `atexit` that also passes the exit status.
    fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
}

/// Skips the destructors of the statics that exist by now, so call it AFTER opening a store.
pub(super) fn skip_static_destructors() {
    extern "C" fn exit_now(status: c_int, _: *mut c_void) {
        // SAFETY: `_exit` may be called at any time. Rust flushes its output before exit handlers.
        unsafe { libc::_exit(status) }
    }
    // SAFETY: the handler does not read its argument.
    assert_eq!(unsafe { on_exit(exit_now, std::ptr::null_mut()) }, 0);
}

/// Fails by aborting the process at its exit.
#[tokio::test]
async fn no_static_destructor_runs_once_a_node_has_started() {
    extern "C" fn destructor() {
        std::process::abort();
    }
    // SAFETY: `destructor` is a plain function, valid until the process ends.
    assert_eq!(unsafe { libc::atexit(destructor) }, 0);

    super::start_fresh(|| super::node_config(1, super::free_port())).await;
}
