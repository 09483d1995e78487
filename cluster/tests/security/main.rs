//! TLS, logins, permissions, quotas and the audit, on real nodes.
//!
//! - `nodes`: the cluster of a test; `wire`: single calls, by either protocol;
//! - `grpc_rules`, `kafka_rules`: what each call needs;
//! - `logins`: secrets, revocation and the audit; `rolling`: changes under load; `quotas`;
//! - `certificates`: which are refused, and renewals; `sessions`: SASL and Kafka's tools.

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
