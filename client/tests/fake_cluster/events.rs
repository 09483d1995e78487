//! Tests of searches for events.

use crate::fake::FakeCluster;

#[tokio::test(start_paused = true)]
async fn get_returns_every_copy_of_an_id_however_many_pages_they_fill() {
    let cluster = FakeCluster::start(1);
    cluster.state().events_found = 3_000;
    let events = cluster.client().await.events_in(&["t"]).await.unwrap();
    let copies = events.get("id").await.unwrap();
    assert!(copies.iter().map(|copy| copy.offset).eq(0..3_000), "{} copies", copies.len());
}
