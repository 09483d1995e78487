//! Loads the configuration of `quipud`: the command line, the environment and a file become one
//! [`NodeConfig`].
//!
//! - `node_config`: the result, its defaults and its validation; `address`: "host:port";
//!   `log_filter`: log levels; `security`: TLS and logins; `listeners`: multiple listeners;
//!   `logins`: what each accepts; `issuers`: the file of OpenID Connect issuers;
//! - `settings`: the table of all settings; `values`: parsing and formatting their values;
//! - `args`, `raw`, `file`: the three sources; `error`: the errors;
//! - `dev`: the defaults and rules of `--dev`;
//! - `documents`: the manual page, completions and settings file.
//!
//! The command line overrides the environment, which overrides the file, which overrides the
//! default. Values are not merged: a `join` on the command line replaces the file's. Every value is
//! validated, even an overridden one.

mod address;
mod args;
mod dev;
mod documents;
mod error;
mod file;
mod issuers;
mod listeners;
mod log_filter;
mod logins;
mod node_config;
mod raw;
mod security;
mod settings;
mod values;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write;
use std::path::{Path, PathBuf};

pub use address::{Address, InvalidAddressError};
pub use args::command;
pub use documents::Document;
pub use error::{ConfigError, Origin};
pub use issuers::IssuerConfig;
pub use listeners::{ListenerConfig, MoreListeners};
pub use log_filter::{LogFilterError, log_filter};
pub use logins::{ListenerLogins, LoginMethod, Logins};
pub use node_config::{
    InvalidConfigError, LogConfig, LogFormat, NodeConfig, RegistryAccess, TableLogs,
};
pub use node_storage::rocks::StorageConfig;
pub use security::{Security, SecurityConfig};
pub use settings::{ENVIRONMENT_PREFIX, SETTINGS, Setting};

use crate::version;
use raw::RawSetting;
use settings::setting;

/// A valid configuration, with the source of each value.
#[derive(Debug)]
pub struct Loaded {
    pub config: NodeConfig,
    /// `--dev`: the node forms its own cluster. The ports of `config` may then be 0.
    pub dev: bool,
    /// `--print-config`: show [`Loaded::to_toml`] instead of running.
    pub print_config: bool,
    /// `--print-versions`: print the build's versions instead of running; no setting was read.
    pub print_versions: bool,
    /// `--print-segment`: print and check this file instead of running; nothing else was read.
    pub print_segment: Option<PathBuf>,
    /// `--recover`: do that instead of running; `true` with `--yes`.
    pub recover: Option<bool>,
    /// `--generate`: print this instead of running; nothing else was read.
    pub generate: Option<Document>,
    origins: BTreeMap<&'static str, Origin>,
}

/// Loads the configuration from a command line (program name first), an environment, and the file
/// that either may name.
pub fn load(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Loaded, ConfigError> {
    let command_line = args::parse(arguments)?;
    let mut loaded = Loaded {
        config: NodeConfig::default(),
        dev: command_line.dev,
        print_config: command_line.print_config,
        print_versions: command_line.print_versions,
        print_segment: command_line.print_segment,
        recover: command_line.recover,
        generate: command_line.generate,
        origins: BTreeMap::new(),
    };
    if command_line.print_versions
        || command_line.generate.is_some()
        || loaded.print_segment.is_some()
    {
        return Ok(loaded);
    }
    let environment = raw::from_environment(environment)?;
    let file = match command_line.config.or(environment.config) {
        Some(path) => file::read(Path::new(&path))?,
        None => Vec::new(),
    };
    let defaults = if loaded.dev { dev::defaults() } else { Vec::new() };
    // Later sources override earlier ones.
    for raw in [defaults, file, environment.settings, command_line.settings].concat() {
        loaded.apply(raw)?;
    }
    loaded.finish()?;
    Ok(loaded)
}

impl Loaded {
    /// Formats the configuration as an equivalent TOML file, with each value's source in a comment.
    pub fn to_toml(&self) -> String {
        let mut text = format!(
            "# Settings in effect, quipud {}. Can be used as a file with --config.\n",
            version::VERSION
        );
        for setting in SETTINGS {
            let value = (setting.show)(&self.config);
            writeln!(text, "\n# {}.", setting.help).expect("a string takes all");
            // A file name may contain line breaks, which would end the TOML comment.
            let origin = self.origin(setting.key).to_string().replace(char::is_control, " ");
            writeln!(text, "{} = {value} # {origin}", setting.key).expect("a string takes all");
        }
        text
    }

    /// Where the value of a setting came from.
    pub fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    fn apply(&mut self, raw: RawSetting) -> Result<(), ConfigError> {
        let RawSetting { key, value, origin } = raw;
        let Some(setting) = setting(&key) else {
            return Err(ConfigError::UnknownKey { key, origin });
        };
        if let Err(reason) = (setting.set)(&mut self.config, &value) {
            return Err(ConfigError::BadValue { key, value: format!("`{value}`"), origin, reason });
        }
        self.origins.insert(setting.key, origin);
        Ok(())
    }

    fn finish(&mut self) -> Result<(), ConfigError> {
        for setting in SETTINGS.iter().filter(|setting| setting.required) {
            if !self.origins.contains_key(setting.key) {
                let variable = setting.environment_variable();
                return Err(ConfigError::Missing { key: setting.key, variable });
            }
        }
        if self.dev && self.config.listen.ip().is_unspecified() && self.config.listen.port() > 0 {
            for raw in dev::defaults_in_container(self.config.listen) {
                if self.origin(&raw.key) == Origin::Default {
                    self.apply(raw)?;
                }
            }
            dev::advertise_kafka_on_loopback(&mut self.config);
        }
        if !self.origins.contains_key("advertise") {
            self.config.advertise = self.config.listen.into();
            self.origins.insert("advertise", Origin::Follows("listen"));
        }
        let checked = if self.dev { dev::check(&self.config) } else { self.config.check() };
        checked.map_err(|invalid| {
            let origin = self.origin(invalid.key);
            ConfigError::Invalid { invalid, origin }
        })
    }
}
