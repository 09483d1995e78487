//! Begins the erasure of a key: in its topic, in the relatives of that, and in the topics with
//! copies. The nodes' jobs in `node_lifecycle` do the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::ids::TopicName;
use node_core::limits::ERASURES_OPEN_MAX;
use node_core::metadata::{
    Erase, EraseRelatives, MetadataCommand, MetadataOutcome, MetadataState, salt_of_copies,
    salt_of_name,
};
use node_core::partition::{KeyDigest, key_of_copies, key_of_tag};
use quipu_proto::v1::{self, ErrorCode};
use tokio::time::{Instant, sleep};

use super::{copies, metadata_with};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::topics::{Repeat, propose};
use crate::{ApiResult, RequestContext, backup, names, route};
use node_replica::cluster_node::{ClusterNode, IntegritySurvey};
use node_runtime::limits;

/// One call of [`erase`].
struct Eraser<'a> {
    ctx: &'a RequestContext,
    node: Arc<ClusterNode>,
    metadata: Arc<MetadataState>,
    requested_ms: u64,
    now: bool,
    is_of_tag: bool,
    deadline: Instant,
    arrived: Instant,
    /// The caller's.
    timeout: Option<Duration>,
}

#[derive(Clone, Copy)]
enum Erased<'a> {
    Key(&'a [u8]),
    Tag(&'a str),
}

/// Erasures with their ids.
type Begun = Vec<(u64, Erase)>;

/// Begins an erasure, and returns once each partition has committed it. Replicas that lag get until
/// the deadline to hide the key too. The audit never gets the key.
pub async fn erase(
    ctx: &RequestContext,
    request: &v1::EraseRequest,
    timeout: Option<Duration>,
) -> ApiResult<v1::Erasure> {
    erase_events(ctx, &request.topic, Erased::Key(&request.key), request.now, timeout).await
}

/// Like [`erase`], for the events that have a tag.
pub async fn erase_tag(
    ctx: &RequestContext,
    request: &v1::EraseTagRequest,
    timeout: Option<Duration>,
) -> ApiResult<v1::Erasure> {
    quipu_event::check_tag(&request.tag).map_err(|error| ApiError::invalid(error.to_string()))?;
    erase_events(ctx, &request.topic, Erased::Tag(&request.tag), request.now, timeout).await
}

async fn erase_events(
    ctx: &RequestContext,
    topic: &str,
    erased: Erased<'_>,
    now: bool,
    timeout: Option<Duration>,
) -> ApiResult<v1::Erasure> {
    let (node, topic) = (ctx.cluster_node()?, names::topic(topic)?);
    let (kind, key) = match erased {
        Erased::Key(key) => ("key", key.to_vec()),
        Erased::Tag(tag) => ("tag", key_of_tag(tag)),
    };
    let is_of_tag = matches!(erased, Erased::Tag(_));
    let requested_ms = node.clock().now_ms();
    let erased = async {
        let arrived = Instant::now();
        let deadline = arrived + limits::CALL_WITHIN;
        let metadata = metadata_with(&node, &topic, deadline).await?;
        if is_of_tag {
            check_tag_erasure(&metadata, &topic)?;
        }
        let now = now || copies::follows_hurry(&node, &topic, deadline).await?;
        let mut eraser = Eraser {
            ctx,
            node,
            metadata,
            requested_ms,
            now,
            is_of_tag,
            deadline,
            arrived,
            timeout,
        };
        eraser.run(&topic, &key).await
    };
    let what = format!("erase a {kind}, requested_ms={requested_ms}");
    let erased = ctx.unless_stopped(erased).boxed();
    ctx.run_audited(Operation::Delete, access::topic(&topic), what, erased).await
}

/// Lists the keys of these topics' erasures after an id, once no read returns their events.
pub async fn list_erased_keys(
    ctx: &RequestContext,
    request: &v1::ListErasedKeysRequest,
) -> ApiResult<v1::ListErasedKeysResponse> {
    let (node, mut topics) = (ctx.cluster_node()?, BTreeSet::new());
    for name in &request.topics {
        let topic = names::topic(name)?;
        ctx.allow(Operation::Read, access::topic(&topic))?;
        topics.insert(topic);
    }
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let metadata = route::fresh_metadata(&node, deadline).await?;
    let id_last = metadata.erasure_id_last();
    let mut response = v1::ListErasedKeysResponse { id_last, ..Default::default() };
    let (mut known_count, mut newest) = (0, BTreeMap::new());
    for (&id, erasure) in metadata.erasures().range(request.after_id.saturating_add(1)..) {
        let Erase { topic, topic_id, key, .. } = &erasure.request;
        known_count += 1;
        let record = metadata.topics().get(topic).filter(|record| record.id == *topic_id);
        match record {
            _ if !topics.contains(topic) => {}
            Some(record) if *key != KeyDigest([0; 16]) => {
                newest.insert(topic, (id, erasure.request.clone()));
                response.keys.push(v1::ErasedKey {
                    topic: topic.to_string(),
                    salt: Bytes::copy_from_slice(record.salt().0.as_bytes()),
                    digest: Bytes::copy_from_slice(&key.0),
                });
            }
            _ => response.is_incomplete = true,
        }
    }
    response.is_incomplete |= id_last.checked_sub(request.after_id) != Some(known_count);
    let newest = Vec::from_iter(newest.into_values());
    if !newest.is_empty() && wait_until_hidden(&node, &newest, false, deadline).await.is_err() {
        let message = "an erasure waits for a partition without a leader";
        return Err(ApiError::new(ErrorCode::LeaderUnknown, message));
    }
    Ok(response)
}

impl Eraser<'_> {
    async fn run(&mut self, topic: &TopicName, key: &[u8]) -> ApiResult<v1::Erasure> {
        let (of_copies, own) = self.begin(topic, key).await?;
        let (node, id, all) = (&self.node, own[0].0, [&own[..], &of_copies].concat());
        // A restore hides the key once the backup has the erasure.
        let (survey, ()) = futures::join!(
            wait_until_hidden(node, &all, true, self.deadline),
            node.backups().try_to_back_up_until(backup::wait_deadline(self.arrived, self.timeout))
        );
        let unknown = |count: usize| {
            let what = format!("erasure {id}, which goes on and waits for {count} partitions,");
            ApiError::outcome_unknown(&what, false)
        };
        let (survey, metadata) = (survey.map_err(unknown)?, node.metadata());
        let erasure = metadata.erasures().get(&id).ok_or_else(|| unknown(0))?;
        let is_visible = self.ctx.visibility_filter()?;
        let is_visible = |name: &TopicName| is_visible(access::topic(name));
        let holders = BTreeSet::from_iter(of_copies.iter().map(|(_, erase)| &erase.topic));
        let shown = holders.iter().filter(|name| is_visible(name));
        let mut erasure = v1::Erasure {
            relatives: own[1..].iter().map(|(_, erase)| erase.topic.to_string()).collect(),
            copies: shown.map(ToString::to_string).collect(),
            unreached: copies::unreached(&metadata, topic, &holders, self.is_of_tag, is_visible),
            other_ids: all[1..].iter().map(|(id, _)| *id).collect(),
            ..survey.describe_erasure(&metadata, id, erasure)
        };
        node.backups().status().describe_in_store(&mut erasure);
        Ok(erasure)
    }

    /// Returns the erasures of the copies, and those of `topic`, which is the first, and its
    /// relatives. The permission for the originals covers their copies.
    async fn begin(&mut self, topic: &TopicName, key: &[u8]) -> ApiResult<(Begun, Begun)> {
        loop {
            if !self.metadata.topics().contains_key(topic) {
                return Err(ApiError::unknown_topic(topic.as_str()));
            }
            for (name, _) in self.metadata.relatives(topic) {
                self.ctx.allow(Operation::Delete, access::topic(name))?;
            }
            let (copies, own) = (self.copies(topic, key), self.originals(topic, key));
            let of_copies = Vec::from_iter(copies.iter().flat_map(|it| it.requests.clone()));
            let (requests, copy_count) = (own.requests.clone(), of_copies.len());
            if copy_count + requests.len() > ERASURES_OPEN_MAX {
                return Err(ApiError::of_outcome(MetadataOutcome::ErasuresFull, topic.as_str()));
            }
            let command = match self.metadata.level() < FeatureLevel::BACKUP_RECORD {
                true => MetadataCommand::Erase(requests[0].clone()),
                false => MetadataCommand::EraseEverywhere([copies, vec![own]].concat()),
            };
            match propose(&self.node, command, Repeat::Harmless, self.deadline).await? {
                MetadataOutcome::ErasureBegun { id } => {
                    let of_copies = (id.saturating_sub(copy_count as u64)..).zip(of_copies);
                    return Ok((of_copies.collect(), (id..).zip(requests).collect()));
                }
                MetadataOutcome::SettingsStale if Instant::now() < self.deadline => {}
                MetadataOutcome::SettingsStale => return Err(ApiError::too_late("the erasure")),
                refused => return Err(ApiError::of_outcome(refused, topic.as_str())),
            }
            self.metadata = route::fresh_metadata(&self.node, self.deadline).await?;
        }
    }

    fn copies(&self, topic: &TopicName, key: &[u8]) -> Vec<EraseRelatives> {
        let holders = self.metadata.holders_of_copies(topic).into_iter();
        let key = |origin: &str| key_of_copies(origin.as_bytes(), key);
        holders.map(|(holder, origin)| self.in_relatives(holder, &key(origin))).collect()
    }

    fn originals(&self, topic: &TopicName, key: &[u8]) -> EraseRelatives {
        let mut erase = self.in_relatives(topic, key);
        // For a topic with copies that is deleted now, and restored later.
        erase.names.extend(self.metadata.erased_names(topic).into_iter().map(|name| {
            let salt = salt_of_copies(name);
            (salt, KeyDigest::of(salt, &key_of_copies(name.as_bytes(), key)))
        }));
        erase
    }

    /// `topic` must exist, if only for a restore.
    fn in_relatives(&self, topic: &TopicName, key: &[u8]) -> EraseRelatives {
        let relatives = self.metadata.relatives(topic);
        let requests = relatives.iter().map(|(name, record)| Erase {
            topic: (*name).clone(),
            topic_id: record.id,
            partitions: u32::try_from(record.partitions.len()).unwrap_or(u32::MAX),
            key: KeyDigest::of(record.salt(), key),
            requested_ms: self.requested_ms,
            within_ms: if self.now { 0 } else { self.metadata.settings().erase_within_ms() },
        });
        let salts = relatives[0].1.names(topic).into_iter().map(salt_of_name);
        let names = salts.map(|salt| (salt, KeyDigest::of(salt, key))).collect();
        EraseRelatives { requests: requests.collect(), names }
    }
}

fn check_tag_erasure(metadata: &MetadataState, topic: &TopicName) -> ApiResult<()> {
    if metadata.level() < FeatureLevel::TAGS {
        return Err(ApiError::level_too_low(FeatureLevel::TAGS));
    }
    let relatives = metadata.relatives(topic);
    match relatives.iter().find(|(_, record)| record.config.keys_indexed) {
        Some((name, _)) => Err(ApiError::new(
            ErrorCode::NotSupported,
            format!(
                "topic {name} has keys=indexed, and erasing a tag would leave gaps in the versions \
                 of its keys; erase the keys"
            ),
        )),
        None => Ok(()),
    }
}

/// Waits for a commit in each partition, and with `all_replicas` until the deadline also for the
/// replicas that lag. The error is the number of partitions that still show a key.
async fn wait_until_hidden(
    node: &ClusterNode,
    erasures: &[(u64, Erase)],
    all_replicas: bool,
    deadline: Instant,
) -> Result<IntegritySurvey, usize> {
    loop {
        let (survey, metadata) = (node.lifecycle().survey(None).await, node.metadata());
        let is_late = Instant::now() + limits::CLEANER_INTERVAL >= deadline;
        let (mut visible_count, mut is_hidden) = (0, true);
        for (id, erase) in erasures {
            let (visible, all_hide) = survey.hiding(*id, erase);
            // It is deleted, or its restore finishes only when its partitions hide the key.
            let is_unread =
                metadata.topics().get(&erase.topic).is_none_or(|it| it.id != erase.topic_id);
            let is_done = metadata.erasures().get(id).is_some_and(|erasure| {
                erasure.done_ms.is_some()
                    || is_unread
                    || (visible == 0 && (all_hide || is_late || !all_replicas))
            });
            visible_count += if is_done { 0 } else { visible };
            is_hidden &= is_done;
        }
        match (is_hidden, is_late) {
            (true, _) => return Ok(survey),
            (false, true) => return Err(visible_count),
            (false, false) => sleep(limits::INTEGRITY_POLL).await,
        }
    }
}
