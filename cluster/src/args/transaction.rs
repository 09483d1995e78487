//! Arguments of `quipu transaction` and of `quipu append --atomic`.

use quipu_client::{GroupOffset, KeyVersion};
use quipu_event::Path;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TransactionCommand {
    /// List the transactions that are not complete, the oldest first
    #[command(alias = "list")]
    Ls,
    /// Abort a Kafka producer's open transaction, and fence that producer
    Abort {
        /// Its transactional.id
        id: String,
    },
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Atomic append")]
pub(crate) struct AtomicArgs {
    /// Append all records or none, over up to 64 partitions
    #[arg(long = "atomic", id = "atomic", conflicts_with_all = ["expect_end", "expect_version"])]
    pub(crate) is_on: bool,
    /// Only if this key, written or not, has this version; may be repeated
    #[arg(long, value_name = "KEY@VERSION", requires = "atomic", value_parser = key_version)]
    pub(crate) expect: Vec<KeyVersion>,
    /// As --expect, for a key of another topic
    #[arg(long, value_name = "TOPIC:KEY@VERSION", requires = "atomic", value_parser = in_topic)]
    pub(crate) expect_in: Vec<(String, KeyVersion)>,
    /// Path of the topic in each JSON line; a line without it goes to TOPIC
    #[arg(long, value_name = "PATH", requires = "atomic")]
    pub(crate) topic_path: Option<Path>,
    /// The consumer group of --commit
    #[arg(long, requires_all = ["atomic", "commit"])]
    pub(crate) group: Option<String>,
    /// Commit this offset with the records; may be repeated
    #[arg(long, value_name = "TOPIC:PARTITION@OFFSET", requires = "group", value_parser = offset)]
    pub(crate) commit: Vec<GroupOffset>,
}

fn key_version(text: &str) -> Result<KeyVersion, &'static str> {
    let split = text.rsplit_once('@').and_then(|(key, number)| Some((key, number.parse().ok()?)));
    let (key, version) = split.ok_or("expected @ and a number at its end")?;
    Ok(KeyVersion::new(key.to_owned(), version))
}

fn in_topic(text: &str) -> Result<(String, KeyVersion), &'static str> {
    let (topic, rest) = text.split_once(':').ok_or("expected a topic and : at its start")?;
    Ok((topic.to_owned(), key_version(rest)?))
}

fn offset(text: &str) -> Result<GroupOffset, &'static str> {
    let (topic, KeyVersion { key, version: offset }) = in_topic(text)?;
    let partition =
        String::from_utf8_lossy(&key).parse().or(Err("expected a partition's number"))?;
    Ok(GroupOffset::new(topic, partition, offset))
}
