//! Reads the time at `--time-path`. One that can be read in two ways is refused, since an append
//! can't be taken back.

use anyhow::{Context as _, bail};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use quipu_event::{Path, rfc3339, time_ms};
use quipu_query::time::{Reading, Written, is_number, readings};

use super::scalar_at;
use crate::args::TimePathArgs;

/// The `--time-format` of numbers since 1970.
const EPOCH: &str = "epoch";

/// Returns milliseconds since 1970.
pub(super) fn time_at(path: &Path, json: &[u8], args: &TimePathArgs) -> anyhow::Result<i64> {
    time_of(scalar_at(path, json, "time")?.trim(), args)
}

fn time_of(text: &str, args: &TimePathArgs) -> anyhow::Result<i64> {
    let written = match args.time_format.as_deref() {
        None => detected(text)?,
        Some(EPOCH) => Written::Exact(time_ms(text).with_context(|| no_time(text))?),
        Some(format) => Written::parse_as(text, format)
            .with_context(|| format!("`{text}` does not fit --time-format '{format}'"))?,
    };
    match (written, &args.time_zone) {
        (Written::Exact(ms), _) => Ok(ms),
        (Written::Local(local), Some(zone)) => in_zone(local, zone),
        (Written::Local(local), None) => bail!(
            "`{text}` has no zone, and is either {local}Z (--time-zone UTC) or a local time (such \
             as --time-zone Europe/Berlin)"
        ),
    }
}

fn detected(text: &str) -> anyhow::Result<Written> {
    let written = Written::parse(text);
    if let Some(written) = written.filter(|_| !is_number(text)) {
        return Ok(written);
    }
    let shown = |Reading { format, time }| format!("{time} (--time-format '{format}')");
    let mut ways = Vec::from_iter(readings(text).into_iter().map(shown));
    match written {
        _ if ways.is_empty() => return written.with_context(|| no_time(text)),
        Some(Written::Exact(ms)) => ways.push(format!("{} (--time-format {EPOCH})", rfc3339(ms))),
        _ => {}
    }
    bail!("`{text}` needs its format; it may be {}", ways.join(" or "))
}

fn in_zone(local: DateTime, zone: &TimeZone) -> anyhow::Result<i64> {
    let both = zone.to_ambiguous_timestamp(local);
    let (earlier, later) = (both.earlier()?, both.later()?);
    if earlier != later {
        bail!(
            "the zone's clocks were changed at {local}, so it is either {earlier} or {later}; an \
             offset decides, such as --time-zone +01:00"
        );
    }
    Ok(earlier.as_millisecond())
}

fn no_time(text: &str) -> String {
    format!(
        "`{text}` is no time; expected 2013-01-05T10:00:00Z, or seconds, milliseconds or \
         microseconds since 1970, with at least 9 digits; --time-format reads others"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, format: Option<&str>, zone: Option<&str>) -> String {
        let time_zone = zone.map(|zone| TimeZone::posix(zone).unwrap());
        let args = TimePathArgs { time_zone, time_format: format.map(Into::into) };
        time_of(text, &args).map_or_else(|error| error.to_string(), rfc3339)
    }

    const BERLIN: Option<&str> = Some("CET-1CEST,M3.5.0,M10.5.0/3");

    #[test]
    fn the_flags_decide_only_what_a_time_leaves_open() {
        for (text, format) in [
            ("2024-02-01 09:00:00+00", None),
            ("2024-02-01 09:00:00 UTC", None),
            ("2024-02-01 10:00:00", None),
            ("1706778000", None),
            ("1706778000000", Some("epoch")),
            ("01/02/2024 10:00", Some("%d/%m/%Y %H:%M")),
            ("02/01/2024 04:00 -0500", Some("%m/%d/%Y %H:%M %z")),
            ("20240201100000", Some("%Y%m%d%H%M%S")),
        ] {
            assert_eq!(read(text, format, BERLIN), "2024-02-01T09:00:00Z", "{text}");
        }
    }

    #[test]
    fn a_year_of_two_digits_is_not_taken_for_the_first_century() {
        let read = |text| read(text, Some("%d/%m/%Y %H%M"), Some("UTC0"));
        assert!(read("01/02/24 1000").contains("does not fit"));
        assert!(read("01/02/24 0024").contains("does not fit"));
        assert_eq!(read("01/02/0024 1000"), "0024-02-01T10:00:00Z");
    }

    #[test]
    fn a_time_with_two_readings_is_refused_with_both() {
        for (text, zone, first, second) in [
            ("2024-02-01 10:00:00", None, "2024-02-01T10:00:00Z (--time-zone UTC)", "local time"),
            ("01/02/2024", BERLIN, "2024-02-01T00:00:00 (--time-format '%d/%m/%Y')", "2024-01-02"),
            ("1.2.24 9:30", BERLIN, "2024-02-01T09:30:00", "'%m.%d.%y %H:%M'"),
            ("20240201100000", BERLIN, "2024-02-01T10:00:00", "2611-05-22"),
            ("20240201100000123", BERLIN, "2024-02-01T10:00:00.123", "epoch"),
            ("2024020110", BERLIN, "2024-02-01T10:00:00", "2034-"),
            ("2024-10-27 02:30:00", BERLIN, "2024-10-27T00:30:00Z", "2024-10-27T01:30:00Z"),
        ] {
            let error = read(text, None, zone);
            assert!(error.contains(first) && error.contains(second), "{error}");
        }
    }
}
