//! Appending one batch, in two steps: it is checked and gets its place in the partition's line, and
//! it is answered when it is done. Who appends several takes one after the other, which is their
//! order in the log, and waits for all answers at once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::metadata::MetadataOutcome;
use quipu_batch::{BATCH_BYTES_MAX, BatchHeader, Compression};
use tokio::time::Instant;

use super::names::PartitionName;
use super::refusal::Refusal;
use super::{Asked, Door, KeyVersion, deadline, ids, keys, route};
use crate::limits;
use crate::member::Member;
use crate::metrics::{InFlight, Metrics};
pub(crate) use crate::partition::Appended;
use crate::partition::{AppendFailure, NewAppend, Partition, Ticket};
use crate::service::access::{self, Meter, Operation};

/// An append whose batch is not looked at yet: its greatest size depends on the topic.
#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) partition: PartitionName,
    /// One whole record batch, as it came.
    pub(crate) batch: Bytes,
    /// Appended only if the partition ends here.
    pub(crate) expect_end_offset: Option<u64>,
    /// Appended only if these keys of the batch have these versions.
    pub(crate) expect_versions: Vec<KeyVersion>,
    /// Time for it; cut to [`limits::APPEND_WITHIN_MAX`].
    pub(crate) within: Duration,
}

/// An append that has its place in line.
pub(crate) struct Appending {
    pub(crate) place: Place,
    ticket: Ticket,
    size: Size,
    arrived: Instant,
    /// Counts its bytes until it is answered.
    _in_flight: InFlight,
}

/// Where an append goes, and what it expects there.
pub(crate) struct Place {
    member: Arc<Member>,
    /// Its view has the log start, for who tells that with the answer.
    pub(crate) partition: Arc<Partition>,
    name: PartitionName,
    expect_versions: Vec<KeyVersion>,
}

#[derive(Debug, Clone, Copy)]
struct Size {
    records: u32,
    bytes: usize,
}

/// Checks an append and gives it a place in its partition's line. What it waits for then is the
/// answer.
pub(crate) async fn take(door: &Door, asked: Asked<Append>) -> Result<Appending, Refusal> {
    let taken = async {
        let member = door.member()?;
        let append = asked?;
        door.allow(Operation::Write, access::topic(&append.partition.topic))?;
        if door.window(Meter::BytesIn).is_some() {
            door.pace(Meter::BytesIn, append.batch.len()).await?;
            // It may have been revoked while it waited.
            door.allow(Operation::Write, access::topic(&append.partition.topic))?;
        }
        take_in(member, append, Instant::now()).await
    };
    let taken = taken.await;
    if let Err(refusal) = &taken {
        door.ground.metrics.append.errors.at(refusal.code).inc();
    }
    taken
}

pub(super) async fn take_in(
    member: Arc<Member>,
    append: Append,
    arrived: Instant,
) -> Result<Appending, Refusal> {
    let Append { partition: name, batch, expect_end_offset, expect_versions, within } = append;
    let deadline = deadline(arrived, within);
    let in_flight = member.metrics().append.in_flight_bytes.hold(batch.len());
    let routed_by = deadline.min(arrived + limits::CALL_WITHIN);
    let partition = route::partition_to_append_to(&member, &name, routed_by).await?;
    let header = check(&batch, partition.config().max_batch_bytes)?;
    check_codec(&member, header.compression)?;
    let size = Size { records: header.record_count, bytes: batch.len() };
    let keys = keys::of_batch(&partition, &batch, &expect_versions)?;
    let ids = ids::of_batch(&member, &partition, &name, &batch)?;
    let place = Place { member, partition, name, expect_versions };
    let append = NewAppend { batch, expect_end_offset, keys, ids, deadline, any_sequence: false };
    let ticket = place.partition.enqueue(append).await;
    let ticket = ticket.map_err(|failure| place.refused(failure))?;
    Ok(Appending { ticket, place, size, arrived, _in_flight: in_flight })
}

/// Checks that the bytes are one whole batch, undamaged, acceptable and no larger than the topic
/// allows.
fn check(bytes: &[u8], max_batch_bytes: u32) -> Result<BatchHeader, Refusal> {
    let bytes_max = usize::try_from(max_batch_bytes).unwrap_or(usize::MAX).min(BATCH_BYTES_MAX);
    if bytes.len() > bytes_max {
        return Err(Refusal::batch_too_large(bytes.len(), max_batch_bytes));
    }
    quipu_batch::verify(bytes).map_err(|error| Refusal::of_batch(&error))
}

/// Nodes of an earlier level can't read what some codecs make, so that it must not be stored.
fn check_codec(member: &Member, codec: Compression) -> Result<(), Refusal> {
    let needed = match codec {
        Compression::None | Compression::Lz4 | Compression::Zstd => return Ok(()),
        Compression::Gzip | Compression::Snappy => FeatureLevel::KAFKA,
    };
    match needed <= member.metadata().level() {
        true => Ok(()),
        false => Err(Refusal::of_outcome(MetadataOutcome::LevelTooLow { needed }, "")),
    }
}

impl Appending {
    /// Where the batch stands, once a majority has it. Dropping this does not take it back.
    pub(crate) async fn answer(self) -> Result<Appended, Refusal> {
        let place = self.place;
        let answer = match self.ticket.answer().await {
            Ok(appended) => Ok(place.partition.place_of(appended).await),
            Err(failure) => Err(place.refused(failure)),
        };
        count(place.member.metrics(), &answer, self.size, self.arrived);
        answer
    }
}

impl Place {
    fn refused(&self, failure: AppendFailure) -> Refusal {
        let leader = match &failure {
            AppendFailure::VersionConflict { place, version } => {
                let place = usize::try_from(*place).unwrap_or(usize::MAX);
                let key = self.expect_versions.get(place).map_or(&[][..], |expected| &expected.key);
                return Refusal::version_conflict(&self.name.to_string(), key, *version);
            }
            AppendFailure::NotLeader { leader } => {
                route::leader_address(&self.member, self.partition.group(), *leader)
            }
            _ => None,
        };
        Refusal::of_append(failure, &self.name.to_string(), leader)
    }
}

fn count(metrics: &Metrics, answer: &Result<Appended, Refusal>, size: Size, arrived: Instant) {
    let metrics = &metrics.append;
    match answer {
        Ok(appended) if appended.duplicate => {
            metrics.duplicates.inc();
            metrics.duration.observe(arrived.elapsed());
        }
        Ok(appended) => {
            let repeats = u32::try_from(appended.repeats.places.len()).unwrap_or(u32::MAX);
            metrics.batches.inc();
            metrics.records.inc_by(size.records.saturating_sub(repeats).into());
            metrics.bytes.inc_by(u64::try_from(size.bytes).unwrap_or(u64::MAX));
            metrics.duration.observe(arrived.elapsed());
        }
        Err(refusal) => {
            metrics.errors.at(refusal.code).inc();
        }
    }
}

/// A producer id that nobody else has. Its first epoch is 0.
pub(crate) async fn new_producer(door: &Door) -> Result<u64, Refusal> {
    let member = door.member()?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let given = tokio::time::timeout_at(deadline, member.new_producer(deadline).boxed()).await;
    match given {
        Ok(Ok(producer_id)) => Ok(producer_id),
        Ok(Err(failure)) => Err(Refusal::of_proposal(
            failure,
            "giving out a producer id",
            Instant::now() < deadline,
        )),
        // Ids that nobody was told of do no harm.
        Err(_) => Err(Refusal::too_late("giving out a producer id")),
    }
}

#[cfg(test)]
mod tests {
    use quipu_proto::v1::ErrorCode;

    use super::*;

    #[test]
    fn what_is_too_large_for_the_topic_is_not_even_looked_at() {
        let code = |bytes: &[u8], limit| check(bytes, limit).expect_err("no batch").code;
        assert_eq!(code(&[0; 129], 128), ErrorCode::BatchTooLarge);
        assert_eq!(code(&[0; 128], 128), ErrorCode::BatchUnsupported);
        assert_eq!(code(&[], 128), ErrorCode::BatchCorrupt);
        let beyond = vec![0; BATCH_BYTES_MAX + 1];
        assert_eq!(code(&beyond, u32::MAX), ErrorCode::BatchTooLarge);
    }
}
