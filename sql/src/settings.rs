//! A session's settings, for `SET`, `SHOW` and `current_setting`.

use std::collections::BTreeMap;
use std::time::Duration;

use datafusion::arrow::array::timezone::Tz;

use crate::error::{Result, SqlState, not_supported};

#[derive(Clone, Copy)]
enum Kind {
    /// Takes only values that mean its default: those with one of these words.
    Fixed(&'static [&'static str]),
    /// Drivers set it, and no result depends on it.
    Ignored,
    Switch,
    Time,
    Zone,
}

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
    ("client_min_messages", "notice", Kind::Ignored),
    ("enable_hashjoin", "on", Kind::Switch),
    ("enable_pushdown", "on", Kind::Switch),
    ("extra_float_digits", "1", Kind::Ignored),
    ("jit", "off", Kind::Ignored),
    ("lock_timeout", "0", Kind::Ignored),
    ("max_identifier_length", "249", Kind::Fixed(&[])),
    ("search_path", "public", Kind::Fixed(&["public"])),
    ("server_version_num", "150000", Kind::Fixed(&[])),
    ("statement_timeout", "0", Kind::Time),
    ("transaction_isolation", "read committed", Kind::Fixed(&["committed"])),
    ("transaction_read_only", "on", Kind::Fixed(&["on", "true"])),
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
            (Kind::Switch, "on" | "true" | "1") => "on",
            (Kind::Switch, "off" | "false" | "0") => "off",
            (Kind::Time, _) if duration(value).is_some() => value,
            // PostgreSQL would count a bare offset westwards.
            (Kind::Zone, _) if value.parse::<Tz>().is_ok() && !value.starts_with(['+', '-']) => {
                value
            }
            (Kind::Ignored, _) => value,
            _ => return Err(invalid()),
        };
        self.changed.insert(name, value.into());
        Ok(())
    }

    pub fn reported(&self) -> impl Iterator<Item = (&'static str, &str)> {
        SETTINGS[..REPORTED].iter().filter_map(|(name, ..)| Some((*name, self.get(name).ok()?)))
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_ok_and(|value| value == "on")
    }

    pub fn time_zone(&self) -> &str {
        self.get("TimeZone").expect("it is in the table")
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

fn duration(text: &str) -> Option<Duration> {
    let with_unit = || text.parse::<jiff::SignedDuration>().ok()?.try_into().ok();
    text.parse().ok().map(Duration::from_millis).or_else(with_unit)
}
