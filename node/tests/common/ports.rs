//! Ports for the nodes of tests that run side by side.

/// A port that no other test is given, also while its node is down.
pub(crate) fn free_port() -> u16 {
    local_nodes::ports::free(1).expect("a free port")[0]
}
