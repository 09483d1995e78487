//! The node's gRPC server: the public services (quipu.v1), the services between nodes, health and
//! reflection. It converts requests to the types of `node_service`, which has the rules, and
//! converts the results back.
//!
//! A client's call passes through these modules in order:
//!
//! - `serve` and `connection`: the listener and its sockets.
//! - `login`: authentication, the request quota and causality tokens.
//! - `admission`: the limit on concurrent calls.
//! - The service: `log` (with `append_stream`, `read_stream` and `follow`), `commands`, `events`,
//!   `groups`, `order`, `queries`, `admin` or `access`. `convert` has their messages, `status` the
//!   errors.
//! - `delivery`: holds a read's memory until the response is sent. `date_header` adds the date.
//!
//! `peer_server` serves other nodes; `health` and `reflection` serve generic tools.
//! This file registers the public services with their message size limits.
//!
//! Every call has a deadline: its own, or [`limits::CALL_WITHIN`]. Streams end when the client
//! disconnects or the node stops.

mod access;
mod admin;
mod admission;
mod append_stream;
mod commands;
mod connection;
mod convert;
mod data;
mod date_header;
mod delivery;
mod events;
mod follow;
mod groups;
mod health;
mod keys;
mod log;
mod login;
mod order;
mod peer_server;
mod queries;
mod read_stream;
mod reflection;
mod serve;
mod status;
mod tags;
mod transactions;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use quipu_proto::MESSAGE_BYTES_MAX;
use quipu_proto::v1::access_server::AccessServer;
use quipu_proto::v1::admin_server::AdminServer;
use quipu_proto::v1::commands_server::CommandsServer;
use quipu_proto::v1::data_server::DataServer;
use quipu_proto::v1::events_server::EventsServer;
use quipu_proto::v1::groups_server::GroupsServer;
use quipu_proto::v1::keys_server::KeysServer;
use quipu_proto::v1::log_server::LogServer;
use quipu_proto::v1::order_server::OrderServer;
use quipu_proto::v1::queries_server::QueriesServer;
use quipu_proto::v1::tags_server::TagsServer;
use quipu_proto::v1::transactions_server::TransactionsServer;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;

use self::access::AccessService;
use self::admin::AdminService;
use self::admission::Admission;
use self::commands::CommandsService;
pub use self::commands::serve_command;
use self::data::DataService;
use self::events::EventsService;
use self::groups::GroupsService;
use self::health::Serving;
use self::keys::KeysService;
use self::log::LogService;
use self::login::for_clients;
use self::queries::QueriesService;
pub use self::serve::serve;
use node_gateway::Gateway;
use node_runtime::limits;
use node_service::{Permit, RequestContext};

/// Holds a permit for as long as the stream exists.
fn with_permit<T>(
    permit: Permit,
    messages: impl Stream<Item = T> + Send + 'static,
) -> BoxStream<'static, T> {
    let messages = messages.inspect(move |_| {
        let _kept = &permit;
    });
    messages.boxed()
}

/// Returns the routes of all public services.
pub(crate) fn services(ctx: Arc<RequestContext>, gateway: Arc<Gateway>) -> Routes {
    let admission = Admission(ctx.calls.clone());
    let log = LogServer::new(LogService)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let commands = CommandsServer::new(CommandsService)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let tags = TagsServer::new(tags::TagsService)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let events = EventsServer::new(EventsService)
        .max_decoding_message_size(limits::EVENTS_REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let data = DataServer::new(DataService)
        .max_decoding_message_size(limits::DECODE_REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let keys = KeysServer::new(KeysService)
        .max_decoding_message_size(limits::EVENTS_REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let order = OrderServer::new(order::OrderService(gateway.clone()))
        .max_decoding_message_size(limits::DECODE_REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let queries = QueriesServer::new(QueriesService(gateway))
        .max_decoding_message_size(limits::EVENTS_REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let transactions = TransactionsServer::new(transactions::TransactionsService)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::ANSWER_BYTES_MAX);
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
        .add_service(for_clients(&ctx, admission.over(commands)))
        .add_service(for_clients(&ctx, admission.over(tags)))
        .add_service(for_clients(&ctx, admission.over(events)))
        .add_service(for_clients(&ctx, admission.over(data)))
        .add_service(for_clients(&ctx, admission.over(keys)))
        .add_service(for_clients(&ctx, admission.over(order)))
        .add_service(for_clients(&ctx, admission.over(queries)))
        .add_service(for_clients(&ctx, admission.over(groups)))
        .add_service(for_clients(&ctx, admission.over(transactions)))
        .add_service(for_clients(&ctx, admission.over(admin)))
        .add_service(for_clients(&ctx, admission.over(access)))
        .add_service(HealthServer::new(Serving(ctx)));
    reflection::add_to(routes)
}
