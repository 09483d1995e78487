//! Login options and the access control commands. Secrets are never passed as arguments, because
//! other users of the machine can see those.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_command::args::values;

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Store --nodes and the login options under a name, for --context
    Add {
        /// Name of the context
        name: String,
    },
    /// List the contexts
    Ls,
    /// Delete a context, and the secret that it has stored
    Rm {
        /// Name of the context
        name: String,
    },
}

/// Sign in at an OpenID Connect issuer in a browser, and keep that in a context
#[derive(Debug, Args)]
pub(crate) struct SignInArgs {
    /// Name of the context; a new one needs --nodes and --issuer [default: that of --context]
    pub(crate) name: Option<String>,
    /// URL of the issuer
    #[arg(long, value_name = "URL")]
    pub(crate) issuer: Option<String>,
    /// A public client of the issuer that may use the device flow [default: quipu]
    #[arg(long, value_name = "ID")]
    pub(crate) client_id: Option<String>,
    /// What to ask the issuer for; some renew tokens only with offline_access [default: openid
    /// profile]
    #[arg(long, value_name = "SCOPES")]
    pub(crate) scope: Option<String>,
    /// Trust the authorities in this PEM file for the issuer [default: those of the system]
    #[arg(long, value_name = "FILE")]
    pub(crate) issuer_authority: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user, or give one a new password
    Add {
        /// Name of the user
        name: String,
        /// File with the password [default: $QUIPU_NEW_PASSWORD, or a prompt]
        #[arg(long, value_name = "FILE")]
        new_password_file: Option<PathBuf>,
        /// The user has only tokens or certificates
        #[arg(long, conflicts_with = "new_password_file")]
        no_password: bool,
    },
    /// List the users
    Ls,
    /// Remove a user with its tokens, rules and quota
    Rm {
        /// Name of the user
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Make a token for a user, and print it this one time
    Add {
        /// Name of the user
        name: String,
        /// Days until it ends
        #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3_650))]
        days: u32,
    },
    /// List the tokens
    Ls,
    /// Revoke a token
    Rm {
        /// As `quipu token ls` shows it
        id: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// List the rules
    Ls {
        /// Only those for this user
        name: Option<String>,
    },
    /// Add rules
    Add(RuleArgs),
    /// Remove rules, written as they were added
    Rm(RuleArgs),
    /// Say whether a user may do something, and by which rule; exit with 1 if not
    Why(RuleArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RuleArgs {
    /// Name of a user, or * for all. With OpenID Connect: ISSUER:USER, ISSUER:* or
    /// group:ISSUER:GROUP
    #[arg(value_name = "USER")]
    pub(crate) name: String,
    /// A role: producer, consumer, operator or admin. Or read, write, create, delete, alter,
    /// describe, describe-configs, alter-configs, cluster-action or all
    pub(crate) operation: String,
    /// topic:NAME, group:NAME, transactional-id:NAME or cluster; NAME* is a prefix
    #[arg(value_name = "RESOURCE")]
    pub(crate) resources: Vec<String>,
    /// The rule denies, which wins over all that allow
    #[arg(long)]
    pub(crate) deny: bool,
    /// Only from this IP address
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) host: Option<std::net::IpAddr>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set a quota, for all nodes together; what is not named has no limit
    #[command(group(clap::ArgGroup::new("limit").required(true).multiple(true)))]
    Set {
        /// user:NAME, client:ID or default
        holder: String,
        /// Appended in a second, such as 10MiB
        #[arg(long, group = "limit", value_name = "BYTES", value_parser = values::bytes)]
        bytes_in: Option<u32>,
        /// Read in a second
        #[arg(long, group = "limit", value_name = "BYTES", value_parser = values::bytes)]
        bytes_out: Option<u32>,
        /// Requests in a second
        #[arg(long, group = "limit", value_name = "N")]
        requests: Option<u32>,
    },
    /// List the quotas
    Ls,
    /// Remove a quota
    Rm {
        /// user:NAME, client:ID or default
        holder: String,
    },
}

/// Make a certificate for a node or a user, and an authority if there is none
#[derive(Debug, Args)]
pub(crate) struct CertificateArgs {
    /// Folder of the authority; it gets NAME.pem and NAME.key
    pub(crate) folder: PathBuf,
    /// Name of the node or the user
    pub(crate) name: String,
    /// It is for a node with these host names or addresses, and may do everything
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    pub(crate) node_at: Vec<String>,
    /// Days until it ends
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3_650))]
    pub(crate) days: u32,
}
