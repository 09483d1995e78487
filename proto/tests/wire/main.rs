//! Tests that the wire format stays compatible with earlier releases.

#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod groups_golden;
mod released_fields;
