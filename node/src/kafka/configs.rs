//! DescribeConfigs, and AlterConfigs in its two forms: the settings of topics, which can be
//! changed, and those of nodes, which can't.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse as Replaced;
use kafka_protocol::messages::create_topics_response::CreatableTopicConfigs;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;
use quipu_proto::v1::ErrorCode;

use super::settings::{self, Given, KNOWN, Kind, Known};
use super::topics::error;
use super::{broker_settings, errors};
use crate::service::access::{Operation, Resource};
use crate::service::refusal::Refusal;
use crate::service::topics::{self, NewSettings, Topic};
use crate::service::{Asked, Door, names};

// What a resource is, by Kafka's numbers.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

// Where a value comes from, likewise.
const SOURCE_TOPIC: i8 = 1;
const SOURCE_BROKER: i8 = 4;
const SOURCE_DEFAULT: i8 = 5;

// What shall become of a setting, likewise.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// One setting as tools get it.
struct Entry {
    name: &'static str,
    value: String,
    source: i8,
    read_only: bool,
    kind: Kind,
    documentation: &'static str,
    /// The name and value that hold where the topic has none of its own.
    default: Option<(&'static str, String)>,
}

pub(super) async fn describe(
    door: &Door,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let topics = topics_of(door, &request.resources).await;
    let results = request.resources.iter().map(|resource| {
        let entries = match resource.resource_type {
            TOPIC => match topics.get(&resource.resource_name) {
                Some(Ok(topic)) => Ok(KNOWN.iter().map(|known| of_topic(*known, topic)).collect()),
                Some(Err(refusal)) => Err(refusal.clone()),
                None => Err(Refusal::unknown_topic(&resource.resource_name)),
            },
            BROKER => of_broker(door, &resource.resource_name),
            other => Err(no_such_kind(other)),
        };
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone())
            .with_error_message(None);
        match entries {
            Ok(entries) => {
                let wanted = entries.into_iter().filter(|entry| is_wanted(resource, entry.name));
                let shown = wanted.map(|entry| {
                    entry.show(request.include_synonyms, request.include_documentation)
                });
                result.with_configs(shown.collect())
            }
            Err(refusal) => result
                .with_error_code(error(&refusal).code())
                .with_error_message(Some(errors::text(&refusal))),
        }
    });
    let results = results.collect();
    DescribeConfigsResponse::default().with_results(results)
}

/// All topics that are asked for, at once: their number costs nothing then.
async fn topics_of(
    door: &Door,
    resources: &[DescribeConfigsResource],
) -> BTreeMap<StrBytes, Asked<Topic>> {
    let wanted =
        resources.iter().filter(|it| it.resource_type == TOPIC).map(|it| &it.resource_name);
    let (mut asked, mut names, mut found) = (Vec::new(), Vec::new(), BTreeMap::new());
    for name in wanted {
        match names::topic(name) {
            Ok(topic) => {
                asked.push(name.clone());
                names.push(topic);
            }
            Err(refusal) => {
                found.insert(name.clone(), Err(refusal));
            }
        }
    }
    if asked.is_empty() {
        return found;
    }
    match topics::describe(door, Operation::DescribeConfigs, Ok(names)).await {
        Ok(topics) => found.extend(asked.into_iter().zip(topics)),
        Err(refusal) => found.extend(asked.into_iter().map(|name| (name, Err(refusal.clone())))),
    }
    found
}

fn is_wanted(resource: &DescribeConfigsResource, name: &str) -> bool {
    let names = resource.configuration_keys.as_deref().unwrap_or_default();
    names.is_empty() || names.iter().any(|wanted| **wanted == *name)
}

fn of_topic(known: Known, topic: &Topic) -> Entry {
    let (value, default) = (known.value(topic), known.default_value(topic.replication_factor));
    Entry {
        name: known.name,
        source: if value == default { SOURCE_DEFAULT } else { SOURCE_TOPIC },
        value,
        read_only: !known.is_kept(),
        kind: known.kind,
        documentation: known.documentation,
        default: Some((known.default_name, default)),
    }
}

/// Those of this node. No name stands for what was changed for all nodes while they run: nothing.
fn of_broker(door: &Door, name: &str) -> Asked<Vec<Entry>> {
    door.allow(Operation::DescribeConfigs, Resource::CLUSTER)?;
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let own = door.ground.label.to_string();
    if name != own {
        return Err(Refusal::invalid(format!("this is node {own}; ask node {name} itself")));
    }
    let settings = broker_settings::of_node(&door.ground.config).into_iter();
    let entries = settings.map(|setting| Entry {
        name: setting.name,
        value: setting.value,
        source: if setting.is_set { SOURCE_BROKER } else { SOURCE_DEFAULT },
        read_only: true,
        kind: Kind::String,
        documentation: setting.documentation,
        default: None,
    });
    Ok(entries.collect())
}

impl Entry {
    fn show(self, with_synonyms: bool, with_documentation: bool) -> DescribeConfigsResourceResult {
        let synonym = |name, value: String, source| {
            DescribeConfigsSynonym::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(value.into()))
                .with_source(source)
        };
        let mut synonyms = Vec::new();
        if with_synonyms {
            if self.source != SOURCE_DEFAULT || self.default.is_none() {
                synonyms.push(synonym(self.name, self.value.clone(), self.source));
            }
            let default = self.default.map(|(name, value)| synonym(name, value, SOURCE_DEFAULT));
            synonyms.extend(default);
        }
        let documentation = StrBytes::from_static_str(self.documentation);
        DescribeConfigsResourceResult::default()
            .with_name(StrBytes::from_static_str(self.name))
            .with_value(Some(self.value.into()))
            .with_read_only(self.read_only)
            .with_config_source(self.source)
            .with_synonyms(synonyms)
            .with_config_type(self.kind as i8)
            .with_documentation(with_documentation.then_some(documentation))
    }
}

/// The settings of a topic that was just created.
pub(super) fn of_new_topic(topic: &Topic) -> Vec<CreatableTopicConfigs> {
    let entries = KNOWN.iter().map(|known| of_topic(*known, topic));
    let shown = entries.map(|entry| {
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(entry.name))
            .with_value(Some(entry.value.into()))
            .with_read_only(entry.read_only)
            .with_config_source(entry.source)
    });
    shown.collect()
}

/// Changes the settings that are named, and leaves the others.
pub(super) async fn alter(
    door: &Door,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let changes = resource.configs.iter().map(|config| {
            let value = config.value.as_deref().unwrap_or_default();
            match config.config_operation {
                SET if !value.is_empty() => Ok((config.name.as_str(), value)),
                SET => Err(invalid(format!("{} needs a value", config.name))),
                DELETE => Ok((config.name.as_str(), "")),
                _ => Err(invalid(format!("{}: set the whole value", config.name))),
            }
        });
        let changes = changes.collect::<Asked<Vec<_>>>();
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let (code, message) = told(change(door, kind, name, changes, request.validate_only).await);
        let response = AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name.clone());
        responses.push(response.with_error_code(code).with_error_message(message));
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

/// The older form: what is not named has its default again.
pub(super) async fn replace(door: &Door, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let is_named = |known: &Known| resource.configs.iter().any(|it| *it.name == *known.name);
        let others = KNOWN.iter().filter(|known| !is_named(known)).map(|known| (known.name, ""));
        let named = resource.configs.iter();
        let named = named.map(|it| (it.name.as_str(), it.value.as_deref().unwrap_or_default()));
        let changes = Ok(named.chain(others).collect());
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let (code, message) = told(change(door, kind, name, changes, request.validate_only).await);
        let response =
            Replaced::default().with_resource_type(kind).with_resource_name(name.clone());
        responses.push(response.with_error_code(code).with_error_message(message));
    }
    AlterConfigsResponse::default().with_responses(responses)
}

/// An empty value stands for the default.
async fn change(
    door: &Door,
    kind: i8,
    name: &str,
    changes: Asked<Vec<(&str, &str)>>,
    validate_only: bool,
) -> Result<(), Refusal> {
    match kind {
        TOPIC => {}
        BROKER => {
            let message = "the settings of a node are in its configuration: change them there, and \
                           start it again";
            return Err(Refusal::invalid(message));
        }
        other => return Err(no_such_kind(other)),
    }
    let changes = changes?;
    let names: BTreeSet<&str> = changes.iter().map(|(name, _)| *name).collect();
    if names.len() < changes.len() {
        return Err(Refusal::invalid("a setting is named twice"));
    }
    let changes = settings::translate(Given::ToExisting, changes.into_iter())?;
    if validate_only || changes.is_empty() {
        let described = topics::describe(
            door,
            Operation::AlterConfigs,
            names::topic(name).map(|name| vec![name]),
        )
        .await?;
        return described.into_iter().try_for_each(|topic| topic.map(drop));
    }
    topics::alter(door, NewSettings::new(name, changes)).await.map(drop)
}

fn told(changed: Result<(), Refusal>) -> (i16, Option<StrBytes>) {
    match changed {
        Ok(()) => (0, None),
        Err(refusal) => (error(&refusal).code(), Some(errors::text(&refusal))),
    }
}

fn invalid(message: String) -> Refusal {
    Refusal::new(ErrorCode::InvalidConfig, message)
}

fn no_such_kind(kind: i8) -> Refusal {
    Refusal::invalid(format!("topics and brokers have settings, not resources of type {kind}"))
}
