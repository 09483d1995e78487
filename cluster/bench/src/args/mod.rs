//! Arguments of `quipu bench`, with the bounds of every number.
//!
//! Flags that several benchmarks share are in `load`.

mod load;

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};
use quipu_command::args::{LevelArg, values};

use crate::mixed::args::MixedBenchArgs;

pub(crate) use load::{BatchArgs, PayloadArg, TopicArgs, ValueArgs};

#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Append for some time: throughput, latency, and the nodes' use of resources
    Append(AppendBenchArgs),
    /// Read from the start, follow new appends, or ask only for the end of the log
    Read(ReadBenchArgs),
    /// Append one record at a time
    Latency(LatencyBenchArgs),
    /// Append small records alone and beside bulk work: their latency, and its rate
    Mixed(MixedBenchArgs),
    /// Kill or pause leaders: the time until the next acknowledged append
    Failover(FailoverBenchArgs),
    /// Measure what partitions without traffic cost
    Idle(IdleBenchArgs),
    /// Measure only the disk: syncs of 4 KiB, and sequential writes
    Disk(DiskBenchArgs),
    /// Change a consumer group: how long its partitions wait; offset commits; idle groups
    Groups(GroupsBenchArgs),
    /// Restart, add and remove nodes under load: how long producers wait
    Operate(OperateBenchArgs),
    /// Filter, get and trace events, load states; percentiles are of `get`
    Events(EventsBenchArgs),
    /// Expect versions among very many keys; restart a node and add a replica with them
    Keys(KeysBenchArgs),
    /// Load an aggregate of ten events and append one, with 16 clients
    Aggregates(AggregatesBenchArgs),
    /// Append to one key with its expected version, one event at a time
    Conditional(ConditionalBenchArgs),
    /// Handle 1,000 keys of one partition, 200 at once for 10 ms each; then with a poisoned key
    Handlers(HandlersBenchArgs),
    /// Read in one order: the latency of a subscriber, its cost to appends, and a replay
    Order(OrderBenchArgs),
    /// Read the events of two tags and append one on that condition; repeats share one topic
    Tags(TagsBenchArgs),
}

#[derive(Debug, clap::Args)]
pub struct TagsBenchArgs {
    /// The topic to create, which is kept
    #[arg(long, value_name = "TOPIC", default_value = "bench-tags")]
    pub(crate) topic: String,
    /// Events in the topic before the first command
    #[arg(long, value_name = "N", default_value_t = 100_000,
        value_parser = clap::value_parser!(u64).range(..=10_000_000_000))]
    pub(crate) events: u64,
    /// Commands of each round
    #[arg(long, value_name = "N", default_value_t = 20_000,
        value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub(crate) commands: u64,
    /// Commands in flight, which share one connection
    #[arg(long, value_name = "N", default_value_t = 16,
        value_parser = clap::value_parser!(u64).range(1..=4_096))]
    pub(crate) clients: u64,
    /// Rounds before the measured ones
    #[arg(long, value_name = "N", default_value_t = 0,
        value_parser = clap::value_parser!(u64).range(..=100))]
    pub(crate) warmup_rounds: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct OrderBenchArgs {
    /// Records of 100 bytes to replay
    #[arg(long, value_name = "N", default_value_t = 2_000_000,
        value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) records: u64,
    /// How long the latency is measured, and appends with and without a subscriber
    #[arg(long, value_name = "S", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) seconds: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct HandlersBenchArgs {
    /// Events of each key
    #[arg(long, value_name = "N", default_value_t = 200,
        value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) events_per_key: u32,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct ConditionalBenchArgs {
    /// Append atomically to two keys in different partitions instead
    #[arg(long)]
    pub(crate) transfer: bool,
    /// Pause after each append. Without it a transfer also waits for the markers of the last one
    #[arg(long, value_name = "MS", default_value_t = 0,
        value_parser = clap::value_parser!(u64).range(..=10_000))]
    pub(crate) pause_ms: u64,
    /// How long the writer is measured
    #[arg(long, value_name = "S", default_value_t = 5,
        value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) seconds: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct AggregatesBenchArgs {
    /// Aggregates in the topic
    #[arg(long, value_name = "N", default_value_t = 20_000,
        value_parser = clap::value_parser!(u64).range(16..=1_000_000_000))]
    pub(crate) aggregates: u64,
    /// Commands in flight, which share one connection
    #[arg(long, value_name = "N", default_value_t = 16,
        value_parser = clap::value_parser!(u64).range(1..=4_096))]
    pub(crate) clients: u64,
    /// Use the HTTP API: each client has a connection of its own, to the nodes in turn
    #[arg(long)]
    pub(crate) http: bool,
    /// How long the clients are measured
    #[arg(long, value_name = "S", default_value_t = 5,
        value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) seconds: u64,
    /// How long to send commands before measuring
    #[arg(long, value_name = "S", default_value_t = 0,
        value_parser = clap::value_parser!(u64).range(..=86_400))]
    pub(crate) warmup: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct KeysBenchArgs {
    /// Keys in the partition
    #[arg(long, value_name = "N", default_value_t = 1_000_000,
        value_parser = clap::value_parser!(u64).range(10_000..=10_000_000_000))]
    pub(crate) keys: u64,
    /// How long the appends to each of the two topics are measured
    #[arg(long, value_name = "S", default_value_t = 15,
        value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) seconds: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct EventsBenchArgs {
    /// Events that are searched, each 1 kB of disk; a fifth is filtered, a hundredth has one key
    #[arg(long, value_name = "N", default_value_t = 1_000_000,
        value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    pub(crate) events: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// Which cluster is measured, how often, and what is drawn.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct TargetArgs {
    /// Repeat N times and report the median and the range. Starts a new cluster each time unless
    /// you name one
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=100), help_heading = "The run")]
    pub(crate) repeat: u16,
    /// Draw throughput and latency into this file
    #[arg(long, value_name = "FILE", help_heading = "The run")]
    pub(crate) svg: Option<PathBuf>,
    /// Folder for the data of the nodes; choose one on the disk to measure [default: the system's
    /// temporary folder]
    #[arg(long, value_name = "DIR", help_heading = "The run")]
    pub(crate) below: Option<PathBuf>,
    /// Path of the program quipud [default: beside quipu, else $QUIPUD, else on the path]
    #[arg(long, value_name = "FILE", help_heading = "The run")]
    pub(crate) quipud: Option<PathBuf>,
}

/// How long is measured.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct TimeArgs {
    /// How long to measure, in seconds
    #[arg(long, value_name = "S", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=86_400), help_heading = "The run")]
    pub(crate) seconds: u64,
    /// How long to run before that without measuring, in seconds
    #[arg(long, value_name = "S", default_value_t = 2,
        value_parser = clap::value_parser!(u64).range(0..=3_600), help_heading = "The run")]
    pub(crate) warmup: u64,
}

#[derive(Debug, clap::Args)]
pub struct AppendBenchArgs {
    #[command(flatten)]
    pub(crate) topic: TopicArgs,
    #[command(flatten)]
    pub(crate) values: ValueArgs,
    #[command(flatten)]
    pub(crate) batches: BatchArgs,
    /// Number of producers
    #[arg(long, value_name = "N", default_value_t = 16,
        value_parser = clap::value_parser!(u16).range(1..=256), help_heading = "The load")]
    pub(crate) producers: u16,
    /// Number of clients that the producers share, each with its own connections [default: one per
    /// producer]
    #[arg(long, value_name = "N",
        value_parser = clap::value_parser!(u16).range(1..=256), help_heading = "The load")]
    pub(crate) clients: Option<u16>,
    /// Records per second of all producers together, sent on time even if earlier ones are
    /// unacknowledged; latency counts from when a record was due [default: as fast as possible]
    #[arg(long, value_name = "N",
        value_parser = clap::value_parser!(u64).range(1..=10_000_000), help_heading = "The load")]
    pub(crate) rate: Option<u64>,
    /// Send each record to the next partition, as keys spread them [default: each batch]
    #[arg(long, help_heading = "The load")]
    pub(crate) round_robin: bool,
    /// Number of readers that follow all partitions meanwhile
    #[arg(long, value_name = "N", default_value_t = 0,
        value_parser = clap::value_parser!(u16).range(..=1_024), help_heading = "The load")]
    pub(crate) readers: u16,
    #[command(flatten)]
    pub(crate) time: TimeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// What a reader does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReadMode {
    /// Read everything from the start, as fast as possible
    Scan,
    /// Follow appends of --rate from the end; latency is from the append to the consumer
    Tail,
    /// Ask where the log ends, one question at a time: the cost of a read at its level
    Ends,
}

#[derive(Debug, clap::Args)]
pub struct ReadBenchArgs {
    #[command(flatten)]
    pub(crate) topic: TopicArgs,
    #[command(flatten)]
    pub(crate) values: ValueArgs,
    /// What the readers do
    #[arg(long, value_name = "MODE", default_value = "scan", help_heading = "The load")]
    pub(crate) mode: ReadMode,
    /// Consistency of reads: linearizable, committed or bounded:MS
    #[arg(long, value_name = "LEVEL", default_value = "committed", help_heading = "The load")]
    pub(crate) level: LevelArg,
    /// Number of readers; each reads all partitions
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=1_024), help_heading = "The load")]
    pub(crate) readers: u16,
    /// With --mode ends: the reads that each reader has in flight on its connection
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=256), help_heading = "The load")]
    pub(crate) in_flight: u16,
    /// Records to append before a scan, unless the topic exists
    #[arg(long, value_name = "N", default_value_t = 1_000_000,
        value_parser = clap::value_parser!(u64).range(1..=1_000_000_000),
        help_heading = "The load")]
    pub(crate) records: u64,
    /// Records per second to append while readers follow
    #[arg(long, value_name = "N", default_value_t = 1_000,
        value_parser = clap::value_parser!(u64).range(1..=10_000_000), help_heading = "The load")]
    pub(crate) rate: u64,
    /// Greatest size of one fetch
    #[arg(long, value_name = "BYTES", default_value = "1MiB", value_parser = values::bytes,
        help_heading = "The load")]
    pub(crate) fetch_bytes: u32,
    #[command(flatten)]
    pub(crate) time: TimeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct LatencyBenchArgs {
    #[command(flatten)]
    pub(crate) topic: TopicArgs,
    #[command(flatten)]
    pub(crate) values: ValueArgs,
    #[command(flatten)]
    pub(crate) time: TimeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// What is done to a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum FaultArg {
    /// SIGKILL: its connections break at once
    Kill,
    /// SIGSTOP: its connections stay open, and nothing answers
    Pause,
}

#[derive(Debug, clap::Args)]
pub struct FailoverBenchArgs {
    /// Partitions of the topic that the bench creates and deletes, three replicas each
    #[arg(short, long, value_name = "N", default_value_t = 16,
        value_parser = clap::value_parser!(u32).range(1..=1_000), help_heading = "The load")]
    pub(crate) partitions: u32,
    /// What happens to the node that leads most partitions
    #[arg(long, value_name = "FAULT", default_value = "kill", help_heading = "The load")]
    pub(crate) fault: FaultArg,
    /// So many faults one after the other, each after the cluster is healthy again
    #[arg(long, value_name = "N", default_value_t = 10,
        value_parser = clap::value_parser!(u16).range(1..=1_000), help_heading = "The load")]
    pub(crate) rounds: u16,
    /// Between two appends to one partition, milliseconds
    #[arg(long, value_name = "MS", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=1_000), help_heading = "The load")]
    pub(crate) every_ms: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct GroupsBenchArgs {
    /// Partitions of the topic that the bench creates and deletes, three replicas each
    #[arg(short, long, value_name = "N", default_value_t = 64,
        value_parser = clap::value_parser!(u32).range(1..=1_000), help_heading = "The load")]
    pub(crate) partitions: u32,
    /// Members of the group, each with connections of its own; no more than partitions
    #[arg(long, value_name = "N", default_value_t = 16,
        value_parser = clap::value_parser!(u16).range(2..=256), help_heading = "The load")]
    pub(crate) members: u16,
    /// Records a second that they are given, all together
    #[arg(long, value_name = "N", default_value_t = 5_000,
        value_parser = clap::value_parser!(u64).range(1..=1_000_000), help_heading = "The load")]
    pub(crate) rate: u64,
    /// So many changes one after the other: one leaves, one comes, one dies, one comes, ...
    #[arg(long, value_name = "N", default_value_t = 12,
        value_parser = clap::value_parser!(u16).range(1..=1_000), help_heading = "The load")]
    pub(crate) rounds: u16,
    /// Silence after which a member is taken for dead, milliseconds
    #[arg(long, value_name = "MS", default_value_t = 3_000,
        value_parser = clap::value_parser!(u64).range(1_000..=60_000), help_heading = "The load")]
    pub(crate) session_timeout_ms: u64,
    /// Then commit offsets, so many at a time, each for a group of its own
    #[arg(long, value_name = "N", default_value_t = 256,
        value_parser = clap::value_parser!(u16).range(1..=1_024), help_heading = "The load")]
    pub(crate) committers: u16,
    /// Measure commits, and what idle groups cost, for so long each
    #[arg(long, value_name = "S", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=3_600), help_heading = "The run")]
    pub(crate) seconds: u64,
    /// Then form so many groups of one member that have nothing to consume
    #[arg(long, value_name = "N", default_value_t = 1_000,
        value_parser = clap::value_parser!(u32).range(0..=10_000), help_heading = "The load")]
    pub(crate) idle_groups: u32,
    /// Let the nodes come to rest for so long before and after that
    #[arg(long, value_name = "S", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(0..=3_600), help_heading = "The run")]
    pub(crate) settle: u64,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct OperateBenchArgs {
    /// Partitions of the topic that the bench creates and deletes, three replicas each
    #[arg(short, long, value_name = "N", default_value_t = 64,
        value_parser = clap::value_parser!(u32).range(1..=1_000), help_heading = "The load")]
    pub(crate) partitions: u32,
    /// Append so many records of 100 bytes a second meanwhile, to the partitions in turns
    #[arg(long, value_name = "N", default_value_t = 5_000,
        value_parser = clap::value_parser!(u64).range(1..=1_000_000), help_heading = "The load")]
    pub(crate) rate: u64,
    /// A record that is not acknowledged so long after it was sent has failed, milliseconds
    #[arg(long, value_name = "MS", default_value_t = 2_000,
        value_parser = clap::value_parser!(u64).range(1..=600_000), help_heading = "The load")]
    pub(crate) within_ms: u64,
    /// Restart every node so often
    #[arg(long, value_name = "N", default_value_t = 2,
        value_parser = clap::value_parser!(u16).range(1..=100), help_heading = "The load")]
    pub(crate) rounds: u16,
    /// Append so much before, for the new node to be given its part of
    #[arg(long, value_name = "BYTES", default_value = "1024MiB", value_parser = values::bytes,
        help_heading = "The load")]
    pub(crate) data_bytes: u32,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct IdleBenchArgs {
    /// Partitions of the topic that the bench creates and deletes
    #[arg(short, long, value_name = "N", default_value_t = 1_000,
        value_parser = clap::value_parser!(u32).range(1..=10_000), help_heading = "The load")]
    pub(crate) partitions: u32,
    /// Replicas of each partition: 1, 3 or 5
    #[arg(short, long, value_name = "N", default_value = "3",
        value_parser = values::replication_factor, help_heading = "The load")]
    pub(crate) replicas: u32,
    /// Let the partitions fall asleep for so long before measuring
    #[arg(long, value_name = "S", default_value_t = 15,
        value_parser = clap::value_parser!(u64).range(0..=3_600), help_heading = "The run")]
    pub(crate) settle: u64,
    /// Measure for so long
    #[arg(long, value_name = "S", default_value_t = 20,
        value_parser = clap::value_parser!(u64).range(1..=3_600), help_heading = "The run")]
    pub(crate) seconds: u64,
    /// Then append once to so many of the idle partitions, one after the other
    #[arg(long, value_name = "N", default_value_t = 100,
        value_parser = clap::value_parser!(u32).range(0..=10_000), help_heading = "The load")]
    pub(crate) wake: u32,
    /// Then kill the node that leads most partitions, and append to all of them at once
    #[arg(long, help_heading = "The load")]
    pub(crate) kill: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub struct DiskBenchArgs {
    /// The folder whose disk is measured [default: the system's folder for temporary files]
    pub(crate) folder: Option<PathBuf>,
    /// Write so many blocks of 4 KiB, each synced before the next
    #[arg(long, value_name = "N", default_value_t = 2_000,
        value_parser = clap::value_parser!(u32).range(10..=1_000_000), help_heading = "The run")]
    pub(crate) syncs: u32,
    /// Write so many bytes in sequence
    #[arg(long, value_name = "BYTES", default_value = "512MiB", value_parser = values::bytes,
        help_heading = "The run")]
    pub(crate) bytes: u32,
    /// Repeat N times and report the median and the range
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u16).range(1..=100), help_heading = "The run")]
    pub(crate) repeat: u16,
    /// Draw the percentiles into this file
    #[arg(long, value_name = "FILE", help_heading = "The run")]
    pub(crate) svg: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use quipu_command::args::GlobalArgs;

    use super::BenchCommand;

    #[derive(Parser)]
    struct Bench {
        #[command(flatten)]
        global: GlobalArgs,
        #[command(subcommand)]
        command: BenchCommand,
    }

    fn parse(line: &str) -> Result<BenchCommand, clap::Error> {
        Ok(Bench::try_parse_from(line.split_whitespace().skip(1))?.command)
    }

    #[test]
    fn numbers_beyond_their_bounds_are_usage_errors() {
        for line in [
            "quipu bench append --record-bytes 0",
            "quipu bench append --producers 0",
            "quipu bench append --producers 257",
            "quipu bench append --partitions 0",
            "quipu bench append --partitions 10001",
            "quipu bench append --seconds 0",
            "quipu bench append --seconds 86401",
            "quipu bench append --rate 0",
            "quipu bench append --in-flight 33",
            "quipu bench append --batch-bytes 9MiB",
            "quipu bench append --batch-records 0",
            "quipu bench append --linger-ms 60001",
            "quipu bench append --replicas 2",
            "quipu bench append --repeat 0",
            "quipu bench append --repeat 101",
            "quipu bench read --level weak",
            "quipu bench read --mode backwards",
            "quipu bench read --readers 0",
            "quipu bench failover --rounds 0",
            "quipu bench failover --fault fire",
            "quipu bench failover --every-ms 0",
            "quipu bench idle --wake -1",
            "quipu bench groups --members 1",
            "quipu bench groups --session-timeout-ms 999",
            "quipu bench operate --rounds 0",
            "quipu bench operate --data-bytes 2048MiB",
            "quipu bench disk --syncs 9",
            "quipu bench disk --bytes 2048MiB",
            "quipu bench",
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn flags_that_contradict_each_other_are_usage_errors() {
        for line in [
            "quipu bench append --batch-bytes 1KiB --batch-records 2",
            "quipu bench append --payload flights --record-bytes 100",
        ] {
            assert_eq!(parse(line).expect_err(line).exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn every_bench_runs_without_a_flag() {
        for name in ["append", "read", "latency", "failover", "idle", "disk", "groups", "operate"] {
            parse(&format!("quipu bench {name}")).expect(name);
        }
    }
}
