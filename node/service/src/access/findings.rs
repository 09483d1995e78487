//! The security findings of the health check: what an unauthenticated client could do, and problems
//! with certificates, rules and advertised addresses.

use std::collections::BTreeMap;

use futures::future::join_all;
use node_core::access::{AUDIT_ID, Access, IssuedName, Rule};
use node_core::features::FeatureLevel;
use quipu_proto::peer::v1 as pb;

use super::{audit, background};
use crate::{RequestContext, listeners};
use node_oidc::{Issuer, Issuers};
use node_replica::cluster_node::ClusterNode;
use node_runtime::config::Security;
use node_runtime::limits;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The most rules that one finding names; the rest are only counted.
const RULES_NAMED_MAX: usize = 5;

/// The advice for certificate files that could not be reloaded.
const REFUSED_FILES: &str =
    "the certificates from before stay in use; correct the files before the node restarts";

/// The advice for a node with which a new TLS handshake fails.
const NO_TLS: &str = "give that node a certificate that every node's tls-authority trusts, before \
    open connections end; restart it only if it runs without TLS";

const ISSUER: &str = "the keys from before stay in use; check the issuer, and oidc-issuers";

/// Collects the findings of all reachable nodes, each with the ids of the nodes that report it. As
/// a side effect, each of these nodes refreshes its access tables.
pub async fn of_all(
    ctx: &RequestContext,
    cluster_node: &ClusterNode,
) -> Vec<(pb::Concern, Vec<u64>)> {
    let request = pb::InspectAccessRequest { cluster_id: background::cluster_id(cluster_node) };
    let links = background::others(cluster_node);
    let others = join_all(links.iter().map(|link| link.inspect_access(request.clone())));
    let (own, others) = futures::join!(of_node(ctx, cluster_node), others);
    let mut responses = Vec::from_iter(others.into_iter().flatten().chain([own]));
    responses.sort_by_key(|response| response.node_id);
    let mut all = BTreeMap::new();
    for response in responses {
        for concern in response.concerns {
            all.entry(concern.what.clone())
                .or_insert((concern, Vec::new()))
                .1
                .push(response.node_id);
        }
    }
    all.into_values().collect()
}

/// Refreshes this node's access tables, tries a new TLS handshake with each live node, and returns
/// this node's findings. All are warnings, except `open`: a security mode other than `closed`.
pub async fn of_node(
    ctx: &RequestContext,
    cluster_node: &ClusterNode,
) -> pb::InspectAccessResponse {
    futures::join!(
        background::confirm(ctx, cluster_node),
        ctx.acceptor.probe(live_addresses(cluster_node))
    );
    let mut concerns = Vec::new();
    let mut add = |kind: &str, what: &str, advice: &str| {
        let what = what.into();
        let advice = advice.into();
        let is_warning = kind != "open";
        concerns.push(pb::Concern { trouble: kind.into(), is_warning, what, advice });
    };
    let open = match ctx.security_mode() {
        Security::Off | Security::Offer => Some("read, append and delete all, and act as a node"),
        Security::Require => Some("read and take over the connections of clients without TLS"),
        Security::Closed => None,
    };
    if let Some(open) = open {
        let what = format!("security={}, so anyone on the network can {open}", ctx.security_mode());
        add("open", &what, "see docs/operating/security.md");
    }
    if let Some(keyring) = &ctx.acceptor.keyring {
        for fault in keyring.faults() {
            add("certificate", &fault.to_string(), REFUSED_FILES);
        }
        for (file, certificate) in keyring.in_use() {
            if let Some(end) = expiry(certificate.ends_ms, cluster_node.clock().now_ms()) {
                let what = format!("the certificate of {certificate} in {} {end}", file.display());
                add("certificate", &what, "replace its file; no restart is needed");
            }
        }
    }
    for what in ctx.issuers.all().iter().filter_map(Issuer::trouble) {
        add("issuer", &what, ISSUER);
    }
    for (what, advice) in listeners::problems(ctx, cluster_node) {
        add("address", &what, advice);
    }
    let metadata = cluster_node.metadata();
    if ctx.security_mode() > Security::Off
        && let Some(what) = ineffective_rules(metadata.access(), &ctx.issuers)
    {
        add("ineffective_rule", &what, "add the user, or correct the rule with `quipu acl`");
    }
    for (_, node) in metadata.members() {
        if let Some(why) = ctx.acceptor.tls_error_with(node.address.as_ref()) {
            let what = format!("there is no TLS to node {}: {why}", node.label);
            add("no_tls", &what, NO_TLS);
        }
    }
    if ctx.security_mode() > Security::Off {
        if metadata.level() < FeatureLevel::ACCESS {
            add("no_audit", "there are no users and no audit yet", "run `quipu upgrade finalize`");
        }
        if metadata.topics().get(&audit::topic_name()).is_some_and(|topic| topic.id != AUDIT_ID) {
            add("no_audit", "another topic has the name _audit", "copy it, and delete it");
        }
    }
    concerns.extend(crate::transactions::concerns(cluster_node));
    concerns.extend(crate::integrity::concerns(cluster_node));
    concerns.extend(crate::backup::concerns(cluster_node));
    concerns.extend(cluster_node.balancer_concerns());
    pb::InspectAccessResponse { node_id: cluster_node.label().0, concerns }
}

/// Returns the addresses of the other live nodes.
fn live_addresses(cluster_node: &ClusterNode) -> Vec<String> {
    let metadata = cluster_node.metadata();
    let others = metadata
        .members()
        .filter(|(id, _)| *id != cluster_node.me() && cluster_node.liveness().is_alive(*id));
    others.map(|(_, node)| String::from(AsRef::<str>::as_ref(&node.address))).collect()
}

/// Describes a certificate's expiry. Returns `None` if it is too far off for a warning.
fn expiry(ends_ms: u64, now_ms: u64) -> Option<String> {
    match ends_ms.saturating_sub(now_ms).div_ceil(DAY_MS) {
        0 => Some("has ended".to_owned()),
        days if days <= limits::CERTIFICATE_WARNING_DAYS => {
            Some(format!("ends within {days} days"))
        }
        _ => None,
    }
}

/// Describes the rules that can never apply. Deny rules come first, because an ineffective one
/// leaves access open.
fn ineffective_rules(access: &Access, issuers: &Issuers) -> Option<String> {
    let unknown_issuer = |rule: &Rule| {
        let name = IssuedName::parse(&rule.user)?.issuer();
        issuers.named(name).is_none().then(|| format!("oidc-issuers has no issuer {name}"))
    };
    let why = |rule| unknown_issuer(rule).or_else(|| access.why_ineffective(rule));
    let found = access.rules().filter_map(|rule| Some((rule, why(rule)?)));
    let mut found = Vec::from_iter(found);
    found.sort_by_key(|(rule, _)| rule.allows);
    let named = found.iter().take(RULES_NAMED_MAX).map(|(rule, why)| format!("`{rule}` ({why})"));
    let named = Vec::from_iter(named).join(", ");
    (!found.is_empty()).then(|| format!("{} of the permissions never apply: {named}", found.len()))
}
