//! Deleting the first records of a partition.

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use tokio::time::Instant;

use super::names::PartitionName;
use super::refusal::Refusal;
use super::{Asked, Door, route};
use crate::limits;
use crate::partition::{ReadFailure, TrimFailure};
use crate::service::access::{self, Operation};

/// Which records are to be deleted.
#[derive(Debug)]
pub(crate) struct Trim {
    pub(crate) partition: PartitionName,
    /// All before this offset; `None`: all.
    pub(crate) before: Option<u64>,
}

/// Deletes records, where this node leads their partition. Answers the first offset that is left.
/// Harmless if it is done twice.
pub(crate) async fn trim(door: &Door, asked: Asked<Trim>) -> Result<u64, Refusal> {
    let member = door.member()?;
    let Trim { partition: name, before } = asked?;
    let trimmed = async {
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let partition = route::led_partition(&member, &name, deadline).await?;
        let needed = FeatureLevel::TOPICS_GROW;
        if member.metadata().level() < needed {
            return Err(Refusal::level_too_low(needed));
        }
        let trimmed = partition.trim(before, deadline).boxed().await;
        trimmed.map_err(|failure| {
            let leader = |leader| route::leader_address(&member, partition.group(), leader);
            let what = name.to_string();
            match failure {
                TrimFailure::Read(failure) => {
                    let leader = match &failure {
                        ReadFailure::NoLeader { leader: hint } => leader(*hint),
                        _ => None,
                    };
                    Refusal::of_read(&failure, &what, leader)
                }
                TrimFailure::Raft(failure) => {
                    let what = format!("deleting the first records of {what}");
                    Refusal::of_proposal(failure, &what, Instant::now() < deadline)
                }
            }
        })
    };
    let end = before.map_or_else(|| "its end".to_owned(), |offset| offset.to_string());
    let what = format!("trim partition {} before {end}", name.number);
    door.act(
        (Operation::Delete, access::topic(&name.topic)),
        what,
        door.unless_stopped(trimmed).boxed(),
    )
    .await
}
