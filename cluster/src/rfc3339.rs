//! A strict RFC 3339 parser: `2013-01-05T10:00:00.25+01:00`.
//!
//! It accepts the grammar of section 5.6 and the variants in its notes: lower-case `t` and `z`, and
//! a space for `T`. A leap second counts as the following second. `jiff::Timestamp` is not used
//! because it accepts much more (no seconds, no colons, zone names) and ends before the year
//! 10,000.

use jiff::civil::DateTime;

/// Returns milliseconds since 1970, or `None` if `text` is not RFC 3339.
pub(crate) fn milliseconds(text: &str) -> Option<i64> {
    let (date_time, rest) = text.as_bytes().split_at_checked(19)?;
    let is_laid_out = [(4, b"-"), (7, b"-"), (13, b":"), (16, b":")]
        .iter()
        .all(|(at, wanted)| date_time[*at] == wanted[0]);
    if !is_laid_out || !b"Tt ".contains(&date_time[10]) {
        return None;
    }
    let part = |from: usize| number(&date_time[from..from + 2]);
    let year = number(&date_time[..2])? * 100 + number(&date_time[2..4])?;
    let (month, day) = (i8::try_from(part(5)?).ok()?, i8::try_from(part(8)?).ok()?);
    let (hour, minute) = (i8::try_from(part(11)?).ok()?, i8::try_from(part(14)?).ok()?);
    let second = i8::try_from(part(17)?).ok()?;
    let is_leap = second == 60;
    let second = if is_leap { 59 } else { second };
    let local = DateTime::new(year, month, day, hour, minute, second, 0).ok()?;

    let (fraction_ms, zone) = fraction(rest)?;
    let offset_minutes = offset_minutes(zone)?;
    let local_s = local.duration_since(DateTime::constant(1970, 1, 1, 0, 0, 0, 0)).as_secs();
    let utc_s = local_s - offset_minutes * 60 + i64::from(is_leap);
    // A leap second can only follow the last second of a UTC day.
    let is_possible = !is_leap || utc_s % (24 * 60 * 60) == 0;
    is_possible.then_some(utc_s * 1_000 + fraction_ms)
}

fn number(digits: &[u8]) -> Option<i16> {
    digits.iter().try_fold(0, |number, digit| {
        digit.is_ascii_digit().then(|| number * 10 + i16::from(digit - b'0'))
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
            assert_eq!(milliseconds(text), Some(wanted), "{text}");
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
            assert_eq!(milliseconds(text), None, "{text}");
        }
    }
}
