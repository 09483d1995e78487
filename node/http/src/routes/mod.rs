//! The calls, with a module for each resource. Their doc comments become the OpenAPI document, and
//! a call can only be added together with its description.

#![allow(unused_qualifications, reason = "in the code that `utoipa::path` generates")]

mod access;
mod append;
mod atomic;
mod cluster;
mod consume;
mod groups;
mod handler;
mod integrity;
mod keys;
mod letters;
mod read;
mod rules;
mod search;
mod sql;
mod state;
mod tags;
mod topics;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

type Caller = axum::Extension<node_gateway::Session>;

pub(crate) fn all() -> OpenApiRouter {
    OpenApiRouter::new()
        .routes(routes!(append::append, read::read))
        .routes(routes!(atomic::append_atomic))
        .routes(routes!(read::follow))
        .routes(routes!(keys::list_keys))
        .routes(routes!(append::append_to_key, keys::read_key))
        .routes(routes!(tags::query_tags))
        .routes(routes!(tags::append_if))
        .routes(routes!(state::state))
        .routes(routes!(state::history))
        .routes(routes!(state::diff))
        .routes(routes!(search::get))
        .routes(routes!(search::trace))
        .routes(routes!(sql::sql))
        .routes(routes!(consume::poll))
        .routes(routes!(consume::commit))
        .routes(routes!(consume::list_offsets))
        .routes(routes!(consume::leave))
        .routes(routes!(groups::list_groups))
        .routes(routes!(groups::describe_group, groups::delete_group))
        .routes(routes!(groups::seek))
        .routes(routes!(rules::measure_rules))
        .routes(routes!(letters::list_letters))
        .routes(routes!(letters::retry_letters))
        .routes(routes!(letters::drop_letters))
        .routes(routes!(handler::begin_handling))
        .routes(routes!(handler::list_sequences))
        .routes(routes!(handler::next_step))
        .routes(routes!(handler::mark_call))
        .routes(routes!(handler::report_result))
        .routes(routes!(handler::end_handling))
        .routes(routes!(topics::list_topics, topics::create_topic))
        .routes(routes!(topics::describe_topic, topics::alter_topic, topics::delete_topic))
        .routes(routes!(topics::list_partitions, topics::add_partitions))
        .routes(routes!(topics::trim))
        .routes(routes!(cluster::health))
        .routes(routes!(cluster::metrics))
        .routes(routes!(cluster::list_nodes))
        .routes(routes!(cluster::list_moves))
        .routes(routes!(cluster::describe_settings))
        .routes(routes!(cluster::traffic))
        .routes(routes!(cluster::latency))
        .routes(routes!(cluster::backup))
        .routes(routes!(integrity::erase))
        .routes(routes!(integrity::verify))
        .routes(routes!(integrity::integrity))
        .routes(routes!(integrity::prove))
        .routes(routes!(access::describe_access, access::change_access))
        .routes(routes!(access::create_token))
        .routes(routes!(access::describe_login))
}
