//! Arguments of `quipu erase` and `quipu proof`.

use std::path::PathBuf;

use base64::Engine as _;
use bytes::Bytes;

#[derive(Debug, clap::Args)]
pub(crate) struct EraseArgs {
    /// Name of the topic
    pub(crate) topic: String,
    /// The key, as text
    #[arg(long, required_unless_present_any = ["key_base64", "tag"],
        allow_hyphen_values = true)]
    pub(crate) key: Option<String>,
    /// A key that is not text
    #[arg(long, value_name = "KEY", conflicts_with = "key", value_parser = base64)]
    pub(crate) key_base64: Option<Bytes>,
    /// Erase the events that have this tag instead
    #[arg(long, conflicts_with_all = ["key", "key_base64"], allow_hyphen_values = true,
        value_parser = super::tags::tag)]
    pub(crate) tag: Option<String>,
    /// Rewrite the files at once, and wait for that
    #[arg(long)]
    pub(crate) now: bool,
    /// How long --now waits, in seconds; the erasure continues after that
    #[arg(long, value_name = "SECONDS", default_value = "3600",
        value_parser = clap::value_parser!(u64).range(1..=604_800))]
    pub(crate) within: u64,
    /// Don't ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ProofCommand {
    /// Print a signed head of a partition as JSON, after checking it
    Get {
        /// Name of a topic with proofs=on
        topic: String,
        /// Number of the partition; by default that of --since, or 0
        #[arg(short, long)]
        partition: Option<u32>,
        /// Add this event, and the proof that it is in the log
        #[arg(long)]
        offset: Option<u64>,
        /// Add the proof that the head extends the one in this file
        #[arg(long, value_name = "FILE")]
        since: Option<PathBuf>,
    },
    /// Check what `get` has printed, without a cluster
    Check {
        /// The file with the proof
        file: PathBuf,
        /// Also check that its head extends the one in this file, and has the same key
        #[arg(long, value_name = "FILE")]
        since: Option<PathBuf>,
        /// Also check that this key has signed it; a restored topic may then have a new key
        #[arg(long, value_name = "BASE64", value_parser = base64)]
        public_key: Option<Bytes>,
    },
}

fn base64(text: &str) -> Result<Bytes, base64::DecodeError> {
    base64::engine::general_purpose::STANDARD.decode(text).map(Bytes::from)
}
