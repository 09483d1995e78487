//! Scrubs and proofs against stores that were changed with correct checksums.

use node_core::blocks::{Block, BlockBuilder, BlockIndex, TreeItem};
use node_core::ids::GroupId;
use node_core::partition::Sealed;
use node_storage::{Durability, Engine as _, WriteBatch, entry, row};
use quipu_proof::{Proof, ProofError};

use super::*;

const GROUP: GroupId = GroupId::PARTITION_FIRST;

struct Cluster {
    disks: [Arc<MemoryEngine>; 3],
    nodes: Vec<TestNode>,
}

impl Cluster {
    /// Has a topic with proofs and two records.
    async fn start() -> Self {
        let mut cluster = Self { disks: Default::default(), nodes: Vec::new() };
        cluster.start_nodes([0; 3].map(|_| free_port())).await;
        form_cluster(&cluster.nodes).await;
        create_topic(&cluster.nodes[0], "t", 1, TopicConfig::default()).await;
        let configs = [("proofs".to_owned(), "on".to_owned())].into();
        let request = v1::AlterTopicRequest { topic: "t".to_owned(), configs };
        until("the level", async || {
            cluster.nodes[0].admin().alter_topic(request.clone()).await.ok()
        })
        .await;
        for value in ["paid 10", "paid 20"] {
            append(&cluster.nodes, "t", 0, value).await;
        }
        cluster
    }

    async fn start_nodes(&mut self, ports: [u16; 3]) {
        for ((label, port), disk) in (1..).zip(ports).zip(&self.disks) {
            self.nodes.push(start_on(label, port, simulated_disk(disk), &[]).await);
        }
    }

    /// Returns when every disk has the blocks, and no log has them any more.
    async fn prove(&self, since_size: Option<u64>) -> Proof {
        let request =
            v1::ProveRequest { topic: "t".to_owned(), partition: 0, offset: Some(1), since_size };
        let proved = until("a proof", async || {
            leader(&self.nodes, "t", 0).await.admin().prove(request.clone()).await.ok()
        });
        let proof = serde_json::from_str(&proved.await.into_inner().json).unwrap();
        let is_done =
            |it: &Sealed| it.offsets.end >= 2 && (1..it.purge_index).contains(&it.generation);
        for disk in &self.disks {
            until("the passes", async || sealed(disk).filter(is_done)).await;
        }
        proof
    }

    async fn verify(&self, node: usize) -> v1::Scrub {
        let node = self.nodes[node].cluster_node();
        node.lifecycle().own_report(Some("t".to_owned()));
        let scrub = || node.lifecycle().own_report(None).node?.verifications.remove("t");
        until("the scrub", async || scrub().filter(|scrub| scrub.done)).await
    }
}

fn sealed(disk: &MemoryEngine) -> Option<Sealed> {
    Sealed::decode(row::get(disk, &keys::sealed(GROUP)).ok()??.slice(1..)).ok()
}

/// A replica that opened too late for the first pass has got its blocks by a snapshot.
fn table(disk: &MemoryEngine) -> keys::BlockTable {
    let state = row::get(disk, &keys::sealed(GROUP)).unwrap().unwrap();
    keys::BlockTable { group: GROUP, is_second: state[0] == 1 }
}

/// Changes the last record, and every checksum and hash that depends on it.
fn forge(disk: &MemoryEngine) {
    let table = table(disk);
    let index = BlockIndex::decode(row::get(disk, &table.index(1)).unwrap().unwrap()).unwrap();
    let block = Block::new(index, disk.get(Space::Log, &table.data(1)).unwrap().unwrap()).unwrap();
    let tree = block.tree().unwrap().unwrap();
    let mut builder = BlockBuilder::new(0, false, Some(tree.before));
    let mut items = block.index.records.iter().zip(tree.items);
    for batch in quipu_batch::split(block.batches()) {
        let records = quipu_batch::records(batch.unwrap()).unwrap();
        for mut found in records.clone().flatten() {
            let Some((facts, (_, TreeItem::Record(salt)))) = items.next() else {
                panic!("no salt")
            };
            found.record.value = Some("paid 10".into());
            builder.push(records.header(), &found, *facts, || salt).unwrap();
        }
    }
    let ((block, frontier), mut rows) = (builder.finish(2, true).unwrap(), WriteBatch::new());
    row::put(&mut rows, table.index(1), &block.index.encode());
    rows.put(Space::Log, table.data(1), block.data);
    let state = Sealed { frontier, ..sealed(disk).unwrap() }.encode();
    row::put(&mut rows, keys::sealed(GROUP), &[&[table.is_second.into()], &state[..]].concat());
    disk.write(rows, Durability::Synced).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_that_was_altered_on_all_replicas_fails_against_an_earlier_head() {
    let mut cluster = Cluster::start().await;
    let earlier = cluster.prove(None).await;
    assert_eq!(earlier.check(None), Ok(()));
    let ports = [0, 1, 2].map(|index| cluster.nodes[index].port());
    futures::future::join_all(cluster.nodes.drain(..).map(TestNode::stop)).await;
    cluster.disks.iter().for_each(|disk| forge(disk));
    cluster.start_nodes(ports).await;

    let later = cluster.prove(Some(earlier.head.size)).await;
    assert_eq!(read_all(&cluster.nodes[0], "t", 0, 0).await, ["paid 10", "paid 10"]);
    assert_eq!((later.check(None), cluster.verify(0).await.failures), (Ok(()), Vec::new()));
    assert_eq!(later.check(Some(&earlier.head)), Err(ProofError::NotExtended { size: 2 }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_repairs_a_block_and_an_altered_entry_and_replaces_a_replica_with_a_damaged_row() {
    let cluster = Cluster::start().await;
    cluster.prove(None).await;
    let offset = append(&cluster.nodes, "t", 0, "paid 30").await;
    let (disk, node) = (&cluster.disks[0], &cluster.nodes[0]);
    let partition = wait_for_replica(node, "t", 0).await;
    until("its index", async || disk.get(Space::State, &keys::index(GROUP, offset)).ok()?).await;
    let index = partition.entry_at(offset).await.unwrap();
    until("its sync", async || partition.raft().log().settled().contains(&index).then_some(()))
        .await;
    let damaged = [table(disk).data(1), keys::log_entry(GROUP, index)];
    let stored = || damaged.each_ref().map(|key| disk.get(Space::Log, key).ok().flatten());
    let (intact, mut rows) = (stored(), WriteBatch::new());
    let mut altered = entry::decode(GROUP, index, intact[1].clone().unwrap()).unwrap();
    let header = altered.payload.len() - batch("paid 99").len();
    altered.payload = [&altered.payload[..header], &batch("paid 99")].concat().into();
    rows.put(Space::Log, damaged[0].clone(), "noise".into());
    rows.put(Space::Log, damaged[1].clone(), entry::encode(GROUP, index, &altered));
    disk.write(rows, Durability::Synced).unwrap();

    let scrub = cluster.verify(0).await;
    assert_eq!((scrub.repaired, scrub.failures), (2, Vec::new()));
    until("the repairs", async || (stored() == intact).then_some(())).await;
    until("their events", async || {
        (partition_of(node, "_repairs", 0)?.view().high_watermark == 2).then_some(())
    })
    .await;

    // A leader hands over first, and learns of its successor only after it is closed.
    until("the node to lead", async || {
        let leading = leader(&cluster.nodes, "t", 0).await.cluster_node();
        leading.move_leader(GROUP, node.cluster_node().me(), deadline_in(5)).await.ok()
    })
    .await;
    assert!(disk.damage(Space::State, &keys::index(GROUP, offset), Damage::Unreadable));
    assert_eq!(cluster.verify(0).await.failures.len(), 1);
    let is_new = |new: &Arc<Partition>| {
        new.replica() != partition.replica() && new.view().high_watermark == 3
    };
    until("a new replica", async || partition_of(node, "t", 0).filter(is_new)).await;
    assert_eq!(read_all(node, "t", 0, 0).await, ["paid 10", "paid 20", "paid 30"]);
    assert!(node.cluster_node().lifecycle().damage().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_a_scrub_finds_while_the_other_replicas_are_down_is_repaired_after_them() {
    let mut cluster = Cluster::start().await;
    cluster.prove(None).await;
    let others: Vec<u16> = cluster.nodes[1..].iter().map(TestNode::port).collect();
    futures::future::join_all(cluster.nodes.drain(1..).map(TestNode::stop)).await;
    let (disk, block) = (&cluster.disks[0], table(&cluster.disks[0]).data(1));
    let intact = disk.get(Space::Log, &block).unwrap();
    assert!(disk.damage(Space::Log, &block, Damage::FlipBit { bit: 77 }));
    assert_eq!(cluster.verify(0).await.failures.len(), 1);

    for ((label, port), disk) in (2..).zip(others).zip(&cluster.disks[1..]) {
        cluster.nodes.push(start_on(label, port, simulated_disk(disk), &[]).await);
    }
    let node = cluster.nodes[0].cluster_node();
    until("the repair", async || node.lifecycle().damage().is_empty().then_some(())).await;
    assert_eq!(disk.get(Space::Log, &block).unwrap(), intact);
}
