//! A session's settings, for `SET`, `SHOW` and `current_setting`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::error::{Result, SqlState, not_supported};

#[derive(Clone, Copy)]
enum Kind {
    /// Takes only values that mean its default: those with one of these words.
    Fixed(&'static [&'static str]),
    /// Drivers set it, and no result depends on it.
    Ignored,
    Isolation,
    Switch,
    Time,
    Zone,
}

pub const ISOLATION: &str = "transaction_isolation";
pub const DEFAULT_ISOLATION: &str = "default_transaction_isolation";
pub const REPEATABLE_READ: &str = "repeatable read";

/// The first [`REPORTED`] are sent to the client at its login and after a change.
const SETTINGS: &[(&str, &str, Kind)] = &[
    ("application_name", "", Kind::Ignored),
    ("client_encoding", "UTF8", Kind::Fixed(&["utf8", "utf-8", "unicode", "sql_ascii"])),
    ("DateStyle", "ISO, MDY", Kind::Fixed(&["iso"])),
    ("default_transaction_read_only", "on", Kind::Fixed(&["on", "true"])),
    ("integer_datetimes", "on", Kind::Fixed(&[])),
    ("IntervalStyle", "postgres", Kind::Fixed(&["postgres"])),
    ("server_encoding", "UTF8", Kind::Fixed(&[])),
    ("server_version", "15.0", Kind::Fixed(&[])),
    ("standard_conforming_strings", "on", Kind::Fixed(&["on", "true"])),
    ("TimeZone", "UTC", Kind::Zone),
    ("bytea_output", "hex", Kind::Fixed(&["hex"])),
    ("client_min_messages", "notice", Kind::Ignored),
    ("default_table_access_method", "heap", Kind::Ignored),
    (DEFAULT_ISOLATION, "read committed", Kind::Isolation),
    ("enable_copy", "on", Kind::Switch),
    ("enable_hashjoin", "on", Kind::Switch),
    ("enable_pushdown", "on", Kind::Switch),
    ("extra_float_digits", "1", Kind::Ignored),
    ("idle_in_transaction_session_timeout", "0", Kind::Ignored),
    ("idle_session_timeout", "0", Kind::Ignored),
    ("jit", "off", Kind::Ignored),
    ("lock_timeout", "0", Kind::Ignored),
    ("max_identifier_length", "249", Kind::Fixed(&[])),
    ("max_index_keys", "32", Kind::Fixed(&[])),
    ("row_security", "on", Kind::Ignored),
    ("search_path", "public", Kind::Fixed(&["public"])),
    ("server_version_num", "150000", Kind::Fixed(&[])),
    ("statement_timeout", "0", Kind::Time),
    ("synchronous_commit", "on", Kind::Ignored),
    (ISOLATION, "read committed", Kind::Isolation),
    ("transaction_read_only", "on", Kind::Fixed(&["on", "true"])),
    ("work_mem", "4MB", Kind::Ignored),
];
const REPORTED: usize = 10;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings {
    pub user: String,
    changed: BTreeMap<&'static str, String>,
}

impl Settings {
    pub fn get(&self, name: &str) -> Result<&str> {
        let (name, default, _) = find(name)?;
        Ok(self.changed.get(name).map_or(default, String::as_str))
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let (name, default, kind) = find(name)?;
        let invalid =
            || SqlState::INVALID_PARAMETER.error(format!("invalid value for {name}: \"{value}\""));
        let value = match (kind, value.to_lowercase().as_str()) {
            (_, "default") | (Kind::Zone, "local" | "utc") => default,
            (Kind::Fixed(same), words)
                if words.split([' ', ',', '\'']).any(|it| same.contains(&it)) =>
            {
                default
            }
            (Kind::Fixed(_), _) => return Err(not_supported(format!("{name} = {value}"))),
            (Kind::Isolation, "read committed" | "read uncommitted") => default,
            (Kind::Isolation, REPEATABLE_READ) => REPEATABLE_READ,
            (Kind::Switch, "on" | "true" | "1") => "on",
            (Kind::Switch, "off" | "false" | "0") => "off",
            (Kind::Time, _) if duration(value).is_some() => value,
            (Kind::Zone, _) if zone(value).is_some() => value,
            (Kind::Ignored, _) => value,
            _ => return Err(invalid()),
        };
        self.changed.insert(name, value.into());
        Ok(())
    }

    pub fn reported(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.all().take(REPORTED)
    }

    pub fn all(&self) -> impl Iterator<Item = (&'static str, &str)> {
        SETTINGS.iter().filter_map(|(name, ..)| Some((*name, self.get(name).ok()?)))
    }

    /// A setting's name as `SHOW` prints it.
    pub fn spelling(name: &str) -> Result<&'static str> {
        Ok(find(name)?.0)
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_ok_and(|value| value == "on")
    }

    /// Whether no result depends on this setting.
    pub fn ignores(&self, name: &str) -> bool {
        matches!(find(name), Ok((.., Kind::Ignored)))
    }

    /// As Arrow names it.
    pub fn time_zone(&self) -> String {
        self.get("TimeZone").ok().and_then(zone).expect("`set` has checked it")
    }

    pub fn statement_timeout(&self) -> Option<Duration> {
        duration(self.get("statement_timeout").ok()?)
    }
}

fn find(name: &str) -> Result<(&'static str, &'static str, Kind)> {
    let name = match name.to_lowercase().as_str() {
        "time zone" => "TimeZone",
        "transaction isolation level" => "transaction_isolation",
        _ => name,
    };
    let unknown = || {
        SqlState::UNDEFINED_OBJECT.error(format!("unrecognized configuration parameter \"{name}\""))
    };
    SETTINGS.iter().copied().find(|it| it.0.eq_ignore_ascii_case(name)).ok_or_else(unknown)
}

/// Arrow's name for a zone. As in POSIX, an offset like `GMT+1` or `+01:00` counts westwards.
pub fn zone(name: &str) -> Option<String> {
    let capitals = name.to_uppercase();
    let offset = capitals.trim_start_matches("GMT").trim_start_matches("UTC");
    let Some((sign @ ("+" | "-"), time)) = offset.split_at_checked(1) else {
        let known = chrono_tz::TZ_VARIANTS.iter().find(|it| it.name().eq_ignore_ascii_case(name));
        return known.map(|it| it.name().into());
    };
    // `SET TIME ZONE` counts a bare number eastwards, and `AT TIME ZONE` westwards.
    let (hours, minutes) = time.split_once(':').or((offset != capitals).then_some((time, "0")))?;
    let [hours, minutes] = [hours.parse::<u8>().ok()?, minutes.parse().ok()?];
    let sign = if sign == "+" { '-' } else { '+' };
    (hours < 16 && minutes < 60).then(|| format!("{sign}{hours:02}:{minutes:02}"))
}

fn duration(text: &str) -> Option<Duration> {
    let with_unit = || text.parse::<jiff::SignedDuration>().ok()?.try_into().ok();
    text.parse().ok().map(Duration::from_millis).or_else(with_unit)
}

#[cfg(test)]
mod tests {
    use super::zone;

    #[test]
    fn zones_have_any_case_and_offsets_count_westwards() {
        assert_eq!(zone("europe/berlin").as_deref(), Some("Europe/Berlin"));
        assert_eq!(zone("GMT-05:30").as_deref(), Some("+05:30"));
        assert_eq!(zone("UTC+1").as_deref(), Some("-01:00"));
        assert_eq!([zone("+1"), zone("Berlin")], [None, None]);
    }
}
