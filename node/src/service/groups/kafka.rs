//! Kafka clients that leave sharing to the coordinator, as this cluster's own members do: their
//! heartbeats in, their partitions out. What Kafka calls each error is the listener's business.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt as _;
use node_core::groups::GroupOutcome;
use node_core::groups::kafka::{epoch_of, generation_of};
use node_core::ids::{GroupName, MemberId, TopicId};
use tokio::time::Instant;

use super::coordinator::{look, of_outcome, refused};
use crate::limits;
use crate::member::Assignment;
pub(crate) use crate::member::{KafkaSays, LedRoster};
use crate::service::access::{self, Operation};
use crate::service::refusal::Refusal;
use crate::service::{Asked, Door};

/// What a member is told.
#[derive(Debug)]
pub(crate) struct KafkaTold {
    pub(crate) epoch: i32,
    /// Nothing where it has heard of it.
    pub(crate) assigned: Option<BTreeMap<TopicId, BTreeSet<u32>>>,
    /// The next heartbeat should come after so long.
    pub(crate) pause: Duration,
}

/// Hears a member.
pub(crate) async fn hear_kafka(door: &Door, asked: Asked<KafkaSays>) -> Result<KafkaTold, Refusal> {
    let heard = async {
        let member = door.member()?;
        let says = asked?;
        door.allow_reading(&says.group, says.topics.iter().flatten())?;
        says.check().map_err(|error| Refusal::invalid(error.to_string()))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        if let Some(pattern) = says.pattern.as_ref().filter(|pattern| !pattern.is_empty()) {
            let matched = member.topics_like(pattern);
            matched.map_err(|refused| Refusal::invalid(format!("pattern: {refused}")))?;
        }
        let group = &says.group;
        let outcome = member.hear_kafka(&says, deadline).boxed().await;
        let outcome = outcome.map_err(|failure| refused(&member, group, failure, deadline))?;
        let GroupOutcome::Heard { .. } = outcome else { return Err(of_outcome(group, &outcome)) };
        let standing = member.standing(group, (&says.member, says.instance.as_ref()));
        let standing = standing.map_err(|failure| refused(&member, group, failure, deadline))?;
        let mut standing = standing.map_err(|removed| of_outcome(group, &removed))?;
        // A pattern may match topics that the caller must not hear of.
        let sees = door.sight()?;
        standing.assigned.retain(|topic, _| sees(access::topic(topic)));
        let interval_ms = member.metadata().settings().group_heartbeat_interval_ms(group);
        let interval = interval_ms.map(|ms| Duration::from_millis(ms.into()));
        Ok(told(&says, &standing, interval.unwrap_or(limits::KAFKA_HEARTBEAT_INTERVAL)))
    };
    door.unless_stopped(heard).await
}

fn told(says: &KafkaSays, standing: &Assignment, interval: Duration) -> KafkaTold {
    let epoch = epoch_of(standing.generation);
    // Who says all of itself wants to hear all.
    let says_all = says.rebalance_ms.is_some() && says.topics.is_some() && says.owned.is_some();
    let assigned = || {
        let assigned = standing.assigned.iter();
        let by_id = |(topic, partitions): (_, &BTreeSet<u32>)| {
            Some((*standing.topic_ids.get(topic)?, partitions.clone()))
        };
        assigned.filter_map(by_id).collect()
    };
    KafkaTold {
        epoch,
        assigned: (says_all || epoch != says.epoch).then(assigned),
        pause: match standing.moves {
            true => interval.min(limits::KAFKA_HEARTBEAT_INTERVAL_MOVING),
            false => interval,
        },
    }
}

/// Makes sure that a client is a member of its group, before it is told what to begin with. Of a
/// group whose members share by themselves nothing is asked.
pub(crate) async fn check_member(
    door: &Door,
    asked: Asked<(GroupName, MemberId, i32)>,
) -> Result<(), Refusal> {
    let checked = async {
        let member = door.member()?;
        let (group, id, epoch) = asked?;
        door.allow(Operation::Describe, access::group(&group))?;
        let outcome = look(&member, &group, |table| {
            let roster = table.roster(&group)?;
            let Some((joined, found)) = roster.member(&id) else {
                return Some(GroupOutcome::UnknownMember);
            };
            let current = found.generation;
            let has_had = (joined..=current).contains(&generation_of(epoch, current));
            (!has_had).then_some(GroupOutcome::MemberFenced { current })
        });
        match outcome.await? {
            None => Ok(()),
            Some(refused) => Err(of_outcome(&group, &refused)),
        }
    };
    door.unless_stopped(checked).await
}

/// The members of a group and their partitions, where this node leads its coordinator; `None`: it
/// is of another type.
pub(crate) async fn describe_roster(
    door: &Door,
    asked: Asked<GroupName>,
) -> Result<Option<LedRoster>, Refusal> {
    let described = async {
        let member = door.member()?;
        let group = asked?;
        door.allow(Operation::Describe, access::group(&group))?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let found = member.led_roster(&group, deadline).boxed().await;
        let found = found.map_err(|failure| refused(&member, &group, failure, deadline))?;
        let sees = door.sight()?;
        Ok(found.filter(|it| super::topics_of(&it.roster).all(|it| sees(access::topic(it)))))
    };
    door.unless_stopped(described).await
}
