//! The listener for Kafka clients. It converts their requests to the types of `node_service`, which
//! has the rules, and converts the results back. The `kafka-protocol` crate decodes messages;
//! record batches pass through undecoded.
//!
//! A request passes through these modules in order:
//!
//! - `listener` accepts connections, and `connection` answers the requests of one in order.
//! - `frame` reads a message, and `session` handles SASL and quotas.
//! - `api` parses the header, has `lengths` check the body, and dispatches.
//!
//! The handlers, which map errors by `errors` and report permissions by `authorized`:
//!
//! - Records: `produce`, `producers` (ids), `offsets` (lookups), and `fetch` with `read_ahead` and
//!   `follower_fetch`. `read_replica` and `epochs` check and compute leader epochs.
//! - `transactions`, and `transaction_admin` for the tools.
//! - Topics: `metadata`, `topics` and `partitions`.
//! - Consumer groups, dispatched by `groups`: `classic_protocol`, `consumer_protocol` (KIP-848),
//!   `group_offsets` and `group_admin`.
//! - Administration, dispatched by `admin`: `configs` (with `settings` and `broker_settings`),
//!   `log_dirs`, `nodes`, `reassignments`, `quorum`, `producer_admin`, `acls`, `users` and
//!   `quotas`.
//!
//! To add an API: list it in `api::APIS`, dispatch it, describe its fields in `lengths`, and add it
//! to the table in docs/kafka.md. Tests fail for each step that is missing.

mod acls;
mod admin;
mod api;
mod authorized;
mod broker_settings;
mod classic_protocol;
mod configs;
mod connection;
mod consumer_protocol;
mod epochs;
mod errors;
mod fetch;
mod follower_fetch;
mod frame;
mod group_admin;
mod group_offsets;
mod groups;
mod lengths;
mod listener;
mod log_dirs;
mod metadata;
mod nodes;
mod offsets;
mod partitions;
mod produce;
mod producer_admin;
mod producers;
mod quorum;
mod quotas;
mod read_ahead;
mod read_replica;
mod reassignments;
mod session;
mod settings;
mod topics;
mod transaction_admin;
mod transactions;
mod users;

pub use self::listener::serve;
