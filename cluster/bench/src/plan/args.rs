//! Arguments of `quipu plan`. Their bounds keep every result of the model finite.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::value_parser;
use serde::Serialize;

#[derive(Debug, clap::Parser)]
pub struct PlanArgs {
    #[command(flatten)]
    pub(super) load: Load,
    #[command(flatten)]
    pub(super) hosts: Hosts,
    /// Cores of a host [default: as measured]
    #[arg(long, value_name = "N", value_parser = within(0.1..=4_096.0))]
    pub(super) cores: Option<f64>,
    /// Time of a sync on its disk, in milliseconds [default: as measured]
    #[arg(long, value_name = "MS", value_parser = within(0.0..=10_000.0))]
    pub(super) sync_ms: Option<f64>,
    /// Bytes that its disk writes per second [default: as measured]
    #[arg(long, value_name = "BYTES", value_parser = size)]
    pub(super) disk_bytes_per_s: Option<f64>,
    /// Measure nothing: use the machine in this output of `quipu plan -o json`
    #[arg(long, value_name = "FILE", help_heading = "The measurement")]
    #[arg(conflicts_with_all = ["below", "quipud"])]
    pub(super) machine: Option<PathBuf>,
    /// A folder on the disk to measure [default: the system's temporary folder]
    #[arg(long, value_name = "DIR", help_heading = "The measurement")]
    pub(super) below: Option<PathBuf>,
    /// Path of the program quipud [default: beside quipu, else $QUIPUD, else on the path]
    #[arg(long, value_name = "FILE", help_heading = "The measurement")]
    pub(super) quipud: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, clap::Args, Serialize)]
#[command(next_help_heading = "The load")]
pub(super) struct Load {
    /// Records per second
    #[arg(long, value_name = "N", value_parser = within(0.001..=1e9))]
    pub(super) rate: f64,
    /// Size of a record, after compression
    #[arg(long, value_name = "BYTES", default_value = "1024", value_parser = size)]
    pub(super) record_bytes: f64,
    /// Records of one append, on average
    #[arg(long, value_name = "N", default_value_t = 1.0, value_parser = within(1.0..=1e5))]
    pub(super) batch_records: f64,
    /// Partitions that share the load
    #[arg(short, long, value_name = "N", default_value_t = 12,
        value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub(super) partitions: u32,
    /// Replicas of each partition
    #[arg(short, long, value_name = "N", default_value = "3",
        value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|n| n.parse::<u32>()))]
    pub(super) replicas: u32,
    /// Readers or consumer groups, each of which reads every record
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) readers: u16,
    /// How long records are kept, such as 12h or 7d [default: for ever]
    #[arg(long = "retention", value_name = "TIME", value_parser = days)]
    pub(super) retention_days: Option<f64>,
    /// Growth of the rate, in percent per year
    #[arg(long = "growth", value_name = "PERCENT", default_value_t = 0.0,
        value_parser = within(0.0..=10_000.0))]
    pub(super) growth_percent: f64,
}

#[derive(Debug, Clone, Copy, clap::Args, Serialize)]
#[command(next_help_heading = "The hosts")]
pub(super) struct Hosts {
    /// Number of nodes [default: the fewest that carry the load for a year]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1_000))]
    pub(super) node_count: Option<u32>,
    /// Nodes and clients share the cores and the disk of one host, as in `quipu bench`
    #[arg(long)]
    pub(super) one_host: bool,
    /// Disk space of a node, such as 2TB [default: what it needs]
    #[arg(long, value_name = "BYTES", value_parser = size)]
    pub(super) disk_bytes: Option<f64>,
    /// Memory of a node, such as 4GiB [default: what it needs]
    #[arg(long, value_name = "BYTES", value_parser = size)]
    pub(super) memory_bytes: Option<f64>,
    /// Bytes that a host can send per second
    #[arg(long, value_name = "BYTES", default_value = "1250MB", value_parser = size)]
    pub(super) network_bytes_per_s: f64,
    /// Round-trip time between hosts, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 0.2, value_parser = within(0.0..=10_000.0))]
    pub(super) round_trip_ms: f64,
    /// Failures of one host per year
    #[arg(long, value_name = "N", default_value_t = 0.05, value_parser = within(0.0..=365.0))]
    pub(super) failures_per_year: f64,
    /// Time until a failed host is replaced
    #[arg(long = "repair", value_name = "TIME", default_value = "1d", value_parser = days)]
    pub(super) repair_days: f64,
}

fn within(range: RangeInclusive<f64>) -> impl Fn(&str) -> Result<f64, String> + Clone {
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("expected a number from {} to {}", range.start(), range.end()))
    }
}

fn size(text: &str) -> Result<f64, String> {
    let decimal = ["", "kB", "MB", "GB", "TB"].into_iter().zip((0..).map(|n| 1e3_f64.powi(n)));
    let binary = ["B", "KiB", "MiB", "GiB", "TiB"].into_iter().zip((0..).map(|n| 1024_f64.powi(n)));
    let bytes = quantity(text, decimal.chain(binary)).filter(|bytes| (1.0..=1e15).contains(bytes));
    bytes.ok_or_else(|| "expected 1 B to 1000 TB, for example 500, 4GiB or 1.5TB".to_owned())
}

fn days(text: &str) -> Result<f64, String> {
    let units = [("m", 1.0 / 1_440.0), ("h", 1.0 / 24.0), ("d", 1.0), ("y", 365.0)];
    let days = quantity(text, units).filter(|days| *days > 0.0 && *days <= 36_500.0);
    days.ok_or_else(|| "expected a time up to 100y, for example 30m, 12h or 7d".to_owned())
}

fn quantity(text: &str, units: impl IntoIterator<Item = (&'static str, f64)>) -> Option<f64> {
    let scaled =
        |(unit, factor): (&str, f64)| Some(text.strip_suffix(unit)?.parse::<f64>().ok()? * factor);
    units.into_iter().find_map(scaled)
}
