//! Parses setting values from text, and formats them as TOML. Each error describes what would be
//! accepted.

use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use node_core::ids::{NodeUuid, RackName};
use node_core::limits::LISTENERS_MAX;
use toml::Value;

use crate::config::address::Address;
use crate::config::log_filter::log_filter;
use crate::config::logins::Logins;
use crate::config::node_config::LogFormat;
use crate::limits;

pub(super) fn number(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let wanted = || {
        if *range.end() == u64::MAX {
            format!("write a whole number, {} or more", range.start())
        } else {
            format!("write a whole number from {} to {}", range.start(), range.end())
        }
    };
    let number: u64 = text.parse().map_err(|_| wanted())?;
    if range.contains(&number) { Ok(number) } else { Err(wanted()) }
}

/// Reads "67108864" or "64 MiB".
pub(super) fn bytes(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    const UNITS: [(&str, u64); 3] = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30)];
    let (digits, unit) = UNITS
        .iter()
        .find_map(|(name, unit)| Some((text.strip_suffix(name)?.trim_end(), *unit)))
        .unwrap_or((text, 1));
    let count: Option<u64> = digits.parse().ok();
    count
        .and_then(|count| count.checked_mul(unit))
        .filter(|bytes| range.contains(bytes))
        .ok_or_else(|| {
            format!(
                "write bytes, or a whole number of KiB, MiB or GiB as in `64MiB`; from {} to {}",
                range.start(),
                range.end()
            )
        })
}

pub(super) fn milliseconds(text: &str, range: RangeInclusive<u64>) -> Result<Duration, String> {
    number(text, range).map(Duration::from_millis)
}

pub(super) fn socket(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "write an IP address and a port, such as 127.0.0.1:9400, 0.0.0.0:9400 or [::1]:9400"
            .to_owned()
    })
}

pub(super) fn optional_socket(text: &str) -> Result<Option<SocketAddr>, String> {
    if text == "none" { Ok(None) } else { socket(text).map(Some) }
}

/// Parses a comma-separated list of listeners into the first and the rest.
pub(super) fn listeners<T>(
    text: &str,
    read: fn(&str) -> Result<T, String>,
) -> Result<(T, Vec<T>), String> {
    let mut all = text.split(',').map(|one| read(one.trim())).collect::<Result<Vec<T>, _>>()?;
    if all.len() > LISTENERS_MAX {
        return Err(format!("name at most {LISTENERS_MAX} listeners"));
    }
    Ok((all.remove(0), all))
}

pub(super) fn optional_listeners<T>(
    text: &str,
    read: fn(&str) -> Result<T, String>,
) -> Result<(Option<T>, Vec<T>), String> {
    if text == "none" {
        return Ok((None, Vec::new()));
    }
    listeners(text, read).map(|(first, more)| (Some(first), more))
}

pub(super) fn joined<T: Display>(first: Option<&T>, more: &[T]) -> Value {
    let Some(first) = first else { return string("none") };
    string(Vec::from_iter([first].into_iter().chain(more).map(T::to_string)).join(","))
}

/// Parses the logins of each listener. A single `any` stands for all listeners.
pub(super) fn logins(text: &str) -> Result<Vec<Logins>, String> {
    if text == "any" {
        Ok(Vec::new())
    } else {
        text.split(',').map(|it| parsed(it.trim())).collect()
    }
}

pub(super) fn logins_text(logins: &[Logins]) -> Value {
    logins.split_first().map_or_else(|| string("any"), |(first, more)| joined(Some(first), more))
}

pub(super) fn optional_file(text: &str) -> Result<Option<PathBuf>, String> {
    match text {
        "" => Err("write the path of a file, or `none`".to_owned()),
        "none" => Ok(None),
        path => Ok(Some(path.into())),
    }
}

pub(super) fn file(path: Option<&Path>) -> Value {
    path.map_or_else(|| string("none"), |path| string(path.display()))
}

pub(super) fn optional_uuid(text: &str) -> Result<Option<NodeUuid>, String> {
    if text == "none" {
        return Ok(None);
    }
    let wanted = "write the node's UUID as `quipu cluster health` shows it, or `none`";
    text.parse().map(|uuid| Some(NodeUuid(uuid))).map_err(|_| wanted.to_owned())
}

pub(super) fn rack(text: &str) -> Result<Option<RackName>, String> {
    if text == "none" { Ok(None) } else { parsed(text).map(Some) }
}

pub(super) fn parsed<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

pub(super) fn addresses(text: &str) -> Result<Vec<Address>, String> {
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let addresses: Vec<Address> =
        text.split(',').map(|one| parsed(one.trim())).collect::<Result<_, _>>()?;
    if addresses.len() > limits::JOIN_ADDRESSES_MAX {
        return Err(format!("name at most {} nodes", limits::JOIN_ADDRESSES_MAX));
    }
    Ok(addresses)
}

/// Parses origins into the form in which browsers send them.
pub(super) fn origins(text: &str) -> Result<Vec<String>, String> {
    let origin = |text: &str| {
        let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
        let (scheme, host) = text.split_once("://")?;
        let default_port = [("http", ":80"), ("https", ":443")].iter().find(|of| of.0 == scheme)?.1;
        let host = host.strip_suffix(default_port).unwrap_or(host);
        let is_host = host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c));
        (is_host && !host.is_empty()).then(|| format!("{scheme}://{host}"))
    };
    if matches!(text.trim(), "" | "none") {
        return Ok(Vec::new());
    }
    let origins: Option<_> = text.split(',').map(origin).collect();
    origins.ok_or_else(|| "write URLs without a path, such as https://app.example.com".to_owned())
}

pub(super) fn directory(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        return Err("write the path of a directory".to_owned());
    }
    Ok(Path::new(text).to_owned())
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("write `text` or `json`".to_owned()),
    }
}

pub(super) fn log_level(text: &str) -> Result<String, String> {
    const WANTED: &str = "write error, warn, info, debug, trace or off, or a list such as \
                          `info,node=debug`";
    if text.trim().is_empty() {
        return Err(WANTED.to_owned());
    }
    match log_filter(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(format!("{error}; {WANTED}")),
    }
}

pub(super) fn string(value: impl Display) -> Value {
    Value::String(value.to_string())
}

/// TOML integers are signed, so a larger value is formatted as a string, which also parses.
pub(super) fn integer(value: u64) -> Value {
    i64::try_from(value).map_or_else(|_| string(value), Value::Integer)
}

pub(super) fn whole_milliseconds(duration: Duration) -> Value {
    integer(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
