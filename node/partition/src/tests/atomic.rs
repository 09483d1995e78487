//! Tests what Kafka's consumers get of atomic appends, beside Kafka's own transactions.

use node_core::ids::TransactionalId;
use node_core::partition::{Append, AppendBatch, TransactionStep};
use node_core::transactions::{Decision, Session, Transaction};
use quipu_batch::{BatchBuilder, Compression, transactional};

use super::times::search;
use super::*;

const BOTH: [Isolation; 2] = [Isolation::ReadUncommitted, Isolation::ReadCommitted];

pub(super) fn transaction(producer: u64, id: Option<&str>) -> Transaction {
    let id = id.map(|id| TransactionalId::new(id).unwrap());
    Transaction { id, session: Session::new(producer, 0).unwrap(), number: 0 }
}

/// Appends one entry with a record for each transaction and timestamp.
pub(super) async fn write(partition: &Partition, records: &[(Option<&Transaction>, i64)]) {
    let batches = records.iter().map(|&(transaction, timestamp_ms)| {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
        builder.push(&Record { timestamp_ms, ..Record::default() }).unwrap();
        let plain = builder.build(None).unwrap();
        let Some(transaction) = transaction.cloned() else { return AppendBatch::plain(plain) };
        let bytes = transactional::first_batch(&plain, transaction.session.producer.0, 0);
        let step = Some(Box::new(TransactionStep { transaction, marker: None }));
        AppendBatch { step, ..AppendBatch::plain(bytes) }
    });
    execute(partition, batches.collect()).await;
}

pub(super) async fn end(partition: &Partition, transaction: &Transaction, decision: Decision) {
    let marker = marker_batch(&partition.config(), transaction.clone(), decision, 0);
    execute(partition, vec![marker]).await;
}

async fn execute(partition: &Partition, batches: Vec<AppendBatch>) {
    let command = Append { time: EntryTime::from_ms(1_000_000), order: None, batches };
    partition.raft.execute(command.encode(), deadline()).await.unwrap();
}

/// A letter for each offset (plain, transactional, marker or gap), and the aborted producers.
async fn read(partition: &Partition, isolation: Isolation, bytes_max: usize) -> (String, Vec<u64>) {
    let (mut letters, mut aborted, mut offset) = (String::new(), Vec::new(), 0);
    loop {
        let query = FetchQuery { isolation, ..query(offset, bytes_max) };
        let fetched = partition.fetch(query).await.unwrap();
        for batch in quipu_batch::split(fetched.record_set.clone()) {
            letters.push(match quipu_batch::verify(&batch.unwrap()).unwrap() {
                header if header.is_control() => 'm',
                header if header.is_transactional() => 't',
                header if header.record_count == 0 => '-',
                _ => 'p',
            });
        }
        aborted.extend(fetched.aborted.iter().map(|it| it.producer.0));
        aborted.dedup();
        offset = fetched.next_offset;
        if !fetched.has_more() {
            return (letters, aborted);
        }
    }
}

#[test]
fn only_the_committed_records_of_atomic_appends_are_fetched() {
    with_seeds(1, async |_| {
        let mut fixture = Fixture::start(TopicConfig::default()).await;
        let partition = &fixture.partition;
        let (kafka, refused, committed) =
            (transaction(1, Some("k")), transaction(2, None), transaction(3, None));
        let records = [Some(&kafka), Some(&refused), None, Some(&committed)];
        write(partition, &records.map(|it| (it, 0))).await;
        assert_eq!(read(partition, Isolation::ReadUncommitted, 1 << 20).await.0, "t");
        end(partition, &refused, Decision::Abort).await;
        assert_eq!(read(partition, Isolation::ReadUncommitted, 1 << 20).await.0, "t-p");
        end(partition, &committed, Decision::Commit).await;
        assert_eq!(read(partition, Isolation::ReadUncommitted, 1 << 20).await.0, "t-pp--");
        assert_eq!(read(partition, Isolation::ReadCommitted, 1 << 20).await.0, "");
        end(partition, &kafka, Decision::Abort).await;
        fixture.restart().await;
        for bytes_max in [1, 1 << 20] {
            for (isolation, aborted) in BOTH.into_iter().zip([vec![], vec![1]]) {
                let found = read(&fixture.partition, isolation, bytes_max).await;
                assert_eq!(found, ("t-pp--m".to_owned(), aborted), "{isolation:?} {bytes_max}");
            }
        }
    });
}

#[test]
fn a_search_by_time_waits_for_an_atomic_append_and_skips_a_refused_one() {
    with_seeds(1, async |_| {
        let fixture = Fixture::start(TopicConfig::default()).await;
        let (partition, refused) = (&fixture.partition, transaction(2, None));
        let find = async |isolation, position| {
            let query = OffsetQuery { isolation, ..search(position) };
            let found = partition.find_offset(query, &mut Reservation::unshared()).await;
            found.map(|found| found.record.map(|record| record.offset))
        };
        write(partition, &[(Some(&refused), 90), (None, 10), (None, 50)]).await;
        for isolation in BOTH {
            let undecided = find(isolation, OffsetPosition::EventTime(20)).await;
            assert!(matches!(undecided, Err(ReadError::TransactionOpen(_))), "{undecided:?}");
        }
        // This search remembers the timestamp of the undecided record.
        assert_eq!(find(Isolation::Native, OffsetPosition::GreatestTime).await.unwrap(), Some(0));
        end(partition, &refused, Decision::Abort).await;
        for isolation in BOTH {
            assert_eq!(find(isolation, OffsetPosition::EventTime(20)).await.unwrap(), Some(2));
            assert_eq!(find(isolation, OffsetPosition::EventTime(60)).await.unwrap(), None);
            assert_eq!(find(isolation, OffsetPosition::GreatestTime).await.unwrap(), Some(2));
        }
    });
}
