//! The capacity model of `quipu plan`: a pure function of a load, hosts and a measured machine.
//!
//! Every figure that is neither measured nor a flag is a constant here.
//! docs/models.md has the formulas, and docs/benchmarks.md their error.

use serde::Serialize;

use super::args::{Hosts, Load};
use super::machine::{IN_FLIGHT, Machine, PARTITIONS};

const KIB: f64 = 1_024.0;
const MIB: f64 = KIB * KIB;
const DAY_S: f64 = 86_400.0;
const YEAR_DAYS: f64 = 365.0;

/// Memory of a node under load.
const NODE_MEMORY_MIB: f64 = 250.0;
/// What a node plans for a replica, and at most for its buffers; see its setting `memory-bytes`.
const REPLICA_KIB: f64 = 128.0;
const BUFFERS_MIB: f64 = 768.0;
/// The metadata and the coordinators.
const SYSTEM_GROUPS: f64 = 5.0;

/// Framing in the log, from `disk_bytes_per_byte_and_replica` of `quipu bench append`.
const RECORD_OVERHEAD_BYTES: f64 = 12.0;
const APPEND_OVERHEAD_BYTES: f64 = 180.0;
/// Deleted records free their space late; see docs/adr/0008-values-written-once.md.
const SPACE_AMPLIFICATION: f64 = 1.3;
/// Retention deletes in steps of `checkpoint.bytes`.
const REPLICA_DISK_MIB: f64 = 64.0;
/// Spare segments and `disk-reserve-bytes`.
const NODE_DISK_MIB: f64 = 1_024.0;

/// The share of the cores that a saturated cluster keeps busy.
const BUSY_MAX: f64 = 0.95;
/// Most of a replica's work is sequential.
const REPLICA_CORES_MAX: f64 = 1.0;
/// Leaves room for peaks, and for two of three nodes to do the work of all.
const UTILISATION_MAX: f64 = 0.6;
/// The share of disk or network that refills a replaced node.
const COPY_SHARE: f64 = 0.25;
const NODES_MAX: u32 = 1_000;

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Model {
    pub(super) load: Load,
    pub(super) hosts: Hosts,
    pub(super) machine: Machine,
}

/// Disk and memory are what the fullest node needs after a year; the rest is at today's rate.
#[derive(Debug, Serialize)]
pub(super) struct Plan {
    pub(super) nodes: u32,
    pub(super) disk_bytes: f64,
    pub(super) memory_bytes: f64,
    /// Records per second.
    pub(super) rate_max: f64,
    pub(super) bottleneck: &'static str,
    pub(super) utilisation: f64,
    /// `None` from `rate_max` on, where the queue grows without bound.
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
    /// Unacknowledged appends in the cluster.
    pub(super) queue_length: Option<f64>,
    /// `None` if the disk lasts a century.
    pub(super) days_until_full: Option<f64>,
    /// The probability that some partition loses its majority.
    pub(super) majority_loss_per_year: f64,
    /// The resources that don't last a year.
    pub(super) short_of: Vec<&'static str>,
}

impl Model {
    /// Plans for the given number of nodes, or else for the fewest with the fewest shortages.
    pub(super) fn plan(&self) -> Plan {
        let counts = match self.hosts.node_count {
            Some(count) => count..=count,
            None if self.hosts.one_host => self.load.replicas..=self.load.replicas,
            None => self.load.replicas..=NODES_MAX,
        };
        let plans = counts.map(|nodes| self.plan_for(nodes));
        plans.min_by_key(|plan| plan.short_of.len()).expect("no range is empty")
    }

    pub(super) fn assumptions(&self) -> Vec<String> {
        let Load { record_bytes, batch_records, partitions, readers, .. } = self.load;
        let Hosts { failures_per_year, repair_days, round_trip_ms, .. } = self.hosts;
        let network_mb = self.hosts.network_bytes_per_s / 1e6;
        let [utilisation, copy] = [UTILISATION_MAX, COPY_SHARE].map(|share| share * 100.0);
        let mut all = vec![
            format!(
                "Appends of {batch_records} × {record_bytes} B arrive evenly over time and \
                 partitions ({partitions}); readers ({readers}) keep up."
            ),
            "There is no TLS, index, filter, transaction or replay.".to_owned(),
            if self.hosts.one_host {
                "Nodes and clients share one host, and fail with it.".to_owned()
            } else {
                format!(
                    "Each node has a host that fails independently, with a network of \
                     {network_mb:.0} MB/s and round trips of {round_trip_ms} ms."
                )
            },
            format!(
                "The highest rate has {IN_FLIGHT} appends in flight on each node, and a replica \
                 uses at most {REPLICA_CORES_MAX} core."
            ),
            format!("The load may take {utilisation:.0} % of that rate after a year."),
            format!(
                "Disk: {SPACE_AMPLIFICATION} × the log, {REPLICA_DISK_MIB} MiB a replica and \
                 {NODE_DISK_MIB} MiB a node; it starts empty."
            ),
            format!(
                "Memory: {NODE_MEMORY_MIB} to {BUFFERS_MIB} MiB a node, and \
                 {REPLICA_KIB} KiB a replica; the page cache is extra."
            ),
            format!(
                "A host fails {failures_per_year} times a year, is replaced in {:.1} h, and is \
                 refilled at {copy:.0} % of its speed.",
                repair_days * 24.0
            ),
        ];
        if self.load.retention_days.is_none() {
            all.push("Records are kept for ever; see --retention.".to_owned());
        }
        if partitions > PARTITIONS[2] {
            all.push(format!("Costs are extrapolated from {} partitions.", PARTITIONS[2]));
        }
        all
    }

    fn plan_for(&self, nodes: u32) -> Plan {
        let growth = 1.0 + self.load.growth_percent / 100.0;
        let (bottleneck, service_s) = self.bottleneck(nodes);
        let utilisation = self.appends_per_s() * service_s;
        let p50_ms = (utilisation < 1.0).then(|| self.latency_s(nodes, utilisation) * 1e3);
        let disk_bytes = self.disk_bytes(nodes, YEAR_DAYS);
        let partitions = f64::from(self.load.partitions);
        let replicas_mib =
            (self.share(nodes) * partitions + SYSTEM_GROUPS) * REPLICA_KIB * KIB / MIB;
        let memory_bytes = (replicas_mib + replicas_mib.clamp(NODE_MEMORY_MIB, BUFFERS_MIB)) * MIB;
        let shortages = [
            (utilisation * growth > UTILISATION_MAX).then_some(bottleneck),
            self.hosts.disk_bytes.filter(|has| *has < disk_bytes).map(|_| "disk space"),
            self.hosts.memory_bytes.filter(|has| *has < memory_bytes).map(|_| "memory"),
        ];
        Plan {
            nodes,
            disk_bytes,
            memory_bytes: memory_bytes.ceil(),
            rate_max: self.load.batch_records / service_s,
            bottleneck,
            utilisation,
            p50_ms,
            p99_ms: p50_ms.map(|ms| ms * self.machine.tail_ratio),
            // Little's law.
            queue_length: p50_ms.map(|ms| ms / 1e3 * self.appends_per_s()),
            days_until_full: self.days_until(nodes, self.hosts.disk_bytes.unwrap_or(disk_bytes)),
            majority_loss_per_year: self.majority_loss(nodes),
            short_of: shortages.into_iter().flatten().collect(),
        }
    }

    fn appends_per_s(&self) -> f64 {
        self.load.rate / self.load.batch_records
    }

    fn append_bytes(&self) -> f64 {
        APPEND_OVERHEAD_BYTES
            + self.load.batch_records * (self.load.record_bytes + RECORD_OVERHEAD_BYTES)
    }

    /// The replicas on the fullest of `count` nodes or hosts, as a multiple of the partitions.
    fn share(&self, count: u32) -> f64 {
        let Load { partitions, replicas, .. } = self.load;
        f64::from((partitions * replicas).div_ceil(count)) / f64::from(partitions)
    }

    fn host_share(&self, nodes: u32) -> f64 {
        self.share(if self.hosts.one_host { 1 } else { nodes })
    }

    /// Processor time of an append's records on one replica.
    fn records_us(&self) -> f64 {
        self.load.batch_records
            * (self.machine.record_us + self.machine.byte_us * self.load.record_bytes)
    }

    /// The time that an append takes of the busiest host's processor, if a replica spends
    /// `append_us` on it and `records_us` on its records. Readers add to both.
    fn processor_s(&self, nodes: u32, append_us: f64, records_us: f64) -> f64 {
        let share = self.host_share(nodes);
        let usable = share * f64::from(self.load.partitions) * REPLICA_CORES_MAX;
        // The ratio was measured with three replicas, and a read costs the same with any number.
        let reads = f64::from(self.load.readers) * self.machine.read_ratio * 3.0
            / f64::from(self.load.replicas);
        let replica_us = (append_us + records_us) * (1.0 + reads);
        share * replica_us / 1e6 / usable.min(self.machine.cores * BUSY_MAX)
    }

    /// From the client to the leader, and from there to the followers.
    fn hops(&self) -> f64 {
        if self.hosts.one_host { 0.0 } else { f64::from(self.load.replicas.min(2)) }
    }

    /// The resource of which an append takes most time, and that time in seconds.
    fn bottleneck(&self, nodes: u32) -> (&'static str, f64) {
        let Load { partitions, replicas, readers, .. } = self.load;
        let led = f64::from(partitions.div_ceil(nodes)) / f64::from(partitions);
        let sent = led * f64::from(replicas - 1 + u32::from(readers));
        let copies = if self.hosts.one_host { 0.0 } else { sent.max(self.share(nodes)) };
        let written_bytes = self.host_share(nodes) * self.append_bytes();
        let append_us = self.machine.append_us_at(partitions);
        let round_ms = self.machine.sync_ms + self.hops() * self.hosts.round_trip_ms;
        let demands = [
            ("processor", self.processor_s(nodes, append_us, self.records_us())),
            ("disk speed", written_bytes / self.machine.disk_bytes_per_s),
            ("network", copies * self.append_bytes() / self.hosts.network_bytes_per_s),
            ("appends in flight", led * round_ms / 1e3 / f64::from(IN_FLIGHT)),
        ];
        demands.into_iter().max_by(|a, b| a.1.total_cmp(&b.1)).expect("there are four")
    }

    /// Under group commit a round serves what arrived during the last one, so it lasts
    /// `T = base + contention + utilisation × T`. Contention is the wait for other partitions'
    /// rounds. Its form is empirical: it grows with appends and records, and not with bytes.
    fn latency_s(&self, nodes: u32, utilisation: f64) -> f64 {
        let Model { load, hosts, machine } = self;
        let hop_s = hosts.round_trip_ms / 1e3 + self.append_bytes() / hosts.network_bytes_per_s;
        let base_s = (machine.latency_ms_at(load.partitions) + machine.sync_ms) / 1e3
            + 2.0 * self.records_us() / 1e6
            + self.append_bytes() / machine.disk_bytes_per_s
            + self.hops() * hop_s;
        let records_us = load.batch_records * machine.record_us;
        let append_us = machine.append_us_at(load.partitions);
        let busy = self.appends_per_s() * self.processor_s(nodes, append_us, records_us);
        let spread = (f64::from(load.partitions) / f64::from(PARTITIONS[1])).min(1.0);
        (base_s + machine.contention_ms / 1e3 * busy * spread) / (1.0 - utilisation)
    }

    /// The size of the fullest node's log after `days`. It never shrinks.
    fn log_bytes(&self, nodes: u32, days: f64) -> f64 {
        let kept = self.load.retention_days.map_or(days, |retention| retention.min(days));
        let growth = (self.load.growth_percent / 100.0).ln_1p() / YEAR_DAYS;
        let days_at_todays_rate = if growth > 0.0 {
            (growth * (days - kept)).exp() * (growth * kept).exp_m1() / growth
        } else {
            kept
        };
        self.share(nodes) * self.appends_per_s() * self.append_bytes() * DAY_S * days_at_todays_rate
    }

    fn disk_bytes(&self, nodes: u32, days: f64) -> f64 {
        let replicas = self.share(nodes) * f64::from(self.load.partitions);
        let spare_bytes = (NODE_DISK_MIB + replicas * REPLICA_DISK_MIB) * MIB;
        (SPACE_AMPLIFICATION * self.log_bytes(nodes, days) + spare_bytes).ceil()
    }

    /// Finds by bisection when a node needs more than `disk_bytes`.
    fn days_until(&self, nodes: u32, disk_bytes: f64) -> Option<f64> {
        let is_full = |days| self.disk_bytes(nodes, days) > disk_bytes;
        let (mut early, mut late) = (0.0, 100.0 * YEAR_DAYS);
        while late - early > 1e-4 {
            let middle = f64::midpoint(early, late);
            if is_full(middle) { late = middle } else { early = middle }
        }
        is_full(late).then_some(early)
    }

    /// A majority is lost when one of its hosts fails while all its others are under repair.
    fn majority_loss(&self, nodes: u32) -> f64 {
        let Model { load, hosts, machine } = self;
        let copy_bytes_per_s = COPY_SHARE * machine.disk_bytes_per_s.min(hosts.network_bytes_per_s);
        let copy_days = self.log_bytes(nodes, YEAR_DAYS) / copy_bytes_per_s / DAY_S;
        let down = (hosts.failures_per_year * (hosts.repair_days + copy_days) / YEAR_DAYS).min(1.0);
        let majority = load.replicas / 2 + 1;
        let majorities_of = |count: u32| -> f64 {
            (0..majority).map(|taken| f64::from(count - taken) / f64::from(taken + 1)).product()
        };
        let sets =
            majorities_of(nodes).min(f64::from(load.partitions) * majorities_of(load.replicas));
        let losses = if hosts.one_host {
            1.0
        } else {
            sets * f64::from(majority) * down.powf(f64::from(majority - 1))
        };
        -(-hosts.failures_per_year * losses).exp_m1()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::super::args::PlanArgs;
    use super::*;

    const MACHINE: Machine = Machine {
        cores: 1.0 / BUSY_MAX,
        sync_ms: 0.5,
        disk_bytes_per_s: 1e8,
        append_us: [2.0, 32.0, 162.0],
        record_us: 8.0,
        byte_us: 0.0,
        read_ratio: 0.25,
        latency_ms: [1.0, 2.0],
        contention_ms: 10.0,
        tail_ratio: 3.0,
    };

    fn plan(flags: &str) -> Plan {
        let args = PlanArgs::try_parse_from(format!("plan {flags}").split(' ')).unwrap();
        Model { load: args.load, hosts: args.hosts, machine: MACHINE }.plan()
    }

    #[track_caller]
    fn assert_near(found: f64, expected: f64) {
        assert!((found / expected - 1.0).abs() < 0.01, "{found} is not {expected}");
    }

    #[test]
    fn the_scarcest_resource_sets_the_highest_rate() {
        for (flags, bottleneck, rate_max) in [
            ("-p 1 --record-bytes 100 --readers 0", "processor", 100_000.0),
            ("-p 1 --record-bytes 100 --readers 0 --one-host", "processor", 33_333.0),
            ("-p 4 --readers 12", "processor", 15_625.0),
            ("-p 64 --readers 0 --node-count 6", "processor", 25_000.0),
            ("-p 1 --record-bytes 1MB", "disk speed", 100.0),
            ("-p 1 --record-bytes 1MB --readers 23", "network", 50.0),
            ("-p 1 --round-trip-ms 500", "appends in flight", 512.0),
        ] {
            let plan = plan(&format!("--rate 1 {flags}"));
            assert_eq!(plan.bottleneck, bottleneck, "{flags}");
            assert_near(plan.rate_max, rate_max);
        }
    }

    #[test]
    fn latency_grows_with_the_rate_and_has_no_value_above_the_highest() {
        assert_near(plan("--rate 1 -p 1").p50_ms.unwrap(), 1.0 + 0.5 + 2.0 * 0.2 + 0.03);
        let at = |rate| plan(&format!("--rate {rate} -p 16 --node-count 3")).p50_ms;
        let latencies = [1, 1_000, 6_000, 19_990].map(|rate| at(rate).unwrap());
        assert!(latencies.is_sorted() && latencies[3] > 1_000.0, "{latencies:?}");
        assert_eq!(at(20_010), None);
    }

    #[test]
    fn nodes_are_added_until_the_load_fits_unless_that_does_not_help() {
        assert_eq!(plan("--rate 11800 -p 16").nodes, 3);
        assert_eq!(plan("--rate 11800 -p 16 --growth 100").nodes, 6);
        assert_eq!(plan("--rate 1 --record-bytes 1MB --retention 1d --disk-bytes 60GB").nodes, 6);
        let short = plan("--rate 1000000 -p 1 --disk-bytes 1TB --memory-bytes 1MB");
        assert_eq!((short.nodes, short.short_of), (3, vec!["processor", "disk space", "memory"]));
    }

    #[test]
    fn a_disk_fills_without_retention_or_with_growth() {
        let with = |flags| plan(&format!("--rate 10 --record-bytes 1MB -p 1 {flags}"));
        let day_bytes = 864e9 * SPACE_AMPLIFICATION;
        assert_near(with("--disk-bytes 10TB").days_until_full.unwrap(), 1e13 / day_bytes);
        assert_near(with("--retention 7d").disk_bytes, 7.0 * day_bytes);
        assert_eq!(with("--retention 7d").days_until_full, None);
        let doubling = with("--retention 1d --growth 100 --disk-bytes 10TB");
        assert_near(doubling.days_until_full.unwrap(), 365.0 * (1e13 / day_bytes).log2());
    }

    #[test]
    fn a_majority_is_lost_when_repairs_overlap() {
        let loss = |flags| plan(&format!("--rate 0.01 {flags}")).majority_loss_per_year;
        let down = 0.05 / 365.0;
        assert_near(loss("-r 1"), 0.0488);
        assert_near(loss("--one-host"), 0.0488);
        assert_near(loss("-r 3"), 3.0 * 0.05 * 2.0 * down);
        assert_near(loss("-r 5"), 5.0 * 0.05 * 6.0 * down * down);
        assert_near(loss("-p 1 --node-count 9"), loss("-r 3"));
    }
}
