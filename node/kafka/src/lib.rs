//! Kafka clients: the listener that speaks their protocol. It turns their messages into what
//! `service` takes, and back, and decides nothing else about the log.
//!
//! - `listener`: who is let in; `connection`: one client, whose requests are answered in order;
//!   `frame`: where a request begins and ends, and who speaks something else;
//! - `api`: which requests there are, in which versions; docs/kafka.md has the same table;
//!   `lengths`: checks a message before it is decoded; `errors`: refusals as Kafka's numbers;
//! - `metadata`, `produce`, `fetch`, `offsets`, `producers`, `topics`, `partitions`: a file for
//!   each family of requests; `settings`: those of topics under Kafka's names;
//! - `groups`: requests about consumer groups, answered in `members`, `sharers`, `consumed`
//!   and `group_admin`;
//! - `admin`: requests of tools, answered in `configs` (with `broker_settings`), `log_dirs` and
//!   `nodes`; `authorized`: the operations that a caller may do;
//!   also in `quotas`, `reassignments`, `quorum` and `producer_admin`;
//! - `ahead`: reads what a consumer will ask for next;
//! - `led`: partitions that this node leads; `near`: replicas in a consumer's rack;
//!   `epochs`: leader epochs that never fall for a topic's name.
//!
//! Messages are decoded by the crate `kafka-protocol`; record batches are handed on as they are.
//! - `session`: logins and quotas; `acls`, `users`: their administration.
//!
//! To add a request: a line in `api::APIS` and one in `api::take`, its fields in `lengths`, and a
//! place in docs/kafka.md. Tests name each of these that is missing.

mod acls;
mod admin;
mod ahead;
mod api;
mod authorized;
mod broker_settings;
mod configs;
mod connection;
mod consumed;
mod epochs;
mod errors;
mod fetch;
mod frame;
mod group_admin;
mod groups;
mod led;
mod lengths;
mod listener;
mod log_dirs;
mod members;
mod metadata;
mod near;
mod nodes;
mod offsets;
mod partitions;
mod produce;
mod producer_admin;
mod producers;
mod quorum;
mod quotas;
mod reassignments;
mod session;
mod settings;
mod sharers;
mod topics;
mod users;

pub use self::listener::serve;
