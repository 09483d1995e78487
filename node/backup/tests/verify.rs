//! `golden` is the backup of a node that had one topic, with a remote segment and later entries.
//! Its files never change: users' stores have such objects.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

use std::fs;
use std::path::Path;
use std::process::Command;

use node_backup::Backup;
use node_objects::Store;

async fn is_whole(store: &Store) -> bool {
    let backup = Backup::find(store, "").await.unwrap().remove(0);
    backup.verify(false, |_| {}).await.is_ok_and(|verified| verified.faults.is_empty())
}

#[tokio::test]
async fn verification_finds_each_damaged_or_missing_object() {
    let folder = tempfile::tempdir().unwrap();
    let (golden, copy) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden"), folder.path().join("store"));
    assert!(Command::new("cp").arg("-r").arg(golden).arg(&copy).status().unwrap().success());
    let store = Store::new(node_objects::open(copy.to_str().unwrap()).unwrap());
    assert!(is_whole(&store).await);

    let backup = Backup::find(&store, "").await.unwrap().remove(0);
    let latest = format!("manifests/{:012}", backup.latest().await.unwrap().unwrap().sequence);
    let names = store.list(&backup.folder.0.to_string(), Some).await.unwrap();
    for kind in ["manifests", "entries", "bases", "segments"] {
        assert!(names.iter().any(|name| name.contains(kind)), "{kind}");
    }
    let mut missed = Vec::new();
    for name in names {
        let (path, mut damaged) = (copy.join(&name), fs::read(copy.join(&name)).unwrap());
        let intact = damaged.clone();
        damaged[intact.len() / 2] ^= 1;
        fs::write(&path, damaged).unwrap();
        missed.extend(is_whole(&store).await.then(|| format!("damaged {name}")));
        fs::remove_file(&path).unwrap();
        // Without the latest manifest, it is a whole backup of the round before.
        let is_missed = !name.ends_with(&latest) && is_whole(&store).await;
        missed.extend(is_missed.then(|| format!("missing {name}")));
        fs::write(&path, intact).unwrap();
    }
    assert_eq!(missed, [""; 0]);
}
