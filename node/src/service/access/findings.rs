//! What health says of security: what anyone on the network could do, and what is wrong with
//! certificates.

use std::collections::BTreeMap;

use futures::future::join_all;
use node_core::access::AUDIT_ID;
use node_core::features::FeatureLevel;
use quipu_proto::peer::v1 as pb;

use super::{audit, upkeep};
use crate::config::Security;
use crate::limits;
use crate::member::Member;
use crate::service::Door;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Those of all nodes that answer, each with the nodes that say it. Asking also makes each bring
/// its tables up to date.
pub(crate) async fn of_all(door: &Door, member: &Member) -> Vec<(pb::Concern, Vec<u64>)> {
    let request = pb::InspectAccessRequest { cluster_id: upkeep::cluster_id(member) };
    let links = upkeep::others(member);
    let others = join_all(links.iter().map(|link| link.inspect_access(request.clone())));
    let (own, others) = futures::join!(of_node(door, member), others);
    let mut answers = Vec::from_iter(others.into_iter().flatten().chain([own]));
    answers.sort_by_key(|answer| answer.node_id);
    let mut all = BTreeMap::new();
    for answer in answers {
        for concern in answer.concerns {
            all.entry(concern.what.clone()).or_insert((concern, Vec::new())).1.push(answer.node_id);
        }
    }
    all.into_values().collect()
}

/// Those of this node, after it has brought its tables up to date.
pub(crate) async fn of_node(door: &Door, member: &Member) -> pb::InspectAccessResponse {
    upkeep::confirm(door, member).await;
    let mut concerns = Vec::new();
    let mut add = |trouble: &str, what: &str, advice: &str| {
        let (what, advice, is_warning) = (what.into(), advice.into(), trouble != "open");
        concerns.push(pb::Concern { trouble: trouble.into(), is_warning, what, advice });
    };
    let open = match door.step() {
        Security::Off | Security::Offer => Some("read, append and delete all, and act as a node"),
        Security::Require => Some("read and take over the connections of clients without TLS"),
        Security::Closed => None,
    };
    if let Some(open) = open {
        let what = format!("security={}, so anyone on the network can {open}", door.step());
        add("open", &what, "see docs/operating/security.md");
    }
    if let Err(why) = door.gate.check_own() {
        add("certificate", &why, "correct the files of TLS");
    }
    if let Some(first) = door.gate.keyring.as_ref().and_then(|keyring| keyring.first_to_end()) {
        let days = first.ends_ms.saturating_sub(member.clock().now_ms()).div_ceil(DAY_MS);
        if days <= limits::CERTIFICATE_WARNING_DAYS {
            let what = format!("the certificate of {first} ends within {days} days");
            add("certificate", &what, "replace its file; no restart is needed");
        }
    }
    let metadata = member.metadata();
    for (_, node) in metadata.members() {
        if let Some(why) = door.gate.trouble_with(node.address.as_ref()) {
            let what = format!("there is no TLS to node {}: {why}", node.label);
            add("no_tls", &what, "give that node a trusted certificate and restart it");
        }
    }
    if door.step() > Security::Off {
        if metadata.level() < FeatureLevel::ACCESS {
            add("no_audit", "there are no users and no audit yet", "run `quipu upgrade finalize`");
        }
        if metadata.topics().get(&audit::topic_name()).is_some_and(|it| it.id != AUDIT_ID) {
            add("no_audit", "another topic has the name _audit", "copy it, and delete it");
        }
    }
    pb::InspectAccessResponse { node_id: member.label().0, concerns }
}
