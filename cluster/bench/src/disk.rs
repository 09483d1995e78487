//! `bench disk`: measures the disk without any node, as the upper bound for the other benchmarks.

use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::path::Path;

use anyhow::Context as _;
use quipu_command::args::GlobalArgs;
use quipu_command::latency::Latencies;
use serde_json::json;
use tokio::time::Instant;

use super::figure;
use super::report::{Report, Run};
use crate::args::DiskBenchArgs;

/// Bytes written before each sync: one page, the smallest write that reaches a disk.
const BLOCK_BYTES: usize = 4 << 10;

/// Size of each write in the sequential test.
const CHUNK_BYTES: usize = 1 << 20;

pub(super) async fn run(global: &GlobalArgs, args: &DiskBenchArgs) -> anyhow::Result<()> {
    let folder = args.folder.clone().unwrap_or_else(std::env::temp_dir);
    let mut runs = Vec::new();
    for _ in 0..args.repeat {
        let folder = folder.clone();
        let syncs = args.syncs;
        let bytes = args.bytes;
        let measured = tokio::task::spawn_blocking(move || measure(&folder, syncs, bytes));
        runs.push(measured.await.context("writing panicked")??);
    }
    let settings = json!({
        "folder": folder.display().to_string(),
        "syncs": args.syncs,
        "bytes": args.bytes,
    });
    Report { bench: "disk", settings, runs }.finish(global, args.svg.as_deref())
}

pub(super) fn measure(folder: &Path, syncs: u32, bytes: u32) -> anyhow::Result<Run> {
    // An unnamed file disappears with the process, however that exits.
    let mut file = tempfile::tempfile_in(folder)
        .with_context(|| format!("can't make a file in {}", folder.display()))?;
    let mut chunk = vec![0; CHUNK_BYTES];
    fastrand::Rng::with_seed(1).fill(&mut chunk);
    let write_error = |error| anyhow::Error::new(error).context("can't write to the disk");
    let (appended, seconds) = write_synced_blocks(&mut file, &chunk, syncs).map_err(write_error)?;
    file.rewind().map_err(write_error)?;
    let (overwritten, _) = write_synced_blocks(&mut file, &chunk, syncs).map_err(write_error)?;
    let bytes_per_s = write_sequentially(&mut file, &chunk, bytes).map_err(write_error)?;
    let mut run = Run::default();
    run.set_latencies(&appended);
    run.set(figure::SYNCS_PER_S, f64::from(syncs) / seconds);
    run.set(figure::OVERWRITE_P50_MS, overwritten.percentile_ms(0.5));
    run.set(figure::OVERWRITE_P99_MS, overwritten.percentile_ms(0.99));
    run.set(figure::WRITE_BYTES_PER_S, bytes_per_s);
    Ok(run)
}

/// Syncs after each block. Returns the latencies and the total time in seconds.
fn write_synced_blocks(
    file: &mut File,
    chunk: &[u8],
    syncs: u32,
) -> std::io::Result<(Latencies, f64)> {
    let mut latencies = Latencies::default();
    let begun = Instant::now();
    let (blocks, _) = chunk.as_chunks::<BLOCK_BYTES>();
    for block in blocks.iter().cycle().take(syncs.try_into().unwrap_or(0)) {
        let at = Instant::now();
        file.write_all(block)?;
        file.sync_data()?;
        latencies.record(at.elapsed());
    }
    Ok((latencies, begun.elapsed().as_secs_f64().max(1e-6)))
}

/// Writes sequentially and returns bytes per second, including one final sync.
fn write_sequentially(file: &mut File, chunk: &[u8], bytes: u32) -> std::io::Result<f64> {
    let begun = Instant::now();
    let mut left = usize::try_from(bytes).unwrap_or(usize::MAX);
    while left > 0 {
        let length = left.min(chunk.len());
        file.write_all(&chunk[..length])?;
        left -= length;
    }
    file.sync_data()?;
    Ok(f64::from(bytes) / begun.elapsed().as_secs_f64().max(1e-6))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_measured_and_nothing_is_left_on_it() {
        let folder = tempfile::tempdir().unwrap();
        let run = measure(folder.path(), 10, 3_000_000).unwrap();
        for figure in [figure::P50_MS, figure::SYNCS_PER_S, figure::WRITE_BYTES_PER_S] {
            assert!(run.get(figure).unwrap() > 0.0, "{figure:?}");
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_folder_that_is_missing_is_named() {
        let error = measure(Path::new("/nowhere/at/all"), 10, 1).unwrap_err().to_string();
        assert_eq!(error, "can't make a file in /nowhere/at/all");
    }
}
