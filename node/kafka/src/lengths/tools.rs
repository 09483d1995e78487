//! Length checks for the requests about quotas, leaders, replicas and producers.

use kafka_protocol::messages::ApiKey;

use super::{Walk, Walked};

pub(super) fn check(walk: &mut Walk<'_>, key: ApiKey, version: i16) -> Walked {
    match key {
        ApiKey::DescribeClientQuotas => {
            // Entity type, match type, name; then the strict flag.
            walk.array(|component| {
                component.string()?;
                component.fixed(1)?;
                component.string()?;
                component.tags()
            })?;
            walk.fixed(1)
        }
        ApiKey::AlterClientQuotas => {
            walk.array(quota)?;
            // Validate-only flag.
            walk.fixed(1)
        }
        ApiKey::ElectLeaders => {
            // Election type, partitions, timeout.
            walk.fixed(usize::from(version >= 1))?;
            topics(walk, |number| number.fixed(4))?;
            walk.fixed(4)
        }
        ApiKey::AlterPartitionReassignments => {
            // Timeout, and whether the replication factor may change.
            walk.fixed(4 + usize::from(version >= 1))?;
            topics(walk, |partition| {
                partition.fixed(4)?;
                partition.array(|broker| broker.fixed(4))?;
                partition.tags()
            })
        }
        ApiKey::ListPartitionReassignments => {
            walk.fixed(4)?;
            topics(walk, |number| number.fixed(4))
        }
        ApiKey::DescribeQuorum => {
            topics(walk, |partition| partition.fixed(4).and_then(|()| partition.tags()))
        }
        ApiKey::DescribeProducers => topics(walk, |number| number.fixed(4)),
        ApiKey::ListTransactions => {
            // Filters by state, producer, duration and name.
            walk.array(Walk::string)?;
            walk.array(|producer| producer.fixed(8))?;
            walk.fixed(if version >= 1 { 8 } else { 0 })?;
            walk.strings(usize::from(version >= 2))
        }
        ApiKey::DescribeTopicPartitions => {
            walk.array(|topic| topic.string().and_then(|()| topic.tags()))?;
            // Page size, and whether a cursor follows.
            walk.fixed(4)?;
            if walk.take::<1>()? != [1] {
                return Ok(());
            }
            walk.string()?;
            walk.fixed(4)?;
            walk.tags()
        }
        _ => super::transactions::check(walk, key, version),
    }
}

/// An entity's types and names, then each quota's key, value, and whether to remove it.
fn quota(walk: &mut Walk<'_>) -> Walked {
    walk.array(|entity| entity.strings(2).and_then(|()| entity.tags()))?;
    walk.array(|operation| {
        operation.string()?;
        operation.fixed(8 + 1)?;
        operation.tags()
    })?;
    walk.tags()
}

/// Topics by name, each with its partitions.
pub(super) fn topics(walk: &mut Walk<'_>, partition: impl Fn(&mut Walk<'_>) -> Walked) -> Walked {
    walk.array(|topic| {
        topic.string()?;
        topic.array(&partition)?;
        topic.tags()
    })
}
