//! Configuration errors. Each message names the key, where it was set, and what would be accepted.

use std::fmt;
use std::path::PathBuf;

use node_core::cause::Cause;

use crate::config::node_config::InvalidConfigError;
use crate::config::settings::SETTINGS;

/// The source of a value. Later variants override earlier ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Default,
    /// Not set; defaults to the value of this other setting.
    Follows(&'static str),
    /// The configuration file.
    File {
        path: PathBuf,
        /// Counted from 1.
        line: usize,
    },
    /// The name of the environment variable.
    Environment(String),
    /// The flag.
    CommandLine(String),
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The command line is invalid, or has `--help` or `--version`.
    #[error(transparent)]
    CommandLine(#[from] clap::Error),
    #[error("config: cannot read {}: {error}", path.display())]
    FileUnreadable {
        path: PathBuf,
        #[source]
        error: std::io::Error,
    },
    #[error("config: {} is not valid TOML: {}", path.display(), source.to_string().trim_end())]
    FileNotToml {
        path: PathBuf,
        /// Its message begins with the line and column, and quotes the line.
        source: Cause,
    },
    #[error("unknown key `{key}` ({origin}); known keys: {}", known_keys())]
    UnknownKey { key: String, origin: Origin },
    /// The key is known, but its value is invalid.
    #[error("{key}: {value} ({origin}) is not valid: {reason}")]
    BadValue {
        key: String,
        value: String,
        origin: Origin,
        /// Describes what would be accepted.
        reason: String,
    },
    /// A setting without a default was not set.
    #[error(
        "{key} is required; set it with --{key}, {variable}, or `{key} = …` in the config file"
    )]
    Missing {
        key: &'static str,
        /// The setting's environment variable.
        variable: String,
    },
    /// Each value is valid on its own, but the combination is not.
    #[error("{invalid} ({origin})")]
    Invalid {
        invalid: InvalidConfigError,
        /// Where the value of the named key came from.
        origin: Origin,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::Follows(key) => write!(f, "default: the value of {key}"),
            Origin::File { path, line } => write!(f, "file {}, line {line}", path.display()),
            Origin::Environment(variable) => write!(f, "environment variable {variable}"),
            Origin::CommandLine(flag) => write!(f, "command line, {flag}"),
        }
    }
}

fn known_keys() -> String {
    let keys: Vec<&str> = SETTINGS.iter().map(|setting| setting.key).collect();
    keys.join(", ")
}
