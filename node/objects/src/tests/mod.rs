//! Tests of the stores through [`Store`]: a temporary directory, and servers on loopback.

mod cloud;
mod credentials;
mod directory;
mod server;

use bytes::Bytes;

use crate::{PutMode, Store, StoreResult};

async fn put(store: &Store, name: &str) -> StoreResult<()> {
    store.put(name, vec![Bytes::from("ab"), Bytes::from("cd")], PutMode::Overwrite).await
}

#[track_caller]
fn assert_fails_with<T>(result: StoreResult<T>, words: &str) {
    let Err(crate::StoreError::Failed(text)) = result else { panic!("no failure with {words}") };
    assert!(text.contains(words), "{text}");
}
