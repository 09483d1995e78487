//! Parsers for single command-line values: addresses, settings, sizes and durations.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;

/// A setting as `NAME=VALUE`. An empty value restores the default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub name: String,
    pub value: String,
}

impl std::str::FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Setting, String> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                Ok(Setting { name: name.to_owned(), value: value.to_owned() })
            }
            _ => Err("expected NAME=VALUE, for example retention.ms=86400000".to_owned()),
        }
    }
}

/// Validates `HOST:PORT` without resolving the host.
pub fn address(text: &str) -> Result<String, String> {
    let port = text.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port);
    match port.and_then(|port| port.parse::<u16>().ok()) {
        Some(port) if port > 0 => Ok(text.to_owned()),
        _ => Err("expected HOST:PORT, for example 127.0.0.1:9400".to_owned()),
    }
}

/// Parses a replication factor: 1, 3 or 5.
pub fn replication_factor(text: &str) -> Result<u32, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("expected 1, 3 or 5".to_owned()),
    }
}

/// Parses a size with an optional binary unit: `900`, `64KiB`, `1MiB`.
pub fn bytes(text: &str) -> Result<u32, String> {
    let invalid =
        || "expected bytes between 1 and 1 GiB, for example 900, 64KiB or 1MiB".to_owned();
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_bytes: u32 = match unit {
        "" | "B" => 1,
        "K" | "KiB" => 1 << 10,
        "M" | "MiB" => 1 << 20,
        _ => return Err(invalid()),
    };
    let number: u32 = number.parse().map_err(|_| invalid())?;
    number.checked_mul(unit_bytes).filter(|bytes| (1..=1 << 30).contains(bytes)).ok_or_else(invalid)
}

/// Parses a duration of at least a millisecond: `500ms`, `5s`, `2m`, `1h30m`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let time =
        text.parse::<SignedDuration>().ok().and_then(|signed| Duration::try_from(signed).ok());
    let time = time.filter(|time| *time >= Duration::from_millis(1));
    time.ok_or_else(|| "expected a time, for example 500ms, 5s or 2m".to_owned())
}

pub fn time_zone(text: &str) -> Result<TimeZone, String> {
    // An offset needs no database of zones.
    let text = if text.eq_ignore_ascii_case("UTC") { "+00" } else { text };
    let zone = DateTimeParser::new().parse_time_zone(text).ok();
    // POSIX would read `UTC+1` as an hour BEHIND UTC.
    zone.filter(|zone| zone.iana_name().is_some() || text.starts_with(['+', '-'])).ok_or_else(
        || "expected UTC, an offset such as +01:00, or a zone such as Asia/Tokyo".into(),
    )
}

/// Parses a delivery timeout: a duration, or `unlimited` for [`Duration::MAX`].
pub fn delivery_timeout(text: &str) -> Result<Duration, String> {
    if text == "unlimited" {
        return Ok(Duration::MAX);
    }
    let time = duration(text).ok().filter(|time| *time <= Duration::from_hours(24));
    time.ok_or_else(|| "expected a time up to 24h, for example 30s or 10m, or unlimited".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_unit() {
        assert_eq!(duration("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5_400)));
        for text in ["", "5", "0s", "-5s", "soon"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_zone_whose_sign_has_two_readings_is_refused() {
        assert_eq!(time_zone("+01:00"), Ok(TimeZone::fixed(jiff::tz::offset(1))));
        for text in ["UTC+1", "GMT-05:00"] {
            assert!(time_zone(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_delivery_may_take_a_day_or_as_long_as_it_takes() {
        assert_eq!(delivery_timeout("24h"), Ok(Duration::from_hours(24)));
        assert_eq!(delivery_timeout("unlimited"), Ok(Duration::MAX));
        for text in ["25h", "forever", "0s", "5"] {
            assert!(delivery_timeout(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_address_needs_a_host_and_a_port() {
        assert_eq!(address("127.0.0.1:9400").as_deref(), Ok("127.0.0.1:9400"));
        assert_eq!(address("[::1]:9400").as_deref(), Ok("[::1]:9400"));
        for text in ["", "localhost", ":9400", "a:0", "a:65536", "a:"] {
            assert!(address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_take_binary_units() {
        assert_eq!(bytes("900"), Ok(900));
        assert_eq!(bytes("64KiB"), Ok(65_536));
        assert_eq!(bytes("1M"), Ok(1_048_576));
        for text in ["", "0", "KiB", "1GB", "5000MiB", "-1", "1.5M"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_setting_may_have_an_empty_value_but_no_empty_name() {
        let setting = |text: &str| text.parse::<Setting>();
        assert_eq!(setting("a="), Ok(Setting { name: "a".to_owned(), value: String::new() }));
        assert_eq!(setting("a=b=c").map(|s| s.value), Ok("b=c".to_owned()));
        assert!(setting("=b").is_err());
        assert!(setting("a").is_err());
    }
}
