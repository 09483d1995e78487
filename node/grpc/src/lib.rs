//! The public gRPC services (quipu.v1), with health and reflection, so that generic tools work.
//!
//! A request becomes our own types and is handed to `service`; what comes back becomes an answer or
//! a typed error. What clients may do is decided there, for all protocols.
//!
//! - here: what is served with which limits; `serve`: the port; `reflection`: its description;
//! - `admission`: room for calls, taken before they are read; `serving`: the health service;
//! - `log`: appending and reading; `append_stream`, `read_stream`, `follow`: many of them on one
//!   stream;
//! - `delivery`: the memory of answers with records, until they are sent;
//! - `events`: filters and searches; `groups`: consumer groups;
//! - `admin`: topics, cluster, replicas;
//! - `login`: who calls; `access`: users, rules and quotas; `warden`: what nodes ask of those;
//! - `convert`: generated types to ours and back; `status`: refusals to public errors.
//!
//! Every call ends by a deadline: its own, or [`limits::CALL_WITHIN`]. Streams end when the client
//! goes or the node stops.

mod access;
mod admin;
mod admission;
mod append_stream;
mod connection;
mod convert;
mod date_header;
mod delivery;
mod events;
mod follow;
mod groups;
mod log;
mod login;
mod peer_server;
mod read_stream;
mod reflection;
mod serve;
mod serving;
mod status;
mod warden;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use quipu_proto::MESSAGE_BYTES_MAX;
use quipu_proto::v1::access_server::AccessServer;
use quipu_proto::v1::admin_server::AdminServer;
use quipu_proto::v1::events_server::EventsServer;
use quipu_proto::v1::groups_server::GroupsServer;
use quipu_proto::v1::log_server::LogServer;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;

use self::access::AccessService;
use self::admin::AdminService;
use self::admission::Admission;
use self::events::EventsService;
use self::groups::GroupsService;
use self::log::LogService;
use self::login::for_clients;
pub use self::serve::serve;
use self::serving::Serving;
use node_runtime::limits;
use node_service::{Permit, RequestContext};

/// `messages`, which keep the room as long as they are there.
fn kept_with<T>(
    room: Permit,
    messages: impl Stream<Item = T> + Send + 'static,
) -> BoxStream<'static, T> {
    let messages = messages.inspect(move |_| {
        let _kept = &room;
    });
    messages.boxed()
}

/// Everything that clients may call.
pub(crate) fn services(ctx: Arc<RequestContext>) -> Routes {
    let admission = Admission(ctx.calls.clone());
    let log = LogServer::new(LogService)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let events = EventsServer::new(EventsService)
        .max_decoding_message_size(limits::EVENTS_REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let groups = GroupsServer::new(GroupsService)
        .max_decoding_message_size(limits::GROUPS_REQUEST_BYTES_MAX)
        .max_encoding_message_size(limits::ANSWER_BYTES_MAX);
    let admin = AdminServer::new(AdminService)
        .max_decoding_message_size(limits::ADMIN_REQUEST_BYTES_MAX)
        .max_encoding_message_size(limits::ANSWER_BYTES_MAX);
    let access = AccessServer::new(AccessService)
        .max_decoding_message_size(limits::GROUPS_REQUEST_BYTES_MAX)
        .max_encoding_message_size(limits::ANSWER_BYTES_MAX);
    let routes = Routes::new(for_clients(&ctx, admission.over(log)))
        .add_service(for_clients(&ctx, admission.over(events)))
        .add_service(for_clients(&ctx, admission.over(groups)))
        .add_service(for_clients(&ctx, admission.over(admin)))
        .add_service(for_clients(&ctx, admission.over(access)))
        .add_service(HealthServer::new(Serving(ctx)));
    reflection::add_to(routes)
}
