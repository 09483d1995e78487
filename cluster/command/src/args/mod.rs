//! The flags that every command takes, and the values that several do.
//!
//! The doc comments of the clap types are the help texts.

pub mod values;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

const HEADING: &str = "Login options";

/// Flags that every command takes.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// Addresses of some nodes of the cluster, separated by commas; the others are found through
    /// them [default: the local cluster of --dir, or else 127.0.0.1:9400]
    #[arg(
        long,
        global = true,
        env = "QUIPU_NODES",
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "HOST:PORT",
        value_parser = values::address,
        help_heading = "Global options"
    )]
    pub nodes: Vec<String>,
    /// Folder of the local cluster [default: .quipu; for `demo` a temporary one]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Global options")]
    pub dir: Option<PathBuf>,
    /// Output format: tables for people, JSON for scripts
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORM",
        default_value = "table",
        help_heading = "Global options"
    )]
    pub output: OutputForm,
    /// Use the nodes and the login that `quipu context add` has stored
    #[arg(long, global = true, env = "QUIPU_CONTEXT", hide_env_values = true)]
    #[arg(value_name = "NAME", help_heading = "Global options")]
    pub context: Option<String>,
    #[command(flatten)]
    pub login: LoginArgs,
}

/// How answers are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputForm {
    /// Tables, which may change
    Table,
    /// One JSON object per line, with stable keys
    Json,
    /// For `read`, `consume` and `get`: each record as the CloudEvent that was appended
    Cloudevents,
}

/// How a command logs in. A context stores the same.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
pub struct LoginArgs {
    /// Use TLS, and trust the authorities in this PEM file [default: those of the local cluster,
    /// or for a login those of the system]
    #[arg(long, global = true, env = "QUIPU_TLS_AUTHORITY", hide_env_values = true)]
    #[arg(value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    pub tls_authority: Option<PathBuf>,
    /// Log in by this certificate
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    pub tls_certificate: Option<PathBuf>,
    /// Its key [default: the same path, ending in .key]
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    pub tls_key: Option<PathBuf>,
    /// Log in by this user's password, from --password-file, $QUIPU_PASSWORD or a prompt
    #[arg(long, global = true, env = "QUIPU_USER", hide_env_values = true)]
    #[arg(value_name = "NAME", help_heading = HEADING, hide_short_help = true)]
    pub user: Option<String>,
    /// File with that password
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    pub password_file: Option<PathBuf>,
    /// Log in by the token in this file, which is read again for a new one [default: $QUIPU_TOKEN]
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING, hide_short_help = true)]
    pub token_file: Option<PathBuf>,
    /// Only in a context: the file of `quipu login`.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in_file: Option<PathBuf>,
}

/// A batch's compression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CompressionArg {
    /// Not compressed
    None,
    /// Fast
    Lz4,
    /// Small
    Zstd,
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LevelArg {
    Linearizable,
    Committed,
    /// The replica may lag by at most this many milliseconds.
    Bounded(u32),
}

impl std::str::FromStr for LevelArg {
    type Err = String;

    fn from_str(text: &str) -> Result<LevelArg, String> {
        let bound = text.strip_prefix("bounded:").and_then(|ms| ms.parse().ok());
        match (text, bound) {
            ("linearizable", _) => Ok(LevelArg::Linearizable),
            ("committed", _) => Ok(LevelArg::Committed),
            (_, Some(ms)) => Ok(LevelArg::Bounded(ms)),
            _ => Err("expected linearizable, committed or bounded:MS".to_owned()),
        }
    }
}
