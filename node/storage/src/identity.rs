//! The identity of a data directory: node UUID, label, cluster, feature level and store format.
//!
//! A node is identified by its disk. The UUID is created with the directory and stays with it, so a
//! replaced disk is a new node with new replica ids, and reusing a label cannot impersonate another
//! node. The identity is written to the store before any data, so data never exists without it.

use bytes::Bytes;
use node_core::codec::{DecodeError, Reader, Writer};
use node_core::features::{FeatureLevel, FeatureRange};
use node_core::ids::{ClusterId, NodeLabel, NodeUuid};

use super::error::ADVICE_STORE;
use super::{
    Durability, Engine, KeyRange, ScanLimit, Space, StorageError, WriteBatch, keys, sealed,
};

/// Format version of the whole store: its key spaces and key layout.
pub const STORE_FORMAT: u32 = 1;

/// The identity record without a feature level, as release 0.1 writes it.
const IDENTITY_VERSION_FIRST: u8 = 1;
/// The identity record with a feature level. Release 0.1 rejects it, which prevents a downgrade.
const IDENTITY_VERSION_LEVELS: u8 = 2;
const STORE_FORMAT_VERSION: u8 = 1;

/// The identity of an open store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Identifies this data directory permanently.
    pub node: NodeUuid,
    /// The node id that operators use.
    pub label: NodeLabel,
    /// The node's cluster; `None` until the node has bootstrapped or joined one.
    pub cluster: Option<ClusterId>,
    /// The highest finalized feature level of the cluster that this node has seen.
    pub level: FeatureLevel,
}

/// What a starting node expects of its directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpectedIdentity {
    /// From `--node-id`.
    pub label: NodeLabel,
    /// The cluster that the node must belong to; `None` accepts the one in the directory.
    pub cluster: Option<ClusterId>,
    /// The UUID for a new node. Used only if the directory is empty.
    pub uuid_if_new: NodeUuid,
    /// The feature levels that this build supports.
    pub levels: FeatureRange,
}

/// Why this node may not use a data directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The disk holds another cluster's data.
    #[error(
        "this data directory belongs to cluster {found}, not to {expected}; give the node \
        another --data-dir, or empty this one if its data is no longer needed"
    )]
    OtherCluster { found: ClusterId, expected: ClusterId },
    /// The disk holds another node's data.
    #[error(
        "this data directory belongs to node {found}, not to node {given}; start it with \
        --node-id {found}, or give node {given} another --data-dir"
    )]
    OtherLabel { found: NodeLabel, given: NodeLabel },
    /// The cluster has finalized a feature level that this build does not support.
    #[error(
        "this node's cluster has finalized feature level {finalized}, and this build speaks \
        {supported_levels}; start the node with a build that speaks it, nothing was changed"
    )]
    LevelNotSupported { finalized: FeatureLevel, supported_levels: FeatureRange },
    /// The store could not be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl NodeIdentity {
    /// Reads the store's identity, or writes and syncs a new one if the store is empty. A mismatch
    /// with `expected` returns an error and changes nothing.
    pub fn open(engine: &dyn Engine, expected: ExpectedIdentity) -> Result<Self, IdentityError> {
        let format_found = check_format(engine)?;
        let key = keys::node_identity();
        let Some(value) = engine.get(Space::State, &key)? else {
            if format_found {
                return Err(damaged("it has a format but no identity".to_owned()).into());
            }
            return Ok(Self::create(engine, expected)?);
        };
        let sealed = sealed::open(&key, value).map_err(|found| damaged(found.to_string()))?;
        let identity = Self::decode(sealed)?;
        if identity.label != expected.label {
            return Err(IdentityError::OtherLabel { found: identity.label, given: expected.label });
        }
        if !expected.levels.contains(identity.level) {
            return Err(IdentityError::LevelNotSupported {
                finalized: identity.level,
                supported_levels: expected.levels,
            });
        }
        // The node may have crashed in the middle of `raise_level`.
        engine.reach_level(identity.level)?;
        match (identity.cluster, expected.cluster) {
            (Some(found), Some(expected)) if found != expected => {
                Err(IdentityError::OtherCluster { found, expected })
            }
            (None, Some(cluster)) => identity.adopt(engine, cluster),
            _ => Ok(identity),
        }
    }

    /// Makes this node a permanent member of `cluster`, and syncs that before it returns. Fails if
    /// the node already belongs to another cluster.
    pub fn adopt(self, engine: &dyn Engine, cluster: ClusterId) -> Result<Self, IdentityError> {
        match self.cluster {
            Some(found) if found == cluster => return Ok(self),
            Some(found) => {
                return Err(IdentityError::OtherCluster { found, expected: cluster });
            }
            None => {}
        }
        let identity = Self { cluster: Some(cluster), ..self };
        identity.persist(engine)?;
        Ok(identity)
    }

    /// Stores and syncs the cluster's feature level. From then on, builds that do not support the
    /// level refuse to open this store.
    pub fn raise_level(
        self,
        engine: &dyn Engine,
        level: FeatureLevel,
    ) -> Result<Self, StorageError> {
        if level <= self.level {
            return Ok(self);
        }
        let identity = Self { level, ..self };
        identity.persist(engine)?;
        // AFTER the identity is synced, which keeps older builds from misreading the new formats.
        engine.reach_level(level)?;
        Ok(identity)
    }

    fn persist(&self, engine: &dyn Engine) -> Result<(), StorageError> {
        let mut batch = WriteBatch::new();
        self.put(&mut batch);
        engine.write(batch, Durability::Synced)
    }

    fn create(engine: &dyn Engine, expected: ExpectedIdentity) -> Result<Self, StorageError> {
        let ExpectedIdentity { label, cluster, uuid_if_new: node, levels } = expected;
        // A build that no longer supports the first levels starts at its lowest one.
        let identity = Self { node, label, cluster, level: levels.min };
        let mut batch = WriteBatch::new();
        let key = keys::store_format();
        let format = sealed::seal(&key, STORE_FORMAT_VERSION, &STORE_FORMAT.to_be_bytes());
        batch.put(Space::State, key, format);
        identity.put(&mut batch);
        engine.write(batch, Durability::Synced)?;
        Ok(identity)
    }

    /// Adds a write of this identity to `batch`.
    pub fn put(&self, batch: &mut WriteBatch) {
        let key = keys::node_identity();
        let mut writer = Writer::with_capacity(41);
        self.node.write(&mut writer);
        self.label.write(&mut writer);
        writer.option(self.cluster, |writer, cluster| cluster.write(writer));
        let has_level = self.level > FeatureLevel::FIRST;
        if has_level {
            self.level.write(&mut writer);
        }
        let version = if has_level { IDENTITY_VERSION_LEVELS } else { IDENTITY_VERSION_FIRST };
        let value = sealed::seal(&key, version, &writer.finish());
        batch.put(Space::State, key, value);
    }

    fn decode(sealed: sealed::Sealed) -> Result<Self, StorageError> {
        let has_level = match sealed.version {
            IDENTITY_VERSION_FIRST => false,
            IDENTITY_VERSION_LEVELS => true,
            newer => {
                return Err(StorageError::NewerFormat {
                    found: newer.into(),
                    supported: IDENTITY_VERSION_LEVELS.into(),
                });
            }
        };
        let read = |body: Bytes| -> Result<Self, DecodeError> {
            let mut reader = Reader::new("node identity", body);
            let node = NodeUuid::read(&mut reader)?;
            let label = NodeLabel::read(&mut reader)?;
            let cluster = reader.option(ClusterId::read)?;
            let level =
                if has_level { FeatureLevel::read(&mut reader)? } else { FeatureLevel::FIRST };
            reader.finish()?;
            Ok(Self { node, label, cluster, level })
        };
        read(sealed.body).map_err(|error| damaged(error.to_string()))
    }
}

/// Checks that this build can read the store's format. Returns `false` if the store is empty.
fn check_format(engine: &dyn Engine) -> Result<bool, StorageError> {
    let key = keys::store_format();
    let Some(value) = engine.get(Space::State, &key)? else {
        let everything = KeyRange { start: Bytes::new(), end: Bytes::from_static(&[0xff; 16]) };
        for space in [Space::State, Space::Log] {
            if !engine.scan(space, &everything, ScanLimit::items(1))?.is_empty() {
                return Err(damaged("it has data but no format".to_owned()));
            }
        }
        return Ok(false);
    };
    let sealed = sealed::open(&key, value).map_err(|found| damaged(found.to_string()))?;
    let found = <[u8; 4]>::try_from(sealed.body.as_ref()).map(u32::from_be_bytes);
    let found = found.map_err(|_| damaged("its format is not a number".to_owned()))?;
    if sealed.version != STORE_FORMAT_VERSION || found != STORE_FORMAT {
        return Err(StorageError::NewerFormat { found, supported: STORE_FORMAT });
    }
    Ok(true)
}

fn damaged(what: String) -> StorageError {
    StorageError::Damaged { what: format!("the store's identity: {what}"), advice: ADVICE_STORE }
}

#[cfg(test)]
mod tests {
    use node_core::features::SUPPORTED;
    use node_core::ids::GroupId;
    use uuid::Uuid;

    use super::*;
    use crate::memory::{Damage, MemoryEngine};

    fn expected(label: u64, cluster: Option<u128>, uuid: u128) -> ExpectedIdentity {
        ExpectedIdentity {
            label: NodeLabel(label),
            cluster: cluster.map(|id| ClusterId(Uuid::from_u128(id))),
            uuid_if_new: NodeUuid(Uuid::from_u128(uuid)),
            levels: SUPPORTED,
        }
    }

    #[test]
    fn the_uuid_of_the_first_start_stays() {
        let engine = MemoryEngine::new();
        let first = NodeIdentity::open(&engine, expected(1, None, 11)).expect("empty store");
        engine.power_cut(0);
        let second = NodeIdentity::open(&engine, expected(1, None, 22)).expect("same node");
        assert_eq!(first, second);
        assert_eq!(second.node.0, Uuid::from_u128(11));
    }

    #[test]
    fn an_adopted_cluster_stays_and_another_is_refused() {
        let engine = MemoryEngine::new();
        let fresh = NodeIdentity::open(&engine, expected(1, None, 11)).expect("empty store");
        let cluster = ClusterId(Uuid::from_u128(5));
        let member = fresh.adopt(&engine, cluster).expect("first cluster");
        engine.power_cut(0);

        let again = NodeIdentity::open(&engine, expected(1, None, 0)).expect("same node");
        assert_eq!(again, member);
        let other = ClusterId(Uuid::from_u128(6));
        let refused = IdentityError::OtherCluster { found: cluster, expected: other };
        assert_eq!(again.adopt(&engine, other), Err(refused.clone()));
        assert_eq!(NodeIdentity::open(&engine, expected(1, Some(6), 0)), Err(refused));
    }

    #[test]
    fn a_build_without_the_finalized_level_is_rejected_with_the_reason() {
        let engine = MemoryEngine::new();
        let fresh = NodeIdentity::open(&engine, expected(1, None, 11)).expect("empty store");
        let raised = fresh.raise_level(&engine, FeatureLevel(2)).expect("memory");
        engine.power_cut(0);
        assert_eq!(NodeIdentity::open(&engine, expected(1, None, 0)), Ok(raised));

        let old = ExpectedIdentity { levels: FeatureRange::FIRST, ..expected(1, None, 0) };
        let refused = NodeIdentity::open(&engine, old).expect_err("too old");
        let words = "finalized feature level 2, and this build speaks 1;";
        assert!(refused.to_string().contains(words), "{refused}");
        assert_eq!(NodeIdentity::open(&engine, expected(1, None, 0)), Ok(raised));
    }

    #[test]
    fn an_identity_of_the_first_level_has_the_bytes_of_the_first_release() {
        let engine = MemoryEngine::new();
        NodeIdentity::open(&engine, expected(1, None, 11)).expect("empty store");
        let key = keys::node_identity();
        let value = engine.get(Space::State, &key).expect("memory").expect("written");
        let sealed = sealed::open(&key, value).expect("whole");
        assert_eq!((sealed.version, sealed.body.len()), (1, 16 + 8 + 1));
    }

    #[test]
    fn another_label_is_rejected_with_advice() {
        let engine = MemoryEngine::new();
        NodeIdentity::open(&engine, expected(1, None, 11)).expect("empty store");
        let refused = NodeIdentity::open(&engine, expected(2, None, 0)).expect_err("node 1's");
        assert!(refused.to_string().contains("start it with --node-id 1"), "{refused}");
    }

    #[test]
    fn data_without_an_identity_is_not_taken_over() {
        let engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        batch.put(Space::Log, keys::log_entry(GroupId(1), 1), Bytes::from_static(b"entry"));
        engine.write(batch, Durability::Synced).expect("memory");
        let refused = NodeIdentity::open(&engine, expected(1, None, 11)).expect_err("not empty");
        assert!(matches!(refused, IdentityError::Storage(StorageError::Damaged { .. })));
    }

    #[test]
    fn a_damaged_identity_is_refused() {
        let engine = MemoryEngine::new();
        NodeIdentity::open(&engine, expected(1, None, 11)).expect("empty store");
        assert!(engine.damage(Space::State, &keys::node_identity(), Damage::FlipBit { bit: 99 }));
        let refused = NodeIdentity::open(&engine, expected(1, None, 0)).expect_err("damaged");
        assert!(matches!(refused, IdentityError::Storage(StorageError::Damaged { .. })));
    }

    #[test]
    fn a_store_of_a_newer_format_is_left_alone() {
        let engine = MemoryEngine::new();
        NodeIdentity::open(&engine, expected(1, None, 11)).expect("empty store");
        let key = keys::store_format();
        let mut batch = WriteBatch::new();
        let newer = sealed::seal(&key, STORE_FORMAT_VERSION, &(STORE_FORMAT + 1).to_be_bytes());
        batch.put(Space::State, key, newer);
        engine.write(batch, Durability::Synced).expect("memory");
        let refused = NodeIdentity::open(&engine, expected(1, None, 0)).expect_err("newer");
        let newer = StorageError::NewerFormat { found: STORE_FORMAT + 1, supported: STORE_FORMAT };
        assert_eq!(refused, newer.into());
    }
}
