//! The erased keys that manifests carry, which of them a restore must obey, and when their records
//! have left the store (docs/adr/0022-identity-of-topics.md).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use node_core::ids::TopicName;
use node_core::metadata::{MetadataState, salt_of_copies, salt_of_name};
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1::{ErasedKey, Manifest, RestorePlan};

/// The erased keys that the metadata knows, in the form that a manifest stores.
pub fn erased_keys(metadata: &MetadataState, open_ms: u64) -> impl Iterator<Item = ErasedKey> {
    let cluster_id = metadata.cluster_id().map(Bytes::from).unwrap_or_default();
    metadata.erased_keys().map(move |key| ErasedKey {
        id: key.id,
        topic_id: Bytes::copy_from_slice(key.salt.0.as_bytes()),
        partitions: key.partitions.unwrap_or(0),
        digest: Bytes::copy_from_slice(&key.digest.0),
        open_ms,
        cluster_id: cluster_id.clone(),
    })
}

/// Gives a plan's topics the erasures among `keys` that they must obey. `metadata` is the plan's.
/// All keys of one erasure must come in one call.
pub fn add_erasures(plan: &mut RestorePlan, metadata: &MetadataState, keys: &[ErasedKey]) {
    let cluster_id = metadata.cluster_id().map(Bytes::from).unwrap_or_default();
    let is_own = |key: &ErasedKey| key.cluster_id.is_empty() || key.cluster_id == cluster_id;
    let keys = keys.iter().filter(|_| !zoo::is(Bug::RestoreForgetsErasure));
    let mut by_salt = BTreeMap::<(&[u8], bool), Vec<_>>::new();
    for key in keys.clone() {
        by_salt.entry((&key.topic_id, key.partitions == 0)).or_default().push(key);
    }
    // An erasure's names have the id of its first topic, and the other topics follow.
    let firsts = BTreeSet::from_iter(keys.filter(|key| key.partitions == 0).map(|key| key.id));
    for topic in &mut plan.topics {
        let found = topic
            .topic
            .parse::<TopicName>()
            .ok()
            .and_then(|name| metadata.topics().get_key_value(&name));
        let Some((name, record)) = found else { continue };
        // The partitions know the topic's own erasures by their ids, so a key's later records stay.
        let own = by_salt.get(&(&topic.topic_id[..], false)).into_iter().flatten();
        topic.erasures.extend(own.filter(|key| is_own(key)).map(|key| (*key).clone()));
        topic.erasures.sort_by_key(|key| key.id);
        topic.erasures.dedup_by_key(|key| key.id);
        let real = topic.erasures.iter().filter(|key| key.digest.iter().any(|byte| *byte != 0));
        let reached =
            BTreeSet::from_iter(real.filter_map(|key| firsts.range(..=key.id).next_back()));
        let is_later = |key: &&&ErasedKey| {
            !is_own(key) || (key.id > metadata.erasure_id_last() && !reached.contains(&key.id))
        };
        let of_names = record.names(name).into_iter().map(salt_of_name);
        for salt in of_names.chain(record.config.origins().map(salt_of_copies)) {
            let named = by_salt.get(&(&salt.0.as_bytes()[..], true)).into_iter().flatten();
            topic.erasures_by_name.extend(named.filter(is_later).map(|key| (*key).clone()));
        }
        let identity = |key: &ErasedKey| (key.topic_id.clone(), key.digest.clone());
        topic.erasures_by_name.sort_by_key(identity);
        topic.erasures_by_name.dedup_by_key(|key| identity(key));
    }
}

/// Adds the metadata's keys to a manifest, and drops those that no restore can need any more.
pub(crate) fn carry(next: &mut Manifest, metadata: &MetadataState) {
    let all = std::mem::take(&mut next.erasures).into_iter();
    let all = all.chain(erased_keys(metadata, next.started_ms));
    let all = BTreeMap::from_iter(all.map(|key| ((key.id, key.topic_id.clone()), key)));
    let backup = metadata.backup();
    // Without a record, no collection says that an erasure has left the store.
    let stored_id_last = if backup.sequence > 0 { backup.erased_id_last } else { u64::MAX };
    let has_predecessor = backup.predecessors().next().is_some();
    let is_needed = |key: &ErasedKey| {
        key.open_ms >= next.since_ms || key.id > stored_id_last || has_predecessor
    };
    next.erasures = all.into_values().filter(is_needed).collect();
    next.erasure_id_last = metadata.erasure_id_last();
}

/// The id through which no object that `manifest` or a later one names has an erased record.
pub(crate) fn erased_id_last(manifest: &Manifest, latest: &Manifest) -> u64 {
    let chains = manifest.groups.iter().filter_map(|group| Some((group, group.chain.as_ref()?)));
    // Any group's chunk keeps a whole shared object.
    let shared = chains.clone().flat_map(|(_, chain)| &chain.chunks);
    let clean_ms =
        shared.filter_map(|chunk| chunk.shared_since_ms).fold(manifest.started_ms, u64::min);
    let later = latest.erasures.iter().filter(|key| key.open_ms >= clean_ms).map(|key| key.id - 1);
    let stale = chains.filter(|(group, chain)| chain.erased_id < group.erased_id);
    later.chain(stale.map(|(_, chain)| chain.erased_id)).fold(latest.erasure_id_last, u64::min)
}
