//! Measures this machine for `quipu plan`, by `bench disk` and short runs of `bench append`.
//!
//! Each run is dominated by one cost: of appends, partitions, records, bytes or readers.

use anyhow::{Context as _, ensure};
use clap::{Args as _, FromArgMatches as _};
use quipu_command::args::GlobalArgs;
use quipu_command::output::live::progress;

use super::figure::{self, Figure};
use super::load::producer_config;
use super::payload::Payload;
use super::report::Run;
use super::target::Target;
use super::{append, disk};
use crate::args::{AppendBenchArgs, TargetArgs};
use crate::plan::machine::{IN_FLIGHT, Machine, PARTITIONS};

/// The shape of one run's load.
#[derive(Debug, Clone, Copy)]
struct Probe {
    record_bytes: u32,
    batch_records: u32,
    partitions: u32,
    readers: u32,
    /// Records per second; `None` for the highest rate.
    rate: Option<f64>,
}

const SMALL: Probe =
    Probe { record_bytes: 100, batch_records: 1, partitions: 1, readers: 0, rate: None };
const LIGHT: Probe = Probe { rate: Some(300.0), ..SMALL };
const BYTES: Probe = Probe { record_bytes: 16_384, batch_records: 8, ..SMALL };
const RECORDS: Probe = Probe { record_bytes: 50, batch_records: 500, ..SMALL };
const READERS: Probe = Probe {
    record_bytes: 2_000,
    batch_records: 16,
    partitions: PARTITIONS[1],
    readers: 3,
    rate: None,
};

/// The share of the highest rate at which contention is measured.
const MODERATE: f64 = 0.3;

/// Takes about 45 s. Each run has a temporary cluster, whichever cluster `global` names.
pub(crate) async fn measure(global: &GlobalArgs, target: &TargetArgs) -> anyhow::Result<Machine> {
    let global = GlobalArgs { nodes: Vec::new(), dir: None, ..global.clone() };
    let bar = progress(None);
    bar.set_message("measuring this machine, for about 45 s");
    let run = async |probe: Probe| Box::pin(probe.run(&global, target)).await;
    // Latencies come first, because a disk may stall after gigabytes were deleted.
    let few = run(LIGHT).await?;
    let many = run(Probe { partitions: PARTITIONS[2], ..LIGHT }).await?;
    let folder = target.below.clone().unwrap_or_else(std::env::temp_dir);
    let disk =
        tokio::task::spawn_blocking(move || disk::measure(&folder, 300, 512 << 20)).await??;
    let spread = Probe { partitions: PARTITIONS[1], ..SMALL };
    let saturated = run(spread).await?;
    let rate = Some(MODERATE * get(&saturated, figure::RECORDS_PER_S)?);
    let moderate = run(Probe { rate, ..spread }).await?;
    let moderate_ms = get(&moderate, figure::P50_MS)?;
    let append_us = [
        SMALL.cost_us(&run(SMALL).await?)?,
        SMALL.cost_us(&saturated)?,
        SMALL.cost_us(&run(Probe { partitions: PARTITIONS[2], ..SMALL }).await?)?,
    ];
    let byte_us = (BYTES.cost_us(&run(BYTES).await?)? - append_us[0]).max(0.0) / BYTES.bytes();
    let records_us =
        RECORDS.cost_us(&run(RECORDS).await?)? - append_us[0] - byte_us * RECORDS.bytes();
    let record_us = records_us.max(0.0) / f64::from(RECORDS.batch_records);
    let read = run(READERS).await?;
    let unread_us =
        append_us[1] + record_us * f64::from(READERS.batch_records) + byte_us * READERS.bytes();
    let reads_us = (READERS.cost_us(&read)? - unread_us).max(0.0);
    let reads_per_append =
        get(&read, figure::READ_RECORDS_PER_S)? / get(&read, figure::RECORDS_PER_S)?;
    // The log reuses its segments, so a sync follows an overwrite.
    let sync_ms = get(&disk, figure::OVERWRITE_P50_MS)?;
    let p50_ms = [get(&few, figure::P50_MS)?, get(&many, figure::P50_MS)?];
    bar.finish_and_clear();
    Ok(Machine {
        cores: std::thread::available_parallelism()?.get() as f64,
        sync_ms,
        disk_bytes_per_s: get(&disk, figure::WRITE_BYTES_PER_S)?,
        append_us,
        record_us,
        byte_us,
        read_ratio: reads_us / unread_us / reads_per_append,
        latency_ms: p50_ms.map(|p50_ms| (p50_ms - sync_ms).max(0.0)),
        contention_ms: (moderate_ms * (1.0 - MODERATE) - p50_ms[0]).max(0.0) / MODERATE,
        tail_ratio: get(&moderate, figure::P99_MS)? / moderate_ms,
    })
}

impl Probe {
    async fn run(self, global: &GlobalArgs, target: &TargetArgs) -> anyhow::Result<Run> {
        let Probe { record_bytes, batch_records, partitions, readers, rate } = self;
        let producers = (IN_FLIGHT / partitions).min(16);
        let in_flight = IN_FLIGHT / partitions / producers;
        // Room for several times what is in flight. A longer backlog only delays the run's end.
        let buffer_bytes = (8 * IN_FLIGHT / producers * batch_records * record_bytes).min(1 << 20);
        let pace = match rate {
            Some(rate) => format!("--producers 1 --in-flight 32 --rate {rate:.0}"),
            None => format!(
                "--producers {producers} --in-flight {in_flight} --buffer-bytes {buffer_bytes}"
            ),
        };
        let linger_ms = if batch_records == 1 { 0 } else { 1_000 };
        let line = format!(
            "append --warmup 1 --seconds 3 --partitions {partitions} --readers {readers} {pace} \
             --record-bytes {record_bytes} --batch-records {batch_records} \
             --linger-ms {linger_ms}"
        );
        let command = AppendBenchArgs::augment_args(clap::Command::new("append"));
        let args =
            AppendBenchArgs::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)?;
        let payload = Payload::new(&args.values)?;
        let config = producer_config(&args.batches, &payload)?;
        let target = Target::open(global, target).await?;
        let run = append::run_once(&target, &args, &payload, &config).await?;
        ensure!(get(&run, figure::FAILED)? == 0.0, "appends failed in `quipu bench {line}`");
        Ok(run)
    }

    fn bytes(self) -> f64 {
        f64::from(self.batch_records * self.record_bytes)
    }

    /// Returns the processor time of one append, for each of its three replicas.
    fn cost_us(self, run: &Run) -> anyhow::Result<f64> {
        let record_us = get(run, figure::SERVER_CPU_S_PER_MILLION)?
            + get(run, figure::CLIENT_CPU_S_PER_MILLION)?;
        Ok(record_us * f64::from(self.batch_records) / 3.0)
    }
}

fn get(run: &Run, figure: Figure) -> anyhow::Result<f64> {
    run.get(figure).with_context(|| format!("can't measure {}: is the machine busy?", figure.key))
}
