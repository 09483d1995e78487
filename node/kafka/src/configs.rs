//! DescribeConfigs, AlterConfigs in its two forms, and ListConfigResources: the settings of topics,
//! of the cluster (Kafka's default broker), of nodes and of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse as Replaced;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ListConfigResourcesRequest,
    ListConfigResourcesResponse,
};
use kafka_protocol::protocol::StrBytes;
use node_core::ids::NodeLabel;
use node_core::settings::{self as catalog, Definition, Edit, EditKind, Scope, Values};
use node_core::topic_config::is_own_setting;
use quipu_proto::v1::ErrorCode;

use super::broker_settings;
use super::settings::{self, Entry};
use super::topics::{code_and_message, concurrently, once_each};
use node_runtime::limits;
use node_service::error::ApiError;
use node_service::topics::settings::{self as service, Owner, View};
use node_service::{ApiResult, RequestContext, names};

// Kafka's resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// A resource that is named several times is described once, with all the requested settings.
pub(super) async fn describe(
    ctx: &RequestContext,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    // `None`: all settings.
    let mut wanted: BTreeMap<(i8, &StrBytes), Option<BTreeSet<&str>>> = BTreeMap::new();
    for resource in &request.resources {
        let key = (resource.resource_type, &resource.resource_name);
        let names = wanted.entry(key).or_insert_with(|| Some(BTreeSet::new()));
        let keys = resource.configuration_keys.as_deref().unwrap_or_default();
        if keys.is_empty() {
            *names = None;
        } else if let Some(names) = names {
            names.extend(keys.iter().map(StrBytes::as_str));
        }
    }
    let topics = wanted.keys().filter(|(kind, _)| *kind == TOPIC);
    let topics: Vec<_> = topics.filter_map(|(_, name)| names::topic(name).ok()).collect();
    let view = View::new(ctx, &topics).await;
    let mut results = Vec::new();
    let mut groups = 0;
    for resource in &request.resources {
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let Some(names) = wanted.remove(&(kind, name)) else { continue };
        // Any name is a valid group, so only this count bounds the response.
        groups += usize::from(kind == GROUP);
        let entries = match &view {
            _ if kind == GROUP && groups > limits::KAFKA_CONFIG_RESOURCES_MAX => Err(too_many()),
            Ok(view) => owner(kind, name).and_then(|owner| entries(ctx, view, &owner)),
            Err(error) => Err(error.clone()),
        };
        let (code, message) = code_and_message(&entries);
        let shown = entries.into_iter().flatten();
        let shown =
            shown.filter(|entry| names.as_ref().is_none_or(|names| names.contains(entry.name)));
        let shown = shown
            .map(|entry| entry.described(request.include_synonyms, request.include_documentation));
        let result = DescribeConfigsResult::default()
            .with_resource_type(kind)
            .with_resource_name(name.clone())
            .with_configs(shown.collect());
        results.push(result.with_error_code(code).with_error_message(message));
    }
    DescribeConfigsResponse::default().with_results(results)
}

/// IncrementalAlterConfigs: changes the named settings, and leaves the others.
pub(super) async fn alter(
    ctx: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let validate_only = request.validate_only;
    let resources = once_each(request.resources, |resource| {
        (resource.resource_type, resource.resource_name.clone())
    });
    let responses = concurrently(limited(resources), |(resource, is_once)| async move {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        let parsed = is_once.and_then(|()| {
            let edits = resource.configs.iter().map(edit).collect::<ApiResult<Vec<Edit>>>()?;
            Ok((owner(kind, &name)?, edits))
        });
        let (code, message) = code_and_message(&change(ctx, parsed, validate_only).await);
        let response = AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name);
        response.with_error_code(code).with_error_message(message)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.await)
}

/// AlterConfigs: sets the named settings, and resets the others to their defaults.
pub(super) async fn replace(
    ctx: &RequestContext,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let validate_only = request.validate_only;
    let resources = once_each(request.resources, |resource| {
        (resource.resource_type, resource.resource_name.clone())
    });
    let responses = concurrently(limited(resources), |(resource, is_once)| async move {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        let parsed = is_once.and_then(|()| owner(kind, &name)).map(|owner| {
            let is_named = |name: &str| resource.configs.iter().any(|config| *config.name == *name);
            // A tool that knows nothing of the backup must not end it.
            let is_reset = |name| !is_named(name) && name != "object.store.url";
            let others = definitions(&owner).into_iter().filter(|it| is_reset(it.name));
            let named =
                resource.configs.iter().map(|config| set(&config.name, config.value.as_deref()));
            let edits: Vec<Edit> =
                named.chain(others.map(|definition| set(definition.name, None))).collect();
            (owner, edits)
        });
        let (code, message) = code_and_message(&change(ctx, parsed, validate_only).await);
        let response = Replaced::default().with_resource_type(kind).with_resource_name(name);
        response.with_error_code(code).with_error_message(message)
    });
    AlterConfigsResponse::default().with_responses(responses.await)
}

/// Lists the resources that have settings. Version 0 lists only client metrics subscriptions, of
/// which there are none.
pub(super) async fn list(
    ctx: &RequestContext,
    request: ListConfigResourcesRequest,
    version: i16,
) -> ListConfigResourcesResponse {
    let response = ListConfigResourcesResponse::default();
    let owners = View::new(ctx, &[]).await.and_then(|view| view.owners());
    let kinds: BTreeSet<i8> = request.resource_types.into_iter().collect();
    let is_known = |kind: &i8| [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP].contains(kind);
    if owners.is_ok() && !kinds.iter().all(is_known) {
        return response.with_error_code(ResponseError::UnsupportedVersion.code());
    }
    let response = response.with_error_code(code_and_message(&owners).0);
    let named = owners.into_iter().flatten().map(|owner| match owner {
        Owner::Topic(name) => (TOPIC, name.to_string()),
        Owner::Scope(Scope::Cluster) => (BROKER, String::new()),
        Owner::Scope(Scope::Node(label)) => (BROKER, label.to_string()),
        Owner::Scope(Scope::Group(name)) => (GROUP, name.to_string()),
    });
    let wanted =
        named.filter(|(kind, _)| version > 0 && (kinds.is_empty() || kinds.contains(kind)));
    let resources = wanted.map(|(kind, name)| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(name.into())
    });
    response.with_config_resources(resources.collect())
}

/// Converts the settings that a client gives a new topic.
pub(super) fn of_new_topic<'a>(
    given: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> ApiResult<Vec<Edit>> {
    known(catalog::TOPIC, is_own_setting, given.map(|(name, value)| set(name, value)).collect())
}

/// Marks the items beyond the limit for one request as failed.
pub(super) fn limited<T>(mut items: Vec<(T, ApiResult<()>)>) -> Vec<(T, ApiResult<()>)> {
    for (_, is_taken) in items.iter_mut().skip(limits::KAFKA_CONFIG_RESOURCES_MAX) {
        *is_taken = Err(too_many());
    }
    items
}

fn too_many() -> ApiError {
    let most = limits::KAFKA_CONFIG_RESOURCES_MAX;
    ApiError::invalid(format!("one request can name {most} of these; send the others in another"))
}

fn owner(kind: i8, name: &str) -> ApiResult<Owner> {
    match kind {
        TOPIC => names::topic(name).map(Owner::Topic),
        BROKER if name.is_empty() => Ok(Owner::Scope(Scope::Cluster)),
        BROKER => match name.parse() {
            Ok(label) => Ok(Owner::Scope(Scope::Node(NodeLabel(label)))),
            Err(_) => Err(ApiError::invalid("the name of a broker is its id, or empty for all")),
        },
        GROUP => names::group(name).map(|name| Owner::Scope(Scope::Group(name))),
        _ => Err(ApiError::invalid(format!(
            "topics, brokers and groups have settings, not resources of type {kind}"
        ))),
    }
}

fn definitions(owner: &Owner) -> Vec<Definition> {
    match owner {
        Owner::Topic(_) => catalog::TOPIC.to_vec(),
        Owner::Scope(scope) => scope.definitions(),
    }
}

fn entries(ctx: &RequestContext, view: &View<'_>, owner: &Owner) -> ApiResult<Vec<Entry>> {
    let scope = match owner {
        Owner::Scope(scope) => scope,
        Owner::Topic(name) => {
            let (topic, cluster) = view.topic(name)?;
            return Ok(settings::of_topic(&topic.config, topic.replication_factor, cluster));
        }
    };
    let changeable = view.scope(scope)?;
    let (own, replicas) = (ctx.node_ctx.label, view.replication_factor_default());
    let configured = match scope {
        Scope::Node(label) if *label == own => {
            broker_settings::of_node(&ctx.node_ctx.config, replicas)
        }
        Scope::Node(_) => {
            return Err(ApiError::invalid(format!("this is node {own}; ask {scope}")));
        }
        Scope::Cluster | Scope::Group(_) => Vec::new(),
    };
    let configured = configured.into_iter().map(Entry::of_configuration);
    Ok(configured.chain(settings::of_scope(scope, replicas, changeable)).collect())
}

fn edit(config: &AlterableConfig) -> ApiResult<Edit> {
    let name = config.name.to_string();
    let kind = match config.config_operation {
        0 => EditKind::Set,
        1 => EditKind::Delete,
        2 => EditKind::Append,
        3 => EditKind::Subtract,
        other => return Err(ApiError::invalid(format!("{name}: there is no operation {other}"))),
    };
    match config.value.as_deref() {
        None if kind != EditKind::Delete => Err(ApiError::invalid(format!("{name} needs a value"))),
        value => Ok(Edit { name, kind, value: value.unwrap_or_default().to_owned() }),
    }
}

/// Builds the edit that sets a value. A null value resets to the default, and so does an empty one
/// unless the setting is a list.
fn set(name: &str, value: Option<&str>) -> Edit {
    let is_list =
        |definition: &Definition| matches!(definition.values, Values::Words(_) | Values::Replicas);
    let value =
        value.filter(|value| !value.is_empty() || Definition::of_topic(name).is_some_and(is_list));
    let kind = if value.is_some() { EditKind::Set } else { EditKind::Delete };
    Edit { name: name.to_owned(), kind, value: value.unwrap_or_default().to_owned() }
}

/// Rejects edits of unknown settings. As in Kafka, deleting one is ignored: MirrorMaker deletes all
/// settings that its source has, of whatever version.
fn known(
    definitions: &[Definition],
    is_own: impl Fn(&str) -> bool,
    mut edits: Vec<Edit>,
) -> ApiResult<Vec<Edit>> {
    let is_known = |edit: &Edit| {
        definitions.iter().any(|definition| definition.name == edit.name) || is_own(&edit.name)
    };
    edits.retain(|edit| edit.kind != EditKind::Delete || is_known(edit));
    let Some(Edit { name, .. }) = edits.iter().find(|edit| !is_known(edit)) else {
        return Ok(edits);
    };
    let reason =
        if Scope::Cluster.definitions().iter().any(|definition| definition.name == name.as_str()) {
            "is a setting of the whole cluster: change it for brokers with --entity-default"
        } else {
            "is unknown for this resource, or can't be changed here; see docs/settings.md"
        };
    Err(ApiError::new(ErrorCode::InvalidConfig, format!("{name} {reason}")))
}

async fn change(
    ctx: &RequestContext,
    request: ApiResult<(Owner, Vec<Edit>)>,
    validate_only: bool,
) -> ApiResult<()> {
    let (owner, edits) = request?;
    if edits.iter().map(|edit| &edit.name).collect::<BTreeSet<_>>().len() < edits.len() {
        return Err(ApiError::invalid("a setting is named twice"));
    }
    let is_own = |name: &str| matches!(owner, Owner::Topic(_)) && is_own_setting(name);
    let changed = match known(&definitions(&owner), is_own, edits) {
        Ok(edits) if validate_only => service::check(ctx, &owner, &edits).await,
        Ok(edits) => service::alter(ctx, &owner, &edits).await,
        Err(error) => Err(error),
    };
    let is_broker = matches!(owner, Owner::Scope(Scope::Cluster | Scope::Node(_)));
    changed.map_err(|error| match error.code {
        // Kafka returns INVALID_REQUEST for any invalid broker setting.
        ErrorCode::InvalidConfig if is_broker => ApiError::invalid(error.message),
        _ => error,
    })
}
