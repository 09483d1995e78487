//! What Quipu's work costs on one kind of machine. `cluster/bench/src/calibration.rs` measures it.

use serde::{Deserialize, Serialize};

/// The numbers of partitions at which appends are measured.
pub(crate) const PARTITIONS: [u32; 3] = [1, 16, 256];

/// Appends in flight at the highest rate. More would share more rounds, and wait longer.
pub(crate) const IN_FLIGHT: u32 = 512;

/// Processor times are for one replica at the highest rate, and include a third of the clients'.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) cores: f64,
    pub(crate) sync_ms: f64,
    pub(crate) disk_bytes_per_s: f64,
    /// Processor time of a small append, for each of [`PARTITIONS`].
    pub(crate) append_us: [f64; 3],
    /// What each record adds to that, and each byte.
    pub(crate) record_us: f64,
    pub(crate) byte_us: f64,
    /// Processor time of reading records, as a multiple of that of appending them.
    pub(crate) read_ratio: f64,
    /// The p50 of a light load without its sync, for the first and last of [`PARTITIONS`].
    pub(crate) latency_ms: [f64; 2],
    /// What competing partitions would add to that, if their appends took the whole processor.
    pub(crate) contention_ms: f64,
    /// The p99 of a moderate load, as a multiple of its p50.
    pub(crate) tail_ratio: f64,
}

impl Machine {
    /// Whether the model gives finite answers with these figures.
    pub(super) fn is_valid(&self) -> bool {
        let positive = [self.cores, self.disk_bytes_per_s, self.tail_ratio];
        let others =
            [self.sync_ms, self.record_us, self.byte_us, self.read_ratio, self.contention_ms];
        positive.iter().chain(&self.append_us).all(|value| (1e-3..=1e18).contains(value))
            && others.iter().chain(&self.latency_ms).all(|value| (0.0..=1e18).contains(value))
    }

    /// Interpolates `append_us` by a power law. From [`IN_FLIGHT`] partitions on, no two appends
    /// share a round, so the cost grows no further.
    pub(super) fn append_us_at(&self, partitions: u32) -> f64 {
        let low = usize::from(partitions > PARTITIONS[1]);
        let [from, to, at] =
            [PARTITIONS[low], PARTITIONS[low + 1], partitions.min(IN_FLIGHT)].map(f64::from);
        let growth = self.append_us[low + 1] / self.append_us[low];
        self.append_us[low] * growth.powf((at / from).log(to / from))
    }

    /// Interpolates `latency_ms` linearly, because each active partition adds its heartbeats.
    pub(super) fn latency_ms_at(&self, partitions: u32) -> f64 {
        let [few, many] = self.latency_ms;
        few + (many - few) * (f64::from(partitions - 1) / f64::from(PARTITIONS[2] - 1)).min(1.0)
    }
}
