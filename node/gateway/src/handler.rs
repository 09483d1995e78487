//! Keeps the dead letters of a member that calls its handler itself. The member names events by
//! their offsets, so a letter has the exact bytes of its record, and an erased record gets none.
//! Only if retention has deleted the record does the member send its copy.

use futures::FutureExt as _;
use quipu_client::letter_index::{Backlog, Index, Next, Sequence};
use quipu_client::{ConsumedRecord, DeadLetter, ErrorCode, ReadError, TopicPartition};

use crate::error::Converted as _;
use crate::session::{Session, Topic};
use node_service::ApiResult;
use node_service::access::Operation;
use node_service::error::ApiError;

/// One request's view of a group's letters, for the topic that a member reads.
pub struct Handler {
    pub index: Index,
    /// The member's copy of the first event that the request names.
    pub copy: Option<ConsumedRecord>,
    topic: Topic,
}

/// What a member does next in a sequence.
pub enum Step {
    /// Handles its first unfinished event, which may have a letter already.
    Event(Option<DeadLetter>),
    Letter(DeadLetter),
    /// Counts so many of its first unfinished events as finished, and asks again.
    Stored(usize),
    Wait,
}

impl Session {
    /// # Errors
    /// UNKNOWN_TOPIC if the topic has another id by now, or if the letters' topic is missing and
    /// this call `creates` none.
    pub async fn handler(
        &self,
        group: &str,
        (topic, topic_id): (&str, &str),
        creates: bool,
    ) -> ApiResult<Handler> {
        self.allow_on_letters(Operation::Read, group)?;
        let with_id = async || {
            let topic = self.topic(Operation::Read, topic).boxed().await?;
            ApiResult::Ok((topic.record().id.0.to_string() == topic_id).then_some(topic))
        };
        let mut found = with_id().await?;
        if found.is_none() {
            self.fresh_metadata().boxed().await?;
            found = with_id().await?;
        }
        let Some(found) = found else {
            let message = format!("topic {topic} was restored or created again");
            return Err(ApiError::new(ErrorCode::UnknownTopic, message));
        };
        let index = match self.letter_index(group).boxed().await {
            Err(error) if creates && error.code == ErrorCode::UnknownTopic => {
                self.client.dead_letters(group).create().boxed().await.converted()?;
                self.letter_index(group).boxed().await?
            }
            index => index?,
        };
        index.follow(topic, Some(topic_id)).boxed().await.converted()?;
        Ok(Handler { index, copy: None, topic: found })
    }
}

impl Handler {
    /// A partition that was added just now may be unknown for a moment, so that error is retriable.
    pub fn partition(&self, partition: u32) -> ApiResult<TopicPartition> {
        let name = self.topic.name();
        if partition >= self.topic.partition_count() {
            let message = format!("this node knows no partition {partition} of topic {name}");
            return Err(ApiError::new(ErrorCode::LeaderUnknown, message));
        }
        Ok(TopicPartition::new(name, partition))
    }

    /// `offsets` are the first of those that `backlog` counts.
    pub async fn step(
        &self,
        sequence: &Sequence,
        backlog: Backlog,
        offsets: &[u64],
    ) -> ApiResult<Step> {
        let (index, partition) = (&self.index, &sequence.topic_partition);
        Ok(match index.next(sequence, backlog) {
            Next::Record => {
                let record = self.records(partition, &offsets[..1]).await?.0.pop();
                Step::Event(record.filter(|it| index.has(it)).map(|it| index.letter(it)))
            }
            Next::Letter(origin) => {
                let letter = index.get(&origin).boxed().await.converted()?;
                letter.map_or(Step::Stored(0), Step::Letter)
            }
            Next::Store => {
                let (records, count) = self.records(partition, offsets).await?;
                index.store(&records).boxed().await.converted()?;
                Step::Stored(count)
            }
            Next::Wait => Step::Wait,
        })
    }

    /// Makes an event a failed letter, or fails the letter with this origin again. Returns the
    /// origin, unless the event or the letter is gone.
    pub async fn fail(
        &self,
        (partition, offset): (u32, u64),
        origin: Option<&str>,
        (attempts, error): (u32, String),
    ) -> ApiResult<Option<String>> {
        let letter = match origin {
            Some(origin) => self.index.get(origin).boxed().await.converted()?,
            None => {
                let record = self.records(&self.partition(partition)?, &[offset]).await?.0.pop();
                record.map(|record| self.index.letter(record))
            }
        };
        let Some(letter) = letter else { return Ok(None) };
        let origin = letter.origin();
        Ok(self.index.fail(letter, attempts, error).boxed().await.converted()?.then_some(origin))
    }

    /// As [`Index::records`].
    async fn records(
        &self,
        of: &TopicPartition,
        offsets: &[u64],
    ) -> ApiResult<(Vec<ConsumedRecord>, usize)> {
        match (self.index.records(of, offsets).boxed().await, &self.copy) {
            (Err(ReadError::OffsetOutOfRange { log_start_offset, .. }), Some(copy))
                if offsets[0] < log_start_offset =>
            {
                let (topic, partition, offset) = (of.topic.clone(), of.partition, offsets[0]);
                Ok((vec![ConsumedRecord { topic, partition, offset, ..copy.clone() }], 1))
            }
            (read, _) => read.converted(),
        }
    }
}
