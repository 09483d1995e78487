//! The topics that have copies of other topics' events (docs/formats/copies.md): who may declare
//! that, which of them an erasure reaches, and whose permissions their readers need.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::ids::TopicName;
use node_core::metadata::MetadataState;
use node_core::settings::{Edit, EditKind};
use node_core::topic_config::COPIES_OF;
use quipu_proto::v1;
use tokio::time::Instant;

use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::topics::settings::{Owner, alter_in};
use crate::{ApiResult, RequestContext, names, route};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// An erasure's answer has at most so many sentences about what it can't reach, and one with the
/// count of the others.
const UNREACHED_MAX: usize = 20;
/// A writer that has seen an open erasure erases its late copy within this time.
const LATE_COPY_WITHIN_MS: u64 = 60_000;

/// Adds to a topic's `copies.of`. That can lock its readers out, so the permission `write` is
/// enough only for the topics of handlers and rules.
pub async fn declare_copies(
    ctx: &RequestContext,
    request: &v1::DeclareCopiesRequest,
) -> ApiResult<v1::DeclareCopiesResponse> {
    let (node, topic) = (ctx.cluster_node()?, names::topic(&request.topic)?);
    ctx.allow(Operation::Write, access::topic(&topic))?;
    let mut missing = BTreeSet::new();
    for origin in request.origins.iter().filter(|origin| **origin != request.topic) {
        ctx.allow(Operation::Read, access::topic(&names::topic(origin)?))?;
        missing.insert(origin.as_str());
    }
    let known = node.metadata();
    if known.level() < FeatureLevel::COPIES {
        return Err(ApiError::level_too_low(FeatureLevel::COPIES));
    }
    for origin in known.topics().get(&topic).iter().flat_map(|record| record.config.origins()) {
        missing.remove(origin);
    }
    if missing.is_empty() {
        return Ok(v1::DeclareCopiesResponse {});
    }
    let metadata = route::fresh_metadata(&node, Instant::now() + limits::CALL_WITHIN).await?;
    let operation =
        if is_own(&metadata, &topic) { Operation::Write } else { Operation::AlterConfigs };
    let value = Vec::from_iter(missing).join(",");
    let edits = [Edit { name: COPIES_OF.to_owned(), kind: EditKind::Append, value }];
    let what = format!("alter {:.200}", edits[0].to_string());
    let owner = Owner::Topic(topic.clone());
    let altered = alter_in(&node, &owner, &edits).boxed();
    ctx.run_audited(operation, access::topic(&topic), what, altered).await?;
    Ok(v1::DeclareCopiesResponse {})
}

/// The topics of whose events `topic` has copies, directly or through others.
pub(crate) fn origins<'a>(metadata: &'a MetadataState, topic: &str) -> BTreeSet<&'a str> {
    let direct =
        |name: &str| metadata.topics().get(name).into_iter().flat_map(|it| it.config.origins());
    let (mut found, mut next) = (BTreeSet::new(), Vec::from_iter(direct(topic)));
    while let Some(origin) = next.pop() {
        if found.insert(origin) {
            next.extend(direct(origin));
        }
    }
    found
}

/// Says where an erasure that has reached these `holders` may leave copies.
pub(super) fn unreached(
    metadata: &MetadataState,
    erased: &TopicName,
    holders: &BTreeSet<&TopicName>,
    is_of_tag: bool,
    is_visible: impl Fn(&TopicName) -> bool,
) -> Vec<String> {
    let (mut shown, mut hidden) = (BTreeSet::new(), BTreeSet::new());
    for (name, record) in metadata.topics() {
        let found = if is_visible(name) { &mut shown } else { &mut hidden };
        let is_reached = |origin: &&str| holders.iter().any(|holder| holder.as_str() == *origin);
        if let Some(origin) = record.config.origins().find(is_reached) {
            found.insert(format!("topic {name} has copies of the copies in {origin}"));
        }
        if name == erased && record.config.origins().next().is_some() {
            let origins = Vec::from_iter(record.config.origins()).join(", ");
            found.insert(format!(
                "topic {name} has copies under other keys than their events'; to reach those, \
                 erase the key in {origins}"
            ));
        }
        if record.config.origins().next().is_none() && is_own(metadata, name) {
            found.insert(format!("topic {name} may have copies, but lacks {COPIES_OF}"));
        }
        if let Some(rules) = rules_of(metadata, name).filter(|_| holders.contains(name)) {
            let states = if is_of_tag { "their states" } else { "what they have folded with `by`" };
            found.insert(format!(
                "the rules {rules} keep their outputs, {states}, and an event that they were \
                 rejecting during this call"
            ));
        }
    }
    let count = shown.len().saturating_sub(UNREACHED_MAX) + hidden.difference(&shown).count();
    let more = format!("{count} more, beyond this list or in topics that you may not describe");
    shown.into_iter().take(UNREACHED_MAX).chain((count > 0).then_some(more)).collect()
}

/// Whether an erasure in `topic` may be that of a late copy, whose original is erased in a hurry.
/// The copy must not stay in the files for longer, and its writer can't know of the hurry.
pub(super) async fn follows_hurry(
    node: &ClusterNode,
    topic: &TopicName,
    deadline: Instant,
) -> ApiResult<bool> {
    let Some(record) = node.metadata().topics().get(topic).cloned() else { return Ok(false) };
    if record.config.origins().next().is_none() {
        return Ok(false);
    }
    // The writer may have learned of that erasure from another node.
    let metadata = route::fresh_metadata(node, deadline).await?;
    let now_ms = node.clock().now_ms();
    let hurried = metadata.erasures().values().filter(|erasure| {
        erasure.request.within_ms == 0
            && erasure.done_ms.is_none_or(|ms| now_ms.abs_diff(ms) < LATE_COPY_WITHIN_MS)
    });
    let topics = BTreeSet::from_iter(hurried.map(|erasure| &erasure.request.topic));
    let mut names = topics.into_iter().flat_map(|topic| metadata.erased_names(topic));
    Ok(names.any(|name| record.config.origins().any(|origin| origin == name)))
}

/// Whether handlers or runners of rules keep their copies in a topic of this name.
fn is_own(metadata: &MetadataState, topic: &TopicName) -> bool {
    topic.as_str().ends_with(".dead-letters") || rules_of(metadata, topic).is_some()
}

/// The name of the rules whose states or rejected events are in this topic.
fn rules_of<'a>(metadata: &MetadataState, topic: &'a TopicName) -> Option<&'a str> {
    let (rules, suffix) = topic.as_str().rsplit_once('.')?;
    let has_tasks = || metadata.topics().contains_key(format!("{rules}.tasks").as_str());
    (matches!(suffix, "state" | "rejected") && has_tasks()).then_some(rules)
}
