//! The store in a directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use bytes::Bytes;
use futures::future::join_all;
use tempfile::TempDir;

use super::{assert_fails_with, put};
use crate::{PutMode, Store, StoreError, open};

/// A store whose root does not exist yet.
fn store() -> (Store, PathBuf, TempDir) {
    let parent = tempfile::tempdir().unwrap();
    let root = parent.path().join("a b%20#");
    (Store::new(open(root.to_str().unwrap()).unwrap()), root, parent)
}

#[tokio::test]
async fn a_directory_is_an_object_store() {
    let (store, _, _parent) = store();
    assert_eq!(store.folders().await, Ok(Vec::new()));
    put(&store, "c/x").await.unwrap();
    assert_eq!(store.get_range("c/x", 1..3).await.unwrap(), "bc");
    for range in [1..5, 4..5, 9..u64::MAX] {
        assert_eq!(store.get_range("c/x", range).await, Err(StoreError::CutShort("c/x".into())));
    }
    let large: Bytes = (0..=250).cycle().take(9 << 20).collect();
    store.put("c/x", vec![large.clone()], PutMode::Overwrite).await.unwrap();
    assert!(store.get("c/x").await.unwrap() == large);
    assert_eq!(store.list("c", Some).await.unwrap(), ["c/x"]);
    assert_eq!(store.folders().await.unwrap(), ["c"]);
    store.delete(&["c/x".to_owned(), "c/y".to_owned()]).await.unwrap();
    assert_eq!(store.get("c/x").await, Err(StoreError::NotFound("c/x".to_owned())));
    assert_fails_with(put(&store, "../x").await, "no object can have this name");
}

#[tokio::test]
async fn one_of_many_conditional_uploads_wins() {
    let (store, _, _parent) = store();
    let uploads = (0..16).map(|it| store.put("c/x", vec![vec![it].into()], PutMode::Create));
    let results = join_all(uploads).await;
    let lost = results.iter().filter(|it| **it == Err(StoreError::Exists("c/x".into())));
    assert_eq!(lost.count(), 15);
    assert_eq!(results[usize::from(store.get("c/x").await.unwrap()[0])], Ok(()));
    assert_eq!(store.list("", Some).await.unwrap(), ["c/x"]);
}

#[tokio::test]
async fn only_the_group_of_a_root_with_setgid_shares_the_files() {
    let cases = [
        (None, [0o700, 0o700, 0o600]),
        (Some(0o777), [0o777, 0o700, 0o600]),
        (Some(0o2775), [0o2775, 0o2770, 0o660]),
        (Some(0o2750), [0o2750, 0o2750, 0o640]),
    ];
    for (existing, expected) in cases {
        let (store, root, _parent) = store();
        if let Some(mode) = existing {
            fs::create_dir(&root).unwrap();
            fs::set_permissions(&root, Permissions::from_mode(mode)).unwrap();
        }
        put(&store, "c/d/x").await.unwrap();
        let mode = |name| fs::metadata(root.join(name)).unwrap().permissions().mode() & 0o7777;
        assert_eq!(["", "c/d", "c/d/x"].map(mode), expected);
    }
}

#[tokio::test]
async fn the_file_of_a_killed_upload_is_listed_and_deleted_with_its_folders() {
    let (store, root, _parent) = store();
    fs::create_dir_all(root.join("c/d")).unwrap();
    assert_eq!(store.folders().await, Ok(Vec::new()));
    fs::write(root.join("c/d/x#1"), "half").unwrap();
    let names = store.list("c", Some).await.unwrap();
    assert_eq!(names, ["c/d/x#1"]);
    store.delete(&names).await.unwrap();
    assert_eq!(fs::read_dir(root).unwrap().count(), 0);
}

#[tokio::test]
async fn a_deletion_goes_on_after_a_failure_and_names_the_first() {
    let (store, _, _parent) = store();
    let names: Vec<_> = (0..1_002).map(|number| format!("c/{number}")).collect();
    for name in ["c/1/x", "c/2", "c/1000/x", "c/1001"] {
        put(&store, name).await.unwrap();
    }
    assert_fails_with(store.delete(&names).await, "/c/1: ");
    let mut left = store.list("c", Some).await.unwrap();
    left.sort();
    assert_eq!(left, ["c/1/x", "c/1000/x"]);
}

#[tokio::test]
async fn uploads_and_listings_succeed_while_deletions_remove_their_folder() {
    let (store, _, _parent) = store();
    let work = async |number| {
        let name = format!("c/d/{number}");
        for _ in 0..100 {
            put(&store, &name).await.unwrap();
            assert!(store.list("c", Some).await.unwrap().contains(&name));
            store.delete(std::slice::from_ref(&name)).await.unwrap();
            store.folders().await.unwrap();
        }
    };
    join_all((0..3).map(work)).await;
}

#[tokio::test]
async fn a_root_that_cannot_be_read_is_not_empty() {
    // Modes would not stop a test that runs as root.
    for is_link in [false, true] {
        let (store, root, _parent) = store();
        if is_link { symlink(&root, &root) } else { fs::write(&root, "") }.unwrap();
        assert_fails_with(store.folders().await, "cannot list");
        assert_fails_with(store.list("c", Some).await, "cannot list");
        assert_fails_with(store.get("c/x").await, "cannot read");
        assert_fails_with(store.delete(&["c/x".into()]).await, "cannot delete");
    }
}
