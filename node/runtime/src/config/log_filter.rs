//! Parses the setting `log-level` into a filter of log events.
//!
//! Not here: where the events go (`telemetry.rs`).

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, ParseError};

/// Crate names that may appear in a filter without a level, which enables all their events. Any
/// other bare word is a typo: `EnvFilter` would treat it as a module name and log nothing.
const CRATES: [&str; 31] = [
    "axum",
    "h2",
    "hyper",
    "hyper_util",
    "mio",
    "node",
    "node_archive",
    "node_cluster",
    "node_coordinator",
    "node_core",
    "node_gateway",
    "node_grpc",
    "node_http",
    "node_kafka",
    "node_lifecycle",
    "node_liveness",
    "node_partition",
    "node_raft",
    "node_replica",
    "node_runtime",
    "node_service",
    "node_storage",
    "openraft",
    "quipu_batch",
    "quipu_client",
    "quipu_proto",
    "quipud",
    "tokio",
    "tokio_util",
    "tonic",
    "tower",
];

/// Module paths that existing filters may name, and the current path of each. `node` alone needs no
/// entry: `EnvFilter` matches targets by prefix.
const MOVED_MODULES: [(&str, &str); 30] = [
    ("node::config", "node_runtime::config"),
    ("node::edge", "node_grpc"),
    ("node::env", "node_runtime::env"),
    ("node::formation", "node_replica::bootstrap"),
    ("node::gate", "node_service::acceptor"),
    ("node::http", "node_runtime::http"),
    ("node::kafka", "node_kafka"),
    ("node::levels", "node_replica::levels"),
    ("node::liveness::beats", "node_replica::liveness::heartbeats"),
    ("node::liveness::tend", "node_replica::liveness::failover"),
    ("node::liveness", "node_replica::liveness"),
    ("node::member::upkeep", "node_replica::cluster_node::maintenance"),
    ("node::member", "node_replica::cluster_node"),
    ("node::partition", "node_replica::partition"),
    // BEFORE `node::peer`, which is its prefix.
    ("node::peer_server", "node_grpc::peer_server"),
    ("node::peer", "node_raft::peer"),
    ("node::raft", "node_raft"),
    ("node::service", "node_service"),
    ("node::storage", "node_storage"),
    ("node::tables", "node_replica::tables"),
    // AFTER the entries that lead to these paths.
    ("node_replica::archive", "node_partition::archive"),
    ("node_replica::cluster_node::backup", "node_archive"),
    ("node_replica::cluster_node::coordinators", "node_coordinator::groups"),
    ("node_replica::cluster_node::transactions", "node_coordinator::transactions"),
    ("node_replica::cluster_node::upkeep", "node_lifecycle"),
    ("node_replica::cluster_node::", "node_cluster::"),
    ("node_replica::linearize", "node_liveness::linearize"),
    ("node_replica::liveness", "node_liveness"),
    ("node_replica::partition", "node_partition"),
    ("node_replica::tables", "node_cluster::tables"),
];

/// Targets that were split into crates. A directive for such a target selects those too.
const SPLIT_TARGETS: [(&str, &[&str]); 3] = [
    ("node_replica", &["node_liveness", "node_partition"]),
    ("node_replica", &CRATES_OF_CLUSTER_NODE),
    ("node_replica::cluster_node", &CRATES_OF_CLUSTER_NODE),
];
const CRATES_OF_CLUSTER_NODE: [&str; 4] =
    ["node_archive", "node_cluster", "node_coordinator", "node_lifecycle"];

#[derive(Debug, thiserror::Error)]
pub enum LogFilterError {
    #[error(transparent)]
    Syntax(#[from] ParseError),
    /// A bare word that is neither a level nor a crate, and would match no event.
    #[error("`{0}` is no level")]
    NoLevel(String),
}

/// Targets that are silenced: errors that openraft also returns to its caller (every message to a
/// closed replica), and every failed heartbeat and append. The node logs what an operator needs of
/// these itself.
const LEFT_OUT: [&str; 4] = [
    "openraft::raft::=off",
    "openraft::core::heartbeat=off",
    "openraft::replication=error",
    "openraft::engine::handler::replication_handler=error",
];

/// Parses a filter in the syntax of `EnvFilter`, but rejects invalid parts instead of ignoring
/// them.
///
/// openraft logs sixty lines at level info for each election of each group. Unless the filter names
/// openraft, only some of its warnings and errors are kept.
pub fn log_filter(level: &str) -> Result<EnvFilter, LogFilterError> {
    for word in level.split(',').map(str::trim).filter(|word| !word.contains(['=', '[', '{'])) {
        let first = word.split("::").next().unwrap_or(word);
        if word.parse::<LevelFilter>().is_err() && !CRATES.contains(&first) {
            return Err(LogFilterError::NoLevel(word.to_owned()));
        }
    }
    let level =
        MOVED_MODULES.iter().fold(level.to_owned(), |level, (old, new)| level.replace(old, new));
    let level = with_split_targets(&level);
    if level.contains("openraft") || level.trim() == "off" {
        return Ok(EnvFilter::builder().parse(level)?);
    }
    let most = if level.trim() == "error" { "error" } else { "warn" };
    let left_out = LEFT_OUT.join(",");
    Ok(EnvFilter::builder().parse(format!("openraft={most},{left_out},{level}"))?)
}

/// The added directives come first, so that one which names such a crate replaces them.
fn with_split_targets(filter: &str) -> String {
    let mut added = String::new();
    for (split, crates) in SPLIT_TARGETS {
        for directive in filter.split(',').map(str::trim) {
            let (target, level) =
                directive.split_at(directive.find('=').unwrap_or(directive.len()));
            if target == split {
                added.extend(crates.iter().map(|name| format!("{name}{level},")));
            }
        }
    }
    added + filter
}

#[cfg(test)]
mod tests {
    use super::log_filter as filter;

    #[test]
    fn a_filter_with_one_bad_part_is_refused_whole() {
        assert!(filter("info,node=debug").is_ok());
        assert!(filter("info,node=loud").is_err());
    }

    #[test]
    fn a_word_that_is_neither_a_level_nor_a_module_is_refused() {
        for typo in ["warning", "information", "info,warning", "verbose", "debug,nodes"] {
            let refused = filter(typo).expect_err(typo).to_string();
            assert!(refused.contains("is no level"), "{refused}");
        }
        for meant in ["WARN", "3", "off", "node", "info,node::raft", "warn,[span{a=b}]=debug"] {
            assert!(filter(meant).is_ok(), "{meant}");
        }
    }

    #[test]
    fn a_module_path_of_an_earlier_release_selects_the_same_code() {
        let text = filter("warn,node::storage::segments=debug,node::peer_server=trace");
        let text = text.expect("well-formed").to_string();
        assert!(text.contains("node_storage::segments=debug"), "{text}");
        assert!(text.contains("node_grpc::peer_server=trace"), "{text}");
    }

    #[test]
    fn a_filter_for_the_replica_crate_selects_the_crates_that_have_left_it() {
        let text = filter("warn,node_replica=debug,node::liveness=trace").expect("well-formed");
        let text = text.to_string();
        for directive in [
            "node_replica=debug",
            "node_archive=debug",
            "node_partition=debug",
            "node_liveness=trace",
        ] {
            assert!(text.contains(directive), "{text}");
        }
        assert!(!text.contains("node_liveness=debug"), "{text}");
    }

    #[test]
    fn openraft_is_quiet_unless_it_is_named() {
        let text_of = |level| filter(level).expect("well-formed").to_string();
        assert!(text_of("debug").ends_with("openraft=warn,debug"), "{}", text_of("debug"));
        assert!(text_of("error").ends_with("openraft=error,error"), "{}", text_of("error"));
        assert_eq!(text_of("info,openraft=debug"), "openraft=debug,info");
        assert_eq!(text_of("off"), "off");
    }
}
