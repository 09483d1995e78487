//! Reads and changes the settings of topics, the cluster, nodes and consumer groups.
//!
//! A change is a compare-and-swap: it is computed from up-to-date metadata, and computed again if
//! the settings have changed meanwhile.

use std::sync::Arc;

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::ids::TopicName;
use node_core::limits::CONFIG_CHANGES_MAX;
use node_core::metadata::{
    Configure, ConfigureTopic, MetadataCommand, MetadataOutcome, MetadataState, TopicRecord,
};
use node_core::settings::{Definition, Edit, EditKind, Scope, Settings};
use node_core::topic_config::{ConfigError, TopicConfig, is_own_setting};
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

use super::{Repeat, Topic, describe_in, formed_metadata, metadata_for_clients, propose};
use crate::access::{self, Operation, Resource};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext, accept, route};
use node_replica::cluster_node::ClusterNode;
use node_runtime::{env, limits};

/// The resource to which settings belong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    Topic(TopicName),
    Scope(Scope),
}

/// A snapshot of all settings. Each accessor checks the caller's permission.
pub struct View<'a> {
    ctx: &'a RequestContext,
    metadata: Arc<MetadataState>,
}

impl Owner {
    fn resource(&self) -> Resource<'_> {
        match self {
            Owner::Topic(name) => access::topic(name),
            Owner::Scope(scope) => resource(scope),
        }
    }

    fn name(&self) -> &str {
        match self {
            Owner::Topic(name) => name.as_str(),
            Owner::Scope(_) => "",
        }
    }
}

impl<'a> View<'a> {
    /// Takes a snapshot that is fresh enough to tell whether these topics exist.
    pub async fn new(ctx: &'a RequestContext, topics: &[TopicName]) -> Result<View<'a>, ApiError> {
        let cluster_node = ctx.cluster_node()?;
        let metadata = ctx.unless_stopped(metadata_for_clients(&cluster_node, topics)).await?;
        Ok(View { ctx, metadata })
    }

    /// Returns a topic, and the cluster's settings, which hold its defaults.
    pub fn topic(&self, name: &TopicName) -> Result<(&TopicRecord, &Settings), ApiError> {
        self.ctx.allow(Operation::DescribeConfigs, access::topic(name))?;
        let topic = self.metadata.topics().get(name);
        Ok((topic.ok_or_else(|| ApiError::unknown_topic(name.as_str()))?, self.metadata.settings()))
    }

    /// Checks that the caller may read a scope's settings, and returns the table that holds them.
    pub fn scope(&self, scope: &Scope) -> Result<&Settings, ApiError> {
        self.ctx.allow(Operation::DescribeConfigs, resource(scope))?;
        Ok(self.metadata.settings())
    }

    /// The replicas of a new topic that asks for no number.
    pub fn replication_factor_default(&self) -> u32 {
        self.metadata.replication_factor_default()
    }

    /// Lists the topics, the nodes, and the groups that have settings.
    pub fn owners(&self) -> Result<Vec<Owner>, ApiError> {
        let settings = self.scope(&Scope::Cluster)?;
        let topics = self.metadata.topics().keys().cloned().map(Owner::Topic);
        let nodes = self.metadata.members().map(|(_, node)| Scope::Node(node.label));
        let groups = settings.scopes().filter(|scope| matches!(scope, Scope::Group(_))).cloned();
        let all = topics.chain(nodes.chain(groups).map(Owner::Scope));
        let is_visible = self.ctx.visibility_filter()?;
        let is_node = |owner: &Owner| matches!(owner, Owner::Scope(Scope::Node(_)));
        Ok(all.filter(|owner| is_node(owner) || is_visible(owner.resource())).collect())
    }
}

/// Parses name-value pairs in the notation of [`Edit::parse`].
pub fn parse_edits<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> Vec<Edit> {
    pairs.into_iter().map(|(name, value)| Edit::parse(name, value)).collect()
}

/// Applies the edits atomically.
pub async fn alter(ctx: &RequestContext, owner: &Owner, edits: &[Edit]) -> Result<(), ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let altered = async {
        allow_destinations(ctx, edits)?;
        alter_in(&cluster_node, owner, edits).await
    };
    let altered = altered.boxed();
    ctx.run_audited(Operation::AlterConfigs, owner.resource(), audit_text(owner, edits), altered)
        .await
}

/// Checks all that [`alter`] checks. Changes nothing.
pub async fn check(ctx: &RequestContext, owner: &Owner, edits: &[Edit]) -> Result<(), ApiError> {
    let cluster_node = ctx.cluster_node()?;
    ctx.allow(Operation::AlterConfigs, owner.resource())?;
    allow_destinations(ctx, edits)?;
    let metadata = formed_metadata(&cluster_node, Instant::now() + limits::CALL_WITHIN).await?;
    plan(&metadata, owner, edits).map(drop)
}

/// Edits a topic's settings, and returns the updated topic.
pub async fn alter_topic(
    ctx: &RequestContext,
    name: ApiResult<TopicName>,
    edits: &[Edit],
) -> Result<Topic, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let name = name?;
    let metadata = altered(ctx, &Owner::Topic(name.clone()), edits).await?;
    describe_in(&cluster_node, &metadata, &name)
}

/// Edits the cluster's settings, and returns the updated ones.
pub async fn alter_cluster(ctx: &RequestContext, edits: &[Edit]) -> Result<Settings, ApiError> {
    Ok(altered(ctx, &Owner::Scope(Scope::Cluster), edits).await?.settings().clone())
}

pub(super) fn invalid_config(error: &ConfigError) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, error.to_string())
}

/// Rejects settings that older nodes would store and ignore, and an `accept` that is no condition.
pub(super) fn check_level(metadata: &MetadataState, config: &TopicConfig) -> ApiResult<()> {
    if config.has_event_formats() && metadata.level() < FeatureLevel::EVENT_FORMATS {
        return Err(ApiError::level_too_low(FeatureLevel::EVENT_FORMATS));
    }
    if config.has_proofs() && metadata.level() < FeatureLevel::BLOCKS {
        return Err(ApiError::level_too_low(FeatureLevel::BLOCKS));
    }
    if config.renames_conditions() && metadata.level() < FeatureLevel::RENAMED_CONDITIONS {
        return Err(ApiError::level_too_low(FeatureLevel::RENAMED_CONDITIONS));
    }
    if config.origins().next().is_some() && metadata.level() < FeatureLevel::COPIES {
        return Err(ApiError::level_too_low(FeatureLevel::COPIES));
    }
    if config.has_tags() && metadata.level() < FeatureLevel::TAGS {
        return Err(ApiError::level_too_low(FeatureLevel::TAGS));
    }
    if let Some(condition) = config.accept() {
        if metadata.level() < FeatureLevel::ACCEPT {
            return Err(ApiError::level_too_low(FeatureLevel::ACCEPT));
        }
        env::in_place(|| accept::compiled(condition))?;
    }
    if config.latency_p99_ms().is_some() && metadata.level() < FeatureLevel::SETTINGS {
        return Err(ApiError::level_too_low(FeatureLevel::SETTINGS));
    }
    Ok(())
}

pub(super) fn check_partitions(config: &TopicConfig, count: u32) -> ApiResult<()> {
    if config.has_tags() && count > 1 {
        let message = format!(
            "a topic with tags=indexed has one partition, not {count}: a condition on tags needs \
             one order of all events"
        );
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

/// Whether the edit is lost below level 5, which stores only our own settings.
pub(super) fn is_dropped(edit: &Edit) -> bool {
    let is_kept_only =
        |definition: &Definition| definition.setting.is_none() && definition.default != edit.value;
    // Not a loss: every append is on a majority at every level, and this value was always accepted.
    let is_majority = edit.name == "min.insync.replicas" && edit.value == "2";
    edit.kind != EditKind::Delete
        && Definition::of_topic(&edit.name).is_some_and(is_kept_only)
        && !is_majority
}

/// Whoever decides where records, logins or the nodes' credentials go gets all of them.
fn allow_destinations(ctx: &RequestContext, edits: &[Edit]) -> ApiResult<()> {
    let known = ctx.cluster_node()?.metadata().settings().overrides(&Scope::Cluster);
    // Kafka's AlterConfigs names every setting.
    let changes = |edit: &Edit| !edit.value.is_empty() || known.get(&edit.name).is_some();
    if edits.iter().any(|edit| node_core::settings::is_destination(&edit.name) && changes(edit)) {
        ctx.allow(Operation::Alter, Resource::CLUSTER)?;
        ctx.allow(Operation::ClusterAction, Resource::CLUSTER)?;
    }
    Ok(())
}

/// Applies the edits, and returns the metadata that includes them.
async fn altered(
    ctx: &RequestContext,
    owner: &Owner,
    edits: &[Edit],
) -> Result<Arc<MetadataState>, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    if edits.is_empty() {
        return Err(ApiError::invalid("configs: name at least one setting to change"));
    }
    alter(ctx, owner, edits).await?;
    // The change has been applied; only reading its result failed.
    let unseen = |_| ApiError::outcome_unknown("the change of the settings", false);
    route::fresh_metadata(&cluster_node, deadline).await.map_err(unseen)
}

pub(crate) async fn alter_in(
    cluster_node: &Arc<ClusterNode>,
    owner: &Owner,
    edits: &[Edit],
) -> Result<(), ApiError> {
    let mut deadline = Instant::now() + limits::CALL_WITHIN;
    loop {
        let metadata = formed_metadata(cluster_node, deadline).await?;
        let command = plan(&metadata, owner, edits)?;
        // Also for the same value, with which an operator confirms a place that was emptied.
        if let Some(url) = edits.iter().rev().find_map(Edit::sql_copy) {
            let began = Instant::now();
            cluster_node.lifecycle().mark_sql_copy(url).boxed().await.map_err(|why| {
                ApiError::new(ErrorCode::InvalidConfig, format!("sql.copy.url: {why}"))
            })?;
            deadline += began.elapsed();
        }
        let Some(command) = command else { return Ok(()) };
        if let MetadataCommand::Configure(Configure { expected, overrides, .. }) = &command
            && overrides.object_store() != expected.object_store()
        {
            let began = Instant::now();
            let accepted = match overrides.object_store() {
                Some(url) => cluster_node.backups().accept_store(url).await,
                None => {
                    let released = cluster_node.backups().release_store().await;
                    released.map_err(|why| format!("object.store.url can't be unset: {why}"))
                }
            };
            accepted.map_err(|why| ApiError::new(ErrorCode::InvalidConfig, why))?;
            deadline += began.elapsed();
        }
        match propose(cluster_node, command, Repeat::Harmful, deadline).await? {
            MetadataOutcome::TopicAltered | MetadataOutcome::Configured => return Ok(()),
            MetadataOutcome::SettingsStale if Instant::now() < deadline => {}
            other => return Err(ApiError::of_topic_outcome(other, owner.name())),
        }
    }
}

/// Builds the command that applies the edits. Returns `None` if they change nothing.
fn plan(
    metadata: &MetadataState,
    owner: &Owner,
    edits: &[Edit],
) -> Result<Option<MetadataCommand>, ApiError> {
    let command = match owner {
        Owner::Topic(name) => plan_topic(metadata, name, edits)?,
        Owner::Scope(scope) => plan_scope(metadata, scope, edits)?,
    };
    let possible = match &command {
        Some(MetadataCommand::ConfigureTopic(change)) => metadata.may_configure_topic(change),
        Some(MetadataCommand::Configure(change)) => metadata.may_configure(change),
        _ => Ok(()),
    };
    let admitted = command.as_ref().map_or(Ok(()), |command| metadata.admits(command));
    admitted.and(possible).map_err(|refused| ApiError::of_topic_outcome(refused, owner.name()))?;
    Ok(command)
}

fn plan_topic(
    metadata: &MetadataState,
    name: &TopicName,
    edits: &[Edit],
) -> Result<Option<MetadataCommand>, ApiError> {
    let topic = metadata.topics().get(name);
    let topic = topic.ok_or_else(|| ApiError::unknown_topic(name.as_str()))?;
    let config = topic.config.edited(edits, metadata.settings());
    let name = name.clone();
    let mut config = config.map_err(|error| invalid_config(&error))?;
    config.confirm_cleanup(Some(edits), metadata.level());
    config.default_conditions(topic.config.keys_indexed, metadata.level());
    check_level(metadata, &config)?;
    check_partitions(&config, topic.partitions.len().try_into().unwrap_or(u32::MAX))?;
    if metadata.level() >= FeatureLevel::SETTINGS {
        let is_changed = config != topic.config;
        let configure =
            ConfigureTopic { name, id: topic.id, expected: topic.config.clone(), config };
        return Ok(is_changed.then(|| MetadataCommand::ConfigureTopic(configure.into())));
    }
    if config.keys_indexed != topic.config.keys_indexed {
        return Err(ApiError::level_too_low(FeatureLevel::KEYS_ON_DISK));
    }
    if edits.iter().any(is_dropped) {
        return Err(ApiError::level_too_low(FeatureLevel::SETTINGS));
    }
    let changes = topic.config.changes_to(&config);
    Ok((!changes.is_empty()).then_some(MetadataCommand::AlterTopic { name, changes }))
}

fn plan_scope(
    metadata: &MetadataState,
    scope: &Scope,
    edits: &[Edit],
) -> Result<Option<MetadataCommand>, ApiError> {
    if matches!(scope, Scope::Node(label) if metadata.node_by_label(*label).is_none()) {
        return Err(ApiError::invalid(format!("there is no {scope}; see `quipu node ls`")));
    }
    let expected = metadata.settings().overrides(scope);
    let overrides =
        metadata.settings().edited(scope, edits).map_err(|error| invalid_config(&error))?;
    if overrides.has_schema_registry() && metadata.level() < FeatureLevel::EVENT_FORMATS {
        return Err(ApiError::level_too_low(FeatureLevel::EVENT_FORMATS));
    }
    if overrides.object_store().is_some() && metadata.level() < FeatureLevel::OBJECT_STORE {
        return Err(ApiError::level_too_low(FeatureLevel::OBJECT_STORE));
    }
    if overrides.has_transaction_timeout() && metadata.level() < FeatureLevel::TRANSACTION_LIMITS {
        return Err(ApiError::level_too_low(FeatureLevel::TRANSACTION_LIMITS));
    }
    if overrides.sql_copy().or(overrides.previous_sql_copy()).is_some()
        && metadata.level() < FeatureLevel::SQL_COPY
    {
        return Err(ApiError::level_too_low(FeatureLevel::SQL_COPY));
    }
    if overrides.balances_replicas()
        && !expected.balances_replicas()
        && metadata.level() < FeatureLevel::BALANCER
    {
        return Err(ApiError::level_too_low(FeatureLevel::BALANCER));
    }
    let is_changed = overrides != expected;
    let configure = Configure { scope: scope.clone(), expected, overrides };
    Ok(is_changed.then_some(MetadataCommand::Configure(configure)))
}

fn resource(scope: &Scope) -> Resource<'_> {
    match scope {
        Scope::Cluster | Scope::Node(_) => Resource::CLUSTER,
        Scope::Group(name) => access::group(name),
    }
}

/// Describes the edits for the audit log. Unknown settings are omitted, as their value may be a
/// password.
fn audit_text(owner: &Owner, edits: &[Edit]) -> String {
    let definitions = match owner {
        Owner::Topic(_) => node_core::settings::TOPIC.to_vec(),
        Owner::Scope(scope) => scope.definitions(),
    };
    let is_known = |edit: &&Edit| {
        definitions.iter().any(|definition| definition.name == edit.name)
            || is_own_setting(&edit.name)
    };
    let known = edits.iter().filter(is_known).take(CONFIG_CHANGES_MAX);
    // A URL with a login is refused, but the attempt is recorded.
    let known = known.filter(|edit| !(edit.value.contains("://") && edit.value.contains('@')));
    let texts: Vec<String> =
        known.map(|edit| edit.to_string().chars().take(100).collect()).collect();
    format!("alter {}", texts.join(" "))
}
