//! An event index of many pages, which are merged, partly lost, and trimmed by retention.

use node_core::event_index::Role as Link;
use node_core::topic_config::parse_changes;
use quipu_batch::{Header, names};

use super::*;
use node_partition::{FindQuery, Reservation};
use node_service::append::Appended;
use node_storage::{Durability, Engine, ScanLimit, WriteBatch};

const BATCHES: u64 = 20;
const BATCH_EVENTS: u64 = 300;

async fn append_events(partition: &Partition, first: u64) -> Appended {
    let mut builder = BatchBuilder::new(Compression::Lz4, 1 << 20);
    for number in first..first + BATCH_EVENTS {
        let correlation = Header::new(names::CORRELATION, (number % 3).to_string());
        let headers = vec![Header::new(names::ID, number.to_string()), correlation];
        builder.push(&Record { headers, ..Record::default() }).unwrap();
    }
    let batch = builder.build(None).unwrap();
    let new = NewAppend::plain(batch, deadline_in(9));
    partition.enqueue(new).await.unwrap().answer().await.unwrap()
}

async fn offsets_of(partition: &Partition, link: Link, value: u64) -> Vec<u64> {
    let mut offsets = Vec::new();
    let mut offset = 0;
    until("the end of a search", async || {
        let query = FindQuery {
            terms: vec![(link, value.to_string().into())],
            offset,
            except: Vec::new(),
            wait_until: deadline_in(1),
            level: Level::Linearizable,
            deadline: deadline_in(10),
        };
        let found = partition.events().find(&query, &mut Reservation::unshared()).await.unwrap();
        offsets.extend(found.picking.records.iter().map(|picked| picked.offset));
        offset = found.next_offset;
        (offset == found.high_watermark).then_some(())
    })
    .await;
    offsets
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_is_rebuilt_when_pages_are_lost_and_shrinks_with_retention() {
    let engine = Arc::new(MemoryEngine::new());
    let nodes = [start_on(1, free_port(), Disk::Given(engine.clone()), &[]).await];
    form_cluster(&nodes).await;
    let config =
        TopicConfig::from_pairs([("events", "indexed"), ("checkpoint.bytes", "1")]).unwrap();
    create_unreplicated_topic(&nodes[0], "t", 1, config).await;
    let partition = wait_for_replica(leader(&nodes, "t", 0).await, "t", 0).await;
    for first in (0..BATCHES).map(|batch| batch * BATCH_EVENTS) {
        assert_eq!(append_events(&partition, first).await.base_offset, Some(first));
        assert_eq!(offsets_of(&partition, Link::Id, first / 2).await, [first / 2]);
    }
    let all_are_found = async || {
        for correlation in 0..3 {
            let kept = partition.view().log_start..BATCHES * BATCH_EVENTS;
            let found = offsets_of(&partition, Link::Correlation, correlation).await;
            assert!(found.into_iter().eq(kept.filter(|offset| offset % 3 == correlation)));
        }
    };
    all_are_found().await;

    let range = keys::event_runs(partition.group(), 0..u64::MAX);
    let pages = || engine.scan(Space::State, &range, ScanLimit::items(1_000)).unwrap();
    for is_garbled in [false, true] {
        let mut corruption = WriteBatch::new();
        for (key, _) in pages().into_iter().step_by(2) {
            if is_garbled {
                corruption.put(Space::State, key, "garbled".into());
            } else {
                corruption.delete(Space::State, key);
            }
        }
        engine.write(corruption, Durability::Buffered).unwrap();
        all_are_found().await;
        until("the pages again", async || (pages().len() >= 24).then_some(())).await;
    }

    let changes = parse_changes([("retention.bytes", "1")]).unwrap();
    let alter = MetadataCommand::AlterTopic { name: topic("t"), changes };
    nodes[0].cluster_node().propose(alter, deadline_in(10)).await.unwrap();
    until("a trimmed index", async || (pages().len() <= 3).then_some(())).await;
    all_are_found().await;
}
