//! Parses the times of events: RFC 3339, what databases write with a zone, or a number since 1970.
//!
//! RFC 3339 is the grammar of section 5.6 and the variants in its notes: lower-case `t` and `z`,
//! and a space for `T`. A leap second counts as the following second.

use chrono::{DateTime, NaiveDate};

/// Returns milliseconds since 1970, or `None` if `text` is neither a date and time with a zone nor
/// a plausible number.
///
/// A number's digits show its unit: 9 or 10 are seconds, up to 14 milliseconds, up to 17
/// microseconds, and up to 19 nanoseconds. Each unit so covers at least the years 1974 to 2286.
/// Smaller numbers, such as `20240301`, are refused.
#[must_use]
pub fn time_ms(text: &str) -> Option<i64> {
    rfc3339_ms(text).or_else(|| number_ms(text)).or_else(|| rfc3339_ms(&as_rfc3339(text)?))
}

/// Returns milliseconds since 1970, or `None` if `text` is not RFC 3339.
#[must_use]
pub fn rfc3339_ms(text: &str) -> Option<i64> {
    let (date_time, rest) = text.as_bytes().split_at_checked(19)?;
    let is_laid_out = [(4, b"-"), (7, b"-"), (13, b":"), (16, b":")]
        .iter()
        .all(|(at, wanted)| date_time[*at] == wanted[0]);
    if !is_laid_out || !b"Tt ".contains(&date_time[10]) {
        return None;
    }
    let part = |from: usize| number(&date_time[from..from + 2]);
    let year = number(&date_time[..2])? * 100 + number(&date_time[2..4])?;
    let second = part(17)?;
    let is_leap = second == 60;
    let date = NaiveDate::from_ymd_opt(year.try_into().ok()?, part(5)?, part(8)?)?;
    let local = date.and_hms_opt(part(11)?, part(14)?, second - u32::from(is_leap))?;

    let (fraction_ms, zone) = fraction(rest)?;
    let offset_minutes = offset_minutes(zone)?;
    let utc_s = local.and_utc().timestamp() - offset_minutes * 60 + i64::from(is_leap);
    // A leap second can only follow the last second of a UTC day.
    let is_possible = !is_leap || utc_s % (24 * 60 * 60) == 0;
    is_possible.then_some(utc_s * 1_000 + fraction_ms)
}

/// Formats a result of [`time_ms`], all of which are within `chrono`'s range.
#[must_use]
pub fn rfc3339(ms: i64) -> String {
    format!("{:?}", DateTime::from_timestamp_millis(ms).unwrap_or_default())
}

/// Rewrites the zones of databases and libraries: `+01`, `+0100`, ` +01:00`, ` UTC`, ` +0100 CET`
/// and `+01:00[Europe/Berlin]`. The seconds may be missing. It does not check the result.
#[must_use]
pub fn as_rfc3339(text: &str) -> Option<String> {
    let (to_minute, rest) = text.split_at_checked(16)?;
    let (seconds, zone) = rest.split_at(rest.find(|c| !matches!(c, '0'..='9' | ':' | '.'))?);
    let seconds = if seconds.is_empty() { ":00" } else { seconds };
    let zone = zone.strip_prefix(' ').unwrap_or(zone);
    let (offset, name) = zone.split_at(zone.find([' ', '[']).unwrap_or(zone.len()));
    let offset = match offset.len() {
        _ if ["UTC", "GMT"].contains(&offset) => "Z".to_owned(),
        3 => format!("{offset}:00"),
        5 => format!("{}:{}", offset.get(..3)?, offset.get(3..)?),
        _ => offset.to_owned(),
    };
    let only_names_zone = match name.as_bytes() {
        [] | [b'[', .., b']'] => true,
        // `BC` and `PM` would change the time.
        [b' ', letters @ ..] => letters.len() > 2 && letters.iter().all(u8::is_ascii_uppercase),
        _ => false,
    };
    only_names_zone.then(|| format!("{to_minute}{seconds}{offset}"))
}

fn number_ms(text: &str) -> Option<i64> {
    let (digits, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    let whole: i64 = digits.parse().ok()?;
    let (fraction_ms, []) = fraction(rest.as_bytes())? else { return None };
    match whole.checked_ilog10()? + 1 {
        ..9 => None,
        9..=10 => Some(whole * 1_000 + fraction_ms),
        11..=14 => Some(whole),
        15..=17 => Some(whole / 1_000),
        18.. => Some(whole / 1_000_000),
    }
}

fn number(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |number, digit| {
        digit.is_ascii_digit().then(|| number * 10 + u32::from(digit - b'0'))
    })
}

/// Parses an optional fraction of any length. Returns its milliseconds and the remaining bytes.
fn fraction(rest: &[u8]) -> Option<(i64, &[u8])> {
    let Some(digits) = rest.strip_prefix(b".") else { return Some((0, rest)) };
    let count = digits.iter().take_while(|digit| digit.is_ascii_digit()).count();
    let digit =
        |index: usize| digits[..count].get(index).map_or(0, |digit| i64::from(digit - b'0'));
    (count > 0).then(|| (digit(0) * 100 + digit(1) * 10 + digit(2), &digits[count..]))
}

/// Minutes that the local time is ahead of UTC.
fn offset_minutes(zone: &[u8]) -> Option<i64> {
    let (sign, hours, minutes) = match zone {
        b"Z" | b"z" => return Some(0),
        [b'+', h1, h2, b':', m1, m2] => (1, [*h1, *h2], [*m1, *m2]),
        [b'-', h1, h2, b':', m1, m2] => (-1, [*h1, *h2], [*m1, *m2]),
        _ => return None,
    };
    let (hours, minutes) = (i64::from(number(&hours)?), i64::from(number(&minutes)?));
    (hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_rfc_allows_is_a_time() {
        for (text, wanted) in [
            ("1970-01-01T00:00:00Z", 0),
            // The examples of section 5.8.
            ("1985-04-12T23:20:50.52Z", 482_196_050_520),
            ("1996-12-19T16:39:57-08:00", 851_042_397_000),
            ("1990-12-31T23:59:60Z", 662_688_000_000),
            ("1990-12-31T15:59:60-08:00", 662_688_000_000),
            ("1937-01-01T12:00:27.87+00:20", -1_041_337_172_130),
            ("2013-01-05 10:00:00z", 1_357_380_000_000),
            ("2013-01-05t10:00:00.1234567890123-00:00", 1_357_380_000_123),
            ("0000-01-01T00:00:00Z", -62_167_219_200_000),
            ("9999-12-31T23:59:59.999Z", 253_402_300_799_999),
        ] {
            assert_eq!(rfc3339_ms(text), Some(wanted), "{text}");
        }
    }

    #[test]
    fn the_digits_of_a_number_show_its_unit() {
        for text in ["1621742759.25", "1621742759250", "1621742759250001", "1621742759250000001"] {
            assert_eq!(time_ms(text), Some(1_621_742_759_250), "{text}");
        }
        assert_eq!(time_ms("1621742759"), Some(1_621_742_759_000));
        for text in ["0", "20240301", "-1621742759", "1621742759.", "1.6e9", &"9".repeat(20)] {
            assert_eq!(time_ms(text), None, "{text}");
        }
    }

    #[test]
    fn an_events_time_may_have_its_zone_as_databases_write_it() {
        assert_eq!(time_ms("1970-01-01T01:30:00.007+0130"), Some(7));
        for rest in [
            "10:00:00+00",
            "07:00:00-03",
            "15:30:00.0000000 +05:30",
            "02:00:00.000 -0800",
            "10:00:00.000 Z",
            "10:00:00 UTC",
            "11:00:00 +0100 CET",
            "11:00+01:00[Europe/Berlin]",
        ] {
            assert_eq!(time_ms(&format!("2013-01-05 {rest}")), Some(1_357_380_000_000), "{rest}");
        }
        for zone in ["", " CST", " PM", "+00 BC", " 01:00", " UTC +01:00", "[Europe/Berlin]"] {
            assert_eq!(time_ms(&format!("2013-01-05 10:00:00{zone}")), None, "{zone}");
        }
    }

    #[test]
    fn anything_else_is_none() {
        for text in [
            "",
            "yesterday",
            "2013-01-05",
            "2013-01-05T10:00Z",
            "2013-01-05T10:00:00",
            "20130105T100000Z",
            "2013-01-05T10:00:00+0100",
            "2013-01-05T10:00:00+01",
            "2013-01-05T10:00:00+24:00",
            "2013-01-05T10:00:00.Z",
            "2013-01-05T10:00:00Z ",
            "2013-01-05T10:00:00Z[Europe/Berlin]",
            "2013-02-29T10:00:00Z",
            "2013-13-01T10:00:00Z",
            "2013-01-05T24:00:00Z",
            "2013-01-05T10:00:60Z",
            "2013-01-05T10:00:61Z",
            "+013-01-05T10:00:00Z",
            "2013-01-05_10:00:00Z",
            "2013-01-05T10:00:0\u{661}Z",
        ] {
            assert_eq!(rfc3339_ms(text), None, "{text}");
        }
    }
}
