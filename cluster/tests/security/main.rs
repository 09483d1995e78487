//! Tests of TLS, logins, permissions, quotas and the audit log, on real nodes.
//!
//! - `nodes`: the test cluster; `wire`: raw gRPC and Kafka requests;
//! - `grpc_rules`, `kafka_rules`: the permissions that each request needs;
//! - `logins`: secrets, revocation and the audit log; `rolling`: changes under load; `quotas`;
//! - `certificates`: validation and renewal; `sessions`: SASL and Kafka's admin tools.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

mod certificates;
mod grpc_rules;
mod kafka_rules;
mod logins;
mod nodes;
mod quotas;
mod rolling;
mod sessions;
mod wire;
