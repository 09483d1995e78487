//! Takes the place of the crate `chrono-tz` below the crate `cel`, with the time zones of jiff.
//!
//! The real one has its tables full of pointers, which the loader writes in every process: 2 MB,
//! whether or not a filter names a zone. jiff reads a zone when it is first used. Its data is part
//! of the program, so nodes of one build agree, whatever their systems have installed.

use std::str::FromStr;

use chrono::{FixedOffset, MappedLocalTime, NaiveDate, NaiveDateTime, NaiveTime};
use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};

/// The zone of a filter that names none.
pub const UTC: Tz = Tz(TimeZone::UTC);

/// A zone of the IANA database.
#[derive(Debug, Clone)]
pub struct Tz(TimeZone);

/// A zone, and how far it is from UTC at some time.
#[derive(Debug, Clone)]
pub struct TzOffset {
    zone: Tz,
    offset: FixedOffset,
}

/// The database has no zone of exactly this name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParseError;

impl FromStr for Tz {
    type Err = ParseError;

    fn from_str(name: &str) -> Result<Self, ParseError> {
        let zone = TimeZoneDatabase::bundled().get(name).ok();
        // jiff ignores the case, and other implementations of CEL don't.
        zone.filter(|zone| zone.iana_name() == Some(name)).map(Self).ok_or(ParseError)
    }
}

impl chrono::Offset for TzOffset {
    fn fix(&self) -> FixedOffset {
        self.offset
    }
}

impl chrono::TimeZone for Tz {
    type Offset = TzOffset;

    fn from_offset(offset: &TzOffset) -> Self {
        offset.zone.clone()
    }

    fn offset_from_utc_datetime(&self, utc: &NaiveDateTime) -> TzOffset {
        self.with(self.0.to_offset(nearest_timestamp(utc)))
    }

    fn offset_from_utc_date(&self, utc: &NaiveDate) -> TzOffset {
        self.offset_from_utc_datetime(&utc.and_time(NaiveTime::MIN))
    }

    fn offset_from_local_datetime(&self, local: &NaiveDateTime) -> MappedLocalTime<TzOffset> {
        let local = Offset::UTC.to_datetime(nearest_timestamp(local));
        match self.0.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => MappedLocalTime::Single(self.with(offset)),
            AmbiguousOffset::Gap { .. } => MappedLocalTime::None,
            AmbiguousOffset::Fold { before, after } => {
                MappedLocalTime::Ambiguous(self.with(before), self.with(after))
            }
        }
    }

    fn offset_from_local_date(&self, local: &NaiveDate) -> MappedLocalTime<TzOffset> {
        self.offset_from_local_datetime(&local.and_time(NaiveTime::MIN))
    }
}

impl Tz {
    fn with(&self, offset: Offset) -> TzOffset {
        let offset = FixedOffset::east_opt(offset.seconds()).expect("no zone is a day from UTC");
        TzOffset { zone: self.clone(), offset }
    }
}

/// chrono has years beyond those of jiff, which end a day before the year 10,000.
fn nearest_timestamp(time: &NaiveDateTime) -> Timestamp {
    let second = time.and_utc().timestamp();
    Timestamp::from_second(second).unwrap_or(if second < 0 {
        Timestamp::MIN
    } else {
        Timestamp::MAX
    })
}

#[cfg(test)]
mod tests {
    use chrono::TimeZone as _;

    use super::*;

    fn minutes_east(zone: &str, utc: &str) -> i32 {
        let zone: Tz = zone.parse().unwrap();
        zone.offset_from_utc_datetime(&utc.parse().unwrap()).offset.local_minus_utc() / 60
    }

    #[test]
    fn an_offset_changes_at_the_second_at_which_summer_time_begins() {
        assert_eq!(minutes_east("Europe/Berlin", "2026-03-29T00:59:59.999"), 60);
        assert_eq!(minutes_east("Europe/Berlin", "2026-03-29T01:00:00"), 120);
        assert_eq!(minutes_east("US/Eastern", "1969-04-27T06:59:59.999"), -300);
        assert_eq!(minutes_east("US/Eastern", "1969-04-27T07:00:00"), -240);
        assert_eq!(minutes_east("Asia/Kathmandu", "2026-01-01T00:00:00"), 345);
    }

    #[test]
    fn summer_time_goes_on_after_the_last_year_of_the_tables() {
        assert_eq!(minutes_east("Europe/Berlin", "2200-07-01T00:00:00"), 120);
        assert_eq!(minutes_east("Europe/Berlin", "9999-12-31T23:59:59"), 60);
    }

    #[test]
    fn every_zone_has_an_offset_at_the_ends_of_time() {
        let database = TimeZoneDatabase::bundled();
        let names: Vec<_> = database.available().collect();
        assert!(names.len() > 590, "{} zones", names.len());
        for name in names {
            let zone: Tz = name.as_str().parse().unwrap_or_else(|_| panic!("{name}"));
            for time in [NaiveDateTime::MIN, NaiveDateTime::MAX] {
                let east = zone.offset_from_utc_datetime(&time).offset.local_minus_utc();
                assert!(east.abs() < 16 * 3600, "{name}: {east} s");
            }
        }
    }

    #[test]
    fn a_name_must_be_spelled_as_in_the_database() {
        for name in ["europe/berlin", "utc", "Etc/Unknown", "Europe", "../UTC", "UTC\0", ""] {
            assert_eq!(name.parse::<Tz>().err(), Some(ParseError), "{name}");
        }
    }

    #[test]
    fn a_local_time_may_be_skipped_or_come_twice() {
        let berlin: Tz = "Europe/Berlin".parse().unwrap();
        let hours_east = |local: &str| {
            let offsets = berlin.offset_from_local_datetime(&local.parse().unwrap());
            offsets.map(|it| it.offset.local_minus_utc() / 3600)
        };
        assert_eq!(hours_east("2026-03-29T02:30:00"), MappedLocalTime::None);
        assert_eq!(hours_east("2026-07-01T02:30:00"), MappedLocalTime::Single(2));
        assert_eq!(hours_east("2026-10-25T02:30:00"), MappedLocalTime::Ambiguous(2, 1));
    }
}
