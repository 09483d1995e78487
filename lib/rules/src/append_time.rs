//! Finds out when records were appended. They don't carry that time, but a partition can be asked
//! for its first record after a time.

use quipu_client::{Client, Position, ReadError};

/// How exactly the time of an append is searched.
const STEP_MS: i64 = 250;
/// A smaller step back in the times of a partition is never looked into.
const DISORDER_MS_MIN: i64 = 500;

/// The records of a partition before an offset.
#[derive(Clone, Copy)]
pub(crate) struct Span<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: u32,
    pub(crate) end_offset: u64,
}

/// Searches when the last record of these spans was appended, at `before_ms` at the latest.
pub(crate) async fn last_append_ms(
    client: &Client,
    spans: &[Span<'_>],
    before_ms: i64,
) -> Result<i64, ReadError> {
    let (mut earliest_ms, mut latest_ms) = (None, before_ms);
    let mut step_ms = STEP_MS;
    'search: while latest_ms - earliest_ms.unwrap_or(0) > STEP_MS {
        let guess_ms =
            earliest_ms.map_or((latest_ms - step_ms).max(0), |ms| latest_ms.midpoint(ms));
        step_ms = step_ms.saturating_mul(8);
        for span in spans {
            if span.first_since(client, guess_ms).await? < span.end_offset {
                earliest_ms = Some(guess_ms);
                continue 'search;
            }
        }
        if guess_ms == 0 {
            // Retention has left no record to ask for.
            return Ok(before_ms);
        }
        latest_ms = guess_ms;
    }
    Ok(latest_ms)
}

/// Lowers those of the `times`, by offset, that a producer with a wrong clock has put after their
/// append. A runner without a lag has its own clock for that limit.
///
/// Only a time that can make another event late is looked into: the last, and one that is followed
/// by a step back of more than the lateness. It then takes the time of that next event.
pub(crate) async fn limit_times(
    client: &Client,
    span: Span<'_>,
    times: Vec<(u64, &mut i64)>,
    lateness_ms: i64,
    now_ms: i64,
) -> Result<(), ReadError> {
    let Some(greatest_ms) = times.iter().map(|(_, time_ms)| **time_ms).max() else { return Ok(()) };
    if span.first_since(client, greatest_ms).await? <= times[0].0 {
        return Ok(());
    }
    let mut next_ms: Option<i64> = None;
    let mut appended_ms = now_ms;
    for (offset, time_ms) in times.into_iter().rev() {
        let is_suspect = next_ms.is_none_or(|ms| *time_ms > ms + lateness_ms.max(DISORDER_MS_MIN));
        if is_suspect
            && (*time_ms > appended_ms || span.first_since(client, *time_ms).await? > offset)
        {
            if next_ms.is_none() {
                appended_ms = last_append_ms(client, &[span], now_ms).await?;
            }
            *time_ms = next_ms.unwrap_or(appended_ms).min(*time_ms);
        }
        next_ms = Some(*time_ms);
    }
    Ok(())
}

impl Span<'_> {
    /// The offset of the partition's first record that was appended at or after this time.
    async fn first_since(&self, client: &Client, time_ms: i64) -> Result<u64, ReadError> {
        let since = Position::EntryTime(time_ms.try_into().unwrap_or(0));
        Ok(client.list_offsets(self.topic, self.partition, since).await?.offset)
    }
}
