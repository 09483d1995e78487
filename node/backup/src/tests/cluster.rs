//! A stand-in for a cluster: the real metadata, logs in memory, and a clock that ticks with each
//! step. Each partition's entries go into objects of their own, so that one can be lost alone.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Bytes;
use node_core::features::SUPPORTED;
use node_core::ids::{ClusterId, GroupId, NodeLabel, NodeUuid, NodeVersion, TopicId, TopicName};
use node_core::metadata::{
    BackupChange, BackupCommand, Bootstrap, CreateTopic, Erase, EraseRelatives, ErasureReport,
    MetadataCommand, MetadataState, NodeSpec, salt_of_name,
};
use node_core::partition::KeyDigest;
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use node_objects::Store;
use quipu_proto::peer::v1::{Chain, GroupBackup, Manifest};
use uuid::Uuid;

use crate::{
    Backup, Deletion, Ended, Entry, ObjectWriter, Verified, begin_round, encode_chunk, end_round,
    needs_deletions,
};

const NODE: NodeUuid = NodeUuid(Uuid::from_u128(1));

pub(super) struct Cluster {
    pub backup: Backup,
    pub latest: Manifest,
    /// For the next round.
    pub scrubbed: Option<Verified>,
    folder: tempfile::TempDir,
    metadata: MetadataState,
    logs: BTreeMap<u32, Vec<Entry>>,
    now_ms: u64,
    pub(super) deletions: Vec<Deletion>,
    /// The groups that rounds miss, whose next chain has a gap, and that get a new base.
    stalled: BTreeSet<u32>,
    purged: BTreeSet<u32>,
    rebased: BTreeSet<u32>,
}

impl Cluster {
    /// Its first backup is complete.
    pub(super) async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let cluster_id = ClusterId(Uuid::from_u128(7));
        let url = folder.path().to_str().unwrap().to_owned();
        let mut cluster = Self {
            backup: Backup::new(Store::new(node_objects::open(&url).unwrap()), cluster_id),
            latest: Manifest::default(),
            scrubbed: None,
            folder,
            metadata: MetadataState::default(),
            logs: BTreeMap::new(),
            now_ms: 1_000,
            deletions: Vec::new(),
            stalled: BTreeSet::new(),
            purged: BTreeSet::new(),
            rebased: BTreeSet::new(),
        };
        let version = NodeVersion::announced("0.4.0", SUPPORTED).unwrap();
        let address = "127.0.0.1:1".parse().unwrap();
        let members = vec![NodeSpec { uuid: NODE, label: NodeLabel(1), address, version }];
        cluster.apply(MetadataCommand::Bootstrap(Bootstrap {
            cluster_id,
            members,
            coordinators: 1,
        }));
        cluster.apply(MetadataCommand::FinalizeLevel { level: SUPPORTED.max });
        cluster.record(BackupChange::Begin { url, has_predecessor: false });
        cluster.round().await;
        cluster.round().await;
        cluster
    }

    pub(super) fn tick(&mut self) -> u64 {
        self.now_ms += 2;
        self.now_ms
    }

    pub(super) fn create(&mut self, topic: &str) {
        let create = CreateTopic {
            name: name(topic),
            id: TopicId(Uuid::from_u128(self.now_ms.into())),
            partitions: 1,
            replication_factor: 1,
            config: Default::default(),
            time: EntryTime::from_ms(self.now_ms),
        };
        self.apply(MetadataCommand::CreateTopic(create));
    }

    /// Returns the time of the deletion.
    pub(super) fn delete(&mut self, topic: &str) -> u64 {
        let id = self.metadata.topics()[&name(topic)].id;
        let group = GroupId(self.group(topic));
        self.apply(MetadataCommand::DeleteTopic { name: name(topic), id });
        let time_ms = self.now_ms;
        self.deletions.push(Deletion { topic: topic.to_owned(), time_ms });
        let gone =
            self.metadata.groups()[&group].retiring.iter().map(|replica| replica.id).collect();
        self.apply(MetadataCommand::ReplicasSettled { group, gone });
        time_ms
    }

    pub(super) fn append(&mut self, topic: &str) {
        self.push(self.group(topic), "a record".into());
    }

    pub(super) fn erase(&mut self, topic: &str) {
        let topic_id = self.metadata.topics()[&name(topic)].id;
        let salt = salt_of_name(&name(topic));
        let key = KeyDigest::of(topic_id, b"ada");
        let erase = Erase {
            topic: name(topic),
            topic_id,
            partitions: 1,
            key,
            requested_ms: 0,
            within_ms: 0,
        };
        let names = vec![(salt, KeyDigest::of(salt, b"ada"))];
        let originals = EraseRelatives { requests: vec![erase], names };
        self.apply(MetadataCommand::EraseEverywhere(vec![originals]));
    }

    pub(super) fn complete_erasures(&mut self) {
        let ids = Vec::from_iter(self.metadata.open_erasures().map(|(id, _)| id));
        for swept_after in [None, Some(u64::MAX)] {
            let report = ErasureReport { node: NODE, time_ms: 1, swept_after, ids: ids.clone() };
            self.apply(MetadataCommand::ReportErasures(report));
        }
        let sequence = self.latest.sequence;
        let erasure_id_last = self.latest.erasure_id_last;
        self.record(BackupChange::Round { sequence, erasure_id_last, status: Bytes::new() });
    }

    pub(super) fn url(&self) -> &str {
        self.folder.path().to_str().unwrap()
    }

    /// As the topic's leader reports a segment that it can't copy from another folder.
    pub(super) fn set_lost_with_source(&mut self, topic: &str, is_lost: bool) {
        let group = self.latest.groups.iter_mut().find(|group| group.topic == topic).unwrap();
        (group.is_copying, group.lost) = (is_lost, Vec::from_iter(is_lost.then(Bytes::new)));
    }

    pub(super) fn stall(&mut self, topic: &str) {
        self.stalled.insert(self.group(topic));
    }

    /// A round in which the upload of the metadata fails.
    pub(super) async fn round_without_metadata(&mut self) {
        self.stalled.insert(GroupId::METADATA.0);
        self.round().await;
        self.stalled.remove(&GroupId::METADATA.0);
    }

    pub(super) fn purge(&mut self, topic: &str) {
        self.purged.insert(self.group(topic));
    }

    pub(super) fn rebase(&mut self, topic: &str) {
        self.rebased.insert(self.group(topic));
    }

    pub(super) fn rebase_all(&mut self) {
        self.rebased.extend(self.logs.keys());
    }

    pub(super) async fn lose(&self, object: &str) {
        self.backup.store.delete(&[self.backup.name(object)]).await.unwrap();
    }

    pub(super) async fn lose_last_chunk(&self, topic: &str) -> String {
        let chain = crate::group_in(&self.latest, self.group(topic)).unwrap().chain.as_ref();
        let object = chain.unwrap().chunks.last().unwrap().object.clone();
        self.lose(&object).await;
        object
    }

    pub(super) fn leave_unfinished_upload(&self) -> PathBuf {
        let path = self.folder.path().join(self.backup.name("entries/1-0000000000000001-0#1"));
        std::fs::write(&path, "a record").unwrap();
        path
    }

    pub(super) async fn round(&mut self) -> Manifest {
        let started_ms = self.tick();
        let mut next = begin_round(&self.latest, &self.metadata, started_ms);
        self.scrubbed.take().iter().for_each(|scrubbed| scrubbed.note_in(&mut next));
        for group in &mut next.groups {
            if !self.stalled.contains(&group.group) {
                self.upload(group, next.sequence, started_ms).await;
            }
        }
        let has_metadata = !self.stalled.contains(&GroupId::METADATA.0);
        let mut deletions = Vec::from_iter(self.deletions.extract_if(.., |_| has_metadata));
        deletions.retain(|_| needs_deletions(&self.latest));
        let finished_ms = self.tick();
        let ended = Ended { metadata: &self.metadata, oldest: (0, 0), deletions, finished_ms };
        end_round(&mut next, &self.latest, ended);
        self.backup.publish(&next).await.unwrap();
        let sequence = next.sequence;
        let erasure_id_last = self.latest.erasure_id_last;
        self.record(BackupChange::Round { sequence, erasure_id_last, status: Bytes::new() });
        self.latest = next.clone();
        next
    }

    async fn upload(&mut self, group: &mut GroupBackup, number: u64, started_ms: u64) {
        let log = self.logs.entry(group.group).or_default();
        let id = group.group;
        let chain = group.chain.get_or_insert_default();
        let end = log.len() as u64;
        let mut writer = ObjectWriter::of_round(self.backup.clone(), number, started_ms, id.into());
        if self.rebased.remove(&id) {
            *chain = Chain { number, ..Chain::default() };
            writer = ObjectWriter::of_base(self.backup.clone(), GroupId(id), number, 0);
        }
        if self.purged.remove(&id) {
            *chain = Chain { number, start: end, end, ..Chain::default() };
            (group.gap_ms, group.gap_cause) = (started_ms, "purged".to_owned());
        } else {
            group.through_ms = started_ms;
        }
        if chain.end < end {
            let chunk = encode_chunk(&log[usize::try_from(chain.end).unwrap()..]);
            chain.chunks.push(writer.add_chunk(chunk).await.unwrap());
            writer.flush().await.unwrap();
        }
        (chain.end, group.marked_end) = (end, end);
    }

    fn group(&self, topic: &str) -> u32 {
        self.metadata.topics()[&name(topic)].partitions[0].0
    }

    fn record(&mut self, change: BackupChange) {
        let folder = self.metadata.backup_folder();
        self.apply(MetadataCommand::Backup(BackupCommand { folder, change }));
    }

    fn apply(&mut self, command: MetadataCommand) {
        let position = self.push(GroupId::METADATA.0, command.encode());
        self.metadata.apply(position, &command);
    }

    fn push(&mut self, group: u32, command: Bytes) -> RaftPosition {
        let time_ms = self.tick();
        let log = self.logs.entry(group).or_default();
        let position = RaftPosition { term: 1, index: log.len() as u64 };
        log.push(Entry { position, time_ms, command });
        position
    }
}

fn name(topic: &str) -> TopicName {
    topic.parse().unwrap()
}
