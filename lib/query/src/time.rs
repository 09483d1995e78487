//! Reads the times that people and databases write, and lists the readings of one that has several.
//! An event's own time has a stricter grammar, that of `quipu_event::time_ms`.

use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::{Timestamp, ZonedDateTime};

const TIMES_OF_DAY: [&str; 6] =
    ["", " %H:%M", " %H:%M:%S", " %H:%M:%S%.f", " %I:%M %p", " %I:%M:%S %p"];

/// A time as it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// Milliseconds since 1970.
    Exact(i64),
    /// It has no zone.
    Local(DateTime),
}

/// One way to read a time that is not ISO 8601.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// As for `strptime`.
    pub format: String,
    pub time: DateTime,
}

impl Written {
    /// Reads a number since 1970, or ISO 8601 and the variants of databases.
    pub fn parse(text: &str) -> Option<Written> {
        let exact = |time: Timestamp| Written::Exact(time.as_millisecond());
        match quipu_event::time_ms(text) {
            Some(ms) => Some(Written::Exact(ms)),
            None if is_number(text) => None,
            // The parser of local times would ignore this zone.
            None if text.contains('[') => {
                text.parse().ok().map(|it: ZonedDateTime| exact(it.timestamp()))
            }
            None => text.parse().map(exact).or_else(|_| text.parse().map(Written::Local)).ok(),
        }
    }

    /// # Errors
    /// Why `text` does not fit the `format`, which is as for `strptime`.
    pub fn parse_as(text: &str, format: &str) -> Result<Written, jiff::Error> {
        let parts = strtime::parse(format, text)?;
        // `%Y` alone would read `24` as a year of the first century.
        if let Some(year @ 0..1_000) = parts.year()
            && (!text.contains(&format!("{year:04}"))
                || strtime::parse(format.replace("%Y", "%y"), text).is_ok())
        {
            return Err(jiff::Error::from_args(format_args!("%Y needs four digits; %y reads two")));
        }
        let exact = match parts.iana_time_zone() {
            Some(_) => Ok(parts.to_zoned_datetime()?.timestamp()),
            None => parts.to_timestamp(),
        };
        match exact {
            Ok(time) => Ok(Written::Exact(time.as_millisecond())),
            Err(_) => parts.to_datetime().map(Written::Local),
        }
    }
}

/// Returns the different dates that `01/02/2024` or `20240201100000` may be.
pub fn readings(text: &str) -> Vec<Reading> {
    let (formats, years) = match text.chars().find(|char| !char.is_ascii_digit()) {
        Some(mark @ ('/' | '.' | '-')) => {
            let dates = ["%d/%m/%Y", "%m/%d/%Y", "%d/%m/%y", "%m/%d/%y", "%Y/%m/%d"];
            let dates = dates.map(|date| date.replace('/', mark.encode_utf8(&mut [0; 4])));
            let formats =
                dates.iter().flat_map(|it| TIMES_OF_DAY.map(|time| format!("{it}{time}")));
            (formats.collect(), 1_000..=9_999)
        }
        None if text.len() == 17 => (vec!["%Y%m%d%H%M%S%f".to_owned()], 1_970..=2_100),
        None if [8, 10, 12, 14].contains(&text.len()) => {
            (vec!["%Y%m%d%H%M%S"[..text.len() - 2].to_owned()], 1_970..=2_100)
        }
        _ => return Vec::new(),
    };
    let mut readings: Vec<Reading> = Vec::new();
    for format in formats {
        if let Ok(time) = DateTime::strptime(&format, text)
            && years.contains(&time.year())
            && readings.iter().all(|known| known.time != time)
        {
            readings.push(Reading { format, time });
        }
    }
    readings
}

/// Whether the text is only digits.
pub fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
