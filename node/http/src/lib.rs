//! The node's HTTP API and its console (docs/http.md). It converts between JSON and the types of
//! `node_gateway`, which calls the leaders; the rules are those of `node_service`.
//!
//! A request passes through these modules in order:
//!
//! - `server`: connections. `browser` refuses the requests of other sites.
//! - `console`, `sign_in`, `openapi` and `webhook` answer without a login; they have no data of the
//!   cluster.
//! - `admission`: the login, the limit on concurrent calls, and the memory of bodies. `head` has
//!   what is refused before the body is read.
//! - `routes`: the calls. They use `extract` for parameters, `incoming` and `outgoing` for events,
//!   `append_size` for the limits of an append, and `problem` for errors.

mod admission;
mod append_size;
mod browser;
mod console;
mod extract;
mod head;
mod incoming;
mod openapi;
mod outgoing;
mod problem;
mod routes;
mod server;
mod sign_in;
mod webhook;

pub use server::serve;
