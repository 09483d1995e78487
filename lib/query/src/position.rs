//! Parses positions in a partition: `earliest`, `latest`, `17`, `-5`, `@TIME`.
//!
//! `read --from`, `read --to` and `group seek --to` share this grammar. The current time is an
//! argument, so that `@-1h` can be tested. The cluster resolves a position to an offset later.

use std::fmt;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use quipu_client::{Moment, Offsets, Position as Lookup};

use crate::time::{Written, is_number, readings};

/// The position syntax, for help texts and errors.
pub const GRAMMAR: &str = "earliest, latest, an offset (17), -5 for 5 records before the \
    end, @TIME for the first record received from then on, or event@TIME for its timestamp; TIME \
    is RFC 3339, a date, milliseconds since 1970, or relative (-1h)";

/// Numbers below this are too short for milliseconds since 1970 and more likely a year.
const EPOCH_MS_MIN: i64 = 10_000_000_000;

/// A position in a partition, not yet resolved to an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The log start offset.
    Earliest,
    /// The high watermark at the time of the lookup.
    Latest,
    Offset(u64),
    /// This many records before the end.
    BeforeEnd(u64),
    /// The first record whose entry the leader stamped at or after this time.
    EntryTime(Timestamp),
    /// The first record whose own timestamp is at or after this time.
    EventTime(Timestamp),
}

/// A position is malformed. The message gives the expected syntax.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PositionError(String);

impl fmt::Display for PositionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PositionError {}

impl Position {
    /// Reads a position. `now` is what relative times count from.
    pub fn parse(text: &str, now: Timestamp) -> Result<Position, PositionError> {
        match text {
            "earliest" => return Ok(Position::Earliest),
            "latest" => return Ok(Position::Latest),
            _ => {}
        }
        if let Some(time) = text.strip_prefix("event@") {
            return parse_time(time, now).map(Position::EventTime);
        }
        if let Some(time) = text.strip_prefix('@') {
            return parse_time(time, now).map(Position::EntryTime);
        }
        if let Some(count) = text.strip_prefix('-')
            && is_number(count)
        {
            return parse_number(count).map(Position::BeforeEnd);
        }
        if is_number(text) {
            return parse_number(text).map(Position::Offset);
        }
        Err(PositionError(format!("`{text}` is not a position; expected {GRAMMAR}")))
    }

    /// What to ask the partition's leader before [`Position::offset`].
    pub fn lookup(self) -> Lookup {
        match self {
            Position::Earliest => Lookup::Earliest,
            Position::Latest | Position::Offset(_) | Position::BeforeEnd(_) => Lookup::Latest,
            Position::EntryTime(time) => {
                Lookup::EntryTime(u64::try_from(time.as_millisecond()).unwrap_or(0))
            }
            Position::EventTime(time) => Lookup::EventTime(time.as_millisecond()),
        }
    }

    /// The offset, given the answer to the lookup. An explicit one may be outside the partition.
    pub fn offset(self, found: Offsets) -> u64 {
        match self {
            Position::Offset(offset) => offset,
            Position::BeforeEnd(count) => {
                found.high_watermark.saturating_sub(count).max(found.log_start_offset)
            }
            _ => found.offset,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Position::Earliest => f.write_str("earliest"),
            Position::Latest => f.write_str("latest"),
            Position::Offset(offset) => write!(f, "{offset}"),
            Position::BeforeEnd(count) => write!(f, "-{count}"),
            Position::EntryTime(time) => write!(f, "@{time}"),
            Position::EventTime(time) => write!(f, "event@{time}"),
        }
    }
}

/// Parses a position relative to the current time, as a clap value parser.
pub fn parse_now(text: &str) -> Result<Position, PositionError> {
    Position::parse(text, Timestamp::now())
}

/// Parses a version of a key, or a time.
pub fn parse_moment(text: &str, now: Timestamp) -> Result<Moment, PositionError> {
    match text.parse() {
        Ok(version) if version < EPOCH_MS_MIN.unsigned_abs() => Ok(Moment::Version(version)),
        _ => parse_moment_in_time(text, now),
    }
}

/// Parses a time. `now` includes every event, also those with a time in the future.
pub fn parse_moment_in_time(text: &str, now: Timestamp) -> Result<Moment, PositionError> {
    match text.trim_start_matches('@') {
        "now" => Ok(Moment::Now),
        time => Ok(Moment::Time(parse_time(time, now)?.as_millisecond())),
    }
}

fn parse_number(text: &str) -> Result<u64, PositionError> {
    text.parse().map_err(|_| PositionError(format!("`{text}` is larger than any offset")))
}

/// Parses a time. One without a zone is UTC, so that a script means the same on every machine.
fn parse_time(text: &str, now: Timestamp) -> Result<Timestamp, PositionError> {
    let invalid = |why: String| PositionError(format!("`{text}` is not a time: {why}"));
    let dates = || Vec::from_iter(readings(text).iter().map(|it| it.time.to_string()));
    let one_of = |ways: &[String]| invalid(format!("write it as {}", ways.join(" or as ")));
    if is_number(text) {
        let ms: i64 = text.parse().map_err(|_| invalid("too large".to_owned()))?;
        if ms < EPOCH_MS_MIN {
            let why = "milliseconds since 1970 have at least 11 digits, a date is 2013-01-05";
            return Err(invalid(why.to_owned()));
        }
        let time = Timestamp::from_millisecond(ms).map_err(|error| invalid(error.to_string()))?;
        return dates().pop().map_or(Ok(time), |date| Err(one_of(&[date, time.to_string()])));
    }
    if text == "now" {
        return Ok(now);
    }
    if text.starts_with('-') {
        let ago: SignedDuration = text.parse().map_err(|_| {
            invalid("a relative time is written -90s, -5m, -1h30m or -2h".to_owned())
        })?;
        return now.checked_add(ago).map_err(|error| invalid(error.to_string()));
    }
    let time = match (Written::parse(text), &dates()[..]) {
        (Some(Written::Exact(ms)), _) => Timestamp::from_millisecond(ms),
        (Some(Written::Local(local)), _) => TimeZone::UTC.to_timestamp(local),
        (None, []) => {
            let expected = "expected 2013-01-05T10:00:00Z, 2013-01-05, now, -1h or milliseconds";
            return Err(invalid(expected.to_owned()));
        }
        (None, dates) => return Err(one_of(dates)),
    };
    time.map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Position, String> {
        let now: Timestamp = "2026-11-21T12:00:00Z".parse().unwrap();
        Position::parse(text, now).map_err(|error| error.to_string())
    }

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn words_offsets_and_counts_from_the_end_are_positions() {
        assert_eq!(parse("earliest"), Ok(Position::Earliest));
        assert_eq!(parse("latest"), Ok(Position::Latest));
        assert_eq!(parse("0"), Ok(Position::Offset(0)));
        assert_eq!(parse("17"), Ok(Position::Offset(17)));
        assert_eq!(parse("-5"), Ok(Position::BeforeEnd(5)));
    }

    #[test]
    fn a_time_is_rfc_3339_a_date_milliseconds_or_relative() {
        let at = |text| Ok(Position::EntryTime(time(text)));
        assert_eq!(parse("@2013-01-05T10:00:00Z"), at("2013-01-05T10:00:00Z"));
        assert_eq!(parse("@2013-01-05T10:00:00+02:00"), at("2013-01-05T08:00:00Z"));
        assert_eq!(parse("@2013-01-05"), at("2013-01-05T00:00:00Z"));
        assert_eq!(parse("@2013-01-05T10:00"), at("2013-01-05T10:00:00Z"));
        assert_eq!(parse("@1357380000000"), at("2013-01-05T10:00:00Z"));
        assert_eq!(parse("@-1h"), at("2026-11-21T11:00:00Z"));
        assert_eq!(parse("@-1h30m"), at("2026-11-21T10:30:00Z"));
        assert_eq!(parse("@now"), at("2026-11-21T12:00:00Z"));
    }

    #[test]
    fn a_time_may_be_written_as_by_a_database() {
        for text in ["10:00:00", "11:00:00+01", "11:00:00.000 +01:00", "10:00:00 UTC"] {
            assert_eq!(parse(&format!("@2013-01-05 {text}")), parse("@1357380000000"), "{text}");
        }
        assert_eq!(parse("@2013-01-05T11:00[+01:00]"), parse("@1357380000000"));
    }

    #[test]
    fn a_time_with_two_readings_is_refused_with_both() {
        let error = parse("@01/02/2024").unwrap_err();
        assert!(error.ends_with("as 2024-02-01T00:00:00 or as 2024-01-02T00:00:00"), "{error}");
        let error = parse("@20240201100000").unwrap_err();
        assert!(error.contains("as 2024-02-01T10:00:00 or as 2611-"), "{error}");
    }

    #[test]
    fn event_time_is_told_apart_from_entry_time() {
        let event = Position::EventTime(time("2013-01-05T00:00:00Z"));
        assert_eq!(parse("event@2013-01-05"), Ok(event));
    }

    #[test]
    fn a_year_alone_is_not_taken_for_milliseconds() {
        let error = parse("@2013").unwrap_err();
        assert!(error.contains("at least 11 digits"), "{error}");
    }

    #[test]
    fn what_is_no_position_is_refused_with_the_grammar() {
        for text in ["", "-", "--5", "+5", "5x", "newest", "18446744073709551616", "@", "@soon"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert!(parse("newest").unwrap_err().contains("earliest, latest"));
    }

    #[test]
    fn a_position_prints_as_it_is_written() {
        for text in ["earliest", "latest", "17", "-5", "@2013-01-05T10:00:00Z"] {
            assert_eq!(parse(text).unwrap().to_string(), text);
        }
    }
}
