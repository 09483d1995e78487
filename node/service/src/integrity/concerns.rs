//! What the health check says of a node's jobs, repairs, erasures and cleaner.

use node_core::cluster_report::group_name;
use node_core::features::FeatureLevel;
use quipu_proto::peer::v1 as pb;

use node_partition::CleanError;
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

pub(crate) fn concerns(node: &ClusterNode) -> Vec<pb::Concern> {
    let metadata = node.metadata();
    let integrity = node.lifecycle();
    let mut concerns = Vec::new();
    let mut add = |trouble: &str, what: &str, mut items: Vec<String>, advice: &str| {
        let more = items.len().saturating_sub(limits::REPORTED_PARTITIONS_MAX);
        items.truncate(limits::REPORTED_PARTITIONS_MAX);
        items.extend((more > 0).then(|| format!("{more} more")));
        concerns.extend((!items.is_empty()).then(|| pb::Concern {
            trouble: trouble.to_owned(),
            is_warning: !matches!(trouble, "repaired" | "not_compacted"),
            what: format!("{what}: {}", items.join(", ")),
            advice: advice.to_owned(),
        }));
    };
    let advice = "remove the cause; the job runs again by itself";
    add("job_failing", "background jobs that keep failing", node.jobs().failing(), advice);
    if metadata.level() < FeatureLevel::BLOCKS {
        return concerns;
    }

    let advice = "start the nodes with its other replicas, then run `quipu verify TOPIC`";
    add("damaged", "a scrub could not repair", integrity.damage(), advice);

    let (count, last) = integrity.findings().repaired();
    let recent = last.filter(|last| last.elapsed() < limits::REPAIR_MENTIONED);
    let advice = "`quipu read _repairs` lists them; check the disk";
    add(
        "repaired",
        "damaged entries and blocks repaired",
        Vec::from_iter(recent.map(|_| count.to_string())),
        advice,
    );

    let overdue = integrity.overdue_erasures().iter().map(u64::to_string).collect();
    add(
        "erasure_overdue",
        "erasures that are overdue",
        overdue,
        "`quipu erasures` says what is missing",
    );

    let failure = Vec::from_iter(integrity.sweep_failure());
    add(
        "sweep_failed",
        "deleted records stay in the files",
        failure,
        "free disk space, or check the disk",
    );

    let stuck = node.registry().all().into_iter().filter_map(|replica| {
        let error = replica.partition()?.cleaner().clean_failure()?;
        let lasts =
            matches!(error, CleanError::Batch(_) | CleanError::NoSpace | CleanError::NoMemory);
        lasts.then(|| format!("{} ({error})", group_name(&metadata, replica.raft().group())))
    });
    let advice = "free disk space or memory, or trim the partition past a malformed batch";
    add("cleaner_failed", "partitions that can't be cleaned", stuck.collect(), advice);

    let old = metadata
        .topics()
        .iter()
        .filter(|(_, it)| it.config.cleanup.is_compact() && !it.config.compacts());
    let what = "topics that keep all records, because their policy is older than compaction";
    let advice = "set it again, as in `quipu topic set TOPIC cleanup.policy=compact`";
    add("not_compacted", what, old.map(|(name, _)| name.to_string()).collect(), advice);
    concerns
}
