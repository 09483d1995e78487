//! Resolves command-line positions to partition offsets.

use anyhow::bail;
use quipu_client::{Client, Offsets};
use quipu_command::failure::usage;
use quipu_query::position::Position;

/// Returns the offset at `position`, with the partition's bounds at the time of the lookup.
pub(super) async fn resolve(
    client: &Client,
    topic: &str,
    partition: u32,
    position: Position,
) -> anyhow::Result<Offsets> {
    let found = client.list_offsets(topic, partition, position.lookup()).await?;
    within(topic, partition, position, found)
}

/// Resolves `position` from a replica's known bounds. Returns `None` for times, which only the
/// leader can look up.
pub(super) fn known(
    topic: &str,
    partition: u32,
    position: Position,
    (log_start_offset, high_watermark): (u64, u64),
) -> Option<anyhow::Result<Offsets>> {
    let offset = match position {
        Position::Earliest => log_start_offset,
        Position::Latest | Position::Offset(_) | Position::BeforeEnd(_) => high_watermark,
        Position::EntryTime(_) | Position::EventTime(_) => return None,
    };
    let found = Offsets { offset, log_start_offset, high_watermark };
    Some(within(topic, partition, position, found))
}

fn within(
    topic: &str,
    partition: u32,
    position: Position,
    found: Offsets,
) -> anyhow::Result<Offsets> {
    let offset = position.offset(found);
    let bounds = found.log_start_offset..=found.high_watermark;
    if !bounds.contains(&offset) {
        bail!(
            "offset {offset} is outside partition {partition} of {topic}, which holds {} to {}",
            found.log_start_offset,
            found.high_watermark
        );
    }
    Ok(Offsets { offset, ..found })
}

/// Returns the `named` partitions, which must exist, or all partitions if none is named.
pub(super) async fn partitions(
    client: &Client,
    topic: &str,
    named: &[u32],
) -> anyhow::Result<Vec<u32>> {
    let count = client.partition_count(topic).await?;
    if let Some(missing) = named.iter().find(|partition| **partition >= count) {
        return usage(format!("topic {topic} has partitions 0 to {}, no {missing}", count - 1));
    }
    let mut partitions = named.to_vec();
    partitions.sort_unstable();
    partitions.dedup();
    if partitions.is_empty() {
        partitions = (0..count).collect();
    }
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_bounds_resolve_every_position_but_times() {
        let at = |position| {
            known("t", 0, position, (65, 95)).map(|found| found.map(|offsets| offsets.offset))
        };
        let placed = [
            (Position::Earliest, 65),
            (Position::Latest, 95),
            (Position::Offset(70), 70),
            (Position::BeforeEnd(5), 90),
            (Position::BeforeEnd(500), 65),
        ];
        for (position, offset) in placed {
            assert_eq!(at(position).expect("no time").expect("inside"), offset, "{position}");
        }
        assert!(at(Position::Offset(64)).expect("no time").is_err());
        assert!(at(Position::EntryTime(jiff::Timestamp::UNIX_EPOCH)).is_none());
    }
}
