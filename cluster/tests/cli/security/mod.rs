//! Tests of TLS, logins, permissions, quotas and the audit log, on real nodes.
//!
//! - `nodes`: the test cluster; `wire`: raw gRPC, HTTP and Kafka requests;
//! - `grpc_rules`, `http_rules`, `kafka_rules`: the permissions that each request needs;
//! - `logins`: secrets, revocation and the audit log; `rolling`: changes under load; `quotas`;
//! - `certificates`: validation and renewal; `sessions`: SASL and Kafka's admin tools;
//! - `accept`: the user that a topic's condition sees; `openid`: issuers and listeners.

mod accept;
mod certificates;
mod grpc_rules;
mod http_rules;
mod kafka_rules;
mod logins;
mod nodes;
mod openid;
mod quotas;
mod rolling;
mod sessions;
mod wire;
