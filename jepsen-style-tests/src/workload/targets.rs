//! A client that moves a latency target between the main topic and one of its own, so that the
//! other clients' work is urgent at times, and held back at others.

use std::collections::BTreeMap;

use quipu_client::{AppendOptions, AppendRecord, NewTopic};

use super::{TOPIC, Worker};

const OWN_TOPIC: &str = "has-a-target";

/// Runs until the faults end. Its calls may fail; no checker depends on them.
pub async fn set_targets(mut worker: Worker) {
    let Some(client) = worker.client().await else { return };
    while worker.is_working() {
        // From one that no disk meets to one that all do.
        let target = (4 << worker.rng.u32(0..7)).to_string();
        let of_main = if worker.rng.bool() { target.clone() } else { String::new() };
        drop(client.admin().create_topic(NewTopic::new(OWN_TOPIC, 1)).await);
        for (topic, target) in [(OWN_TOPIC, target), (TOPIC, of_main)] {
            let settings = BTreeMap::from([("latency.p99".to_owned(), target)]);
            if worker.is_working() {
                drop(client.admin().alter_topic(topic, settings).await);
            }
        }
        for _ in 0..worker.rng.u32(20..100) {
            if worker.is_working() {
                worker.pause(100).await;
                let records = vec![AppendRecord::new("x")];
                drop(client.append(OWN_TOPIC, 0, records, AppendOptions::default()).await);
            }
        }
    }
}
