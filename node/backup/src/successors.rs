//! The clusters that have gone on from a backup. Each leaves an object in its folder, by which the
//! old cluster learns that it must refuse appends, and a later restore finds newer erasures.

use node_core::ids::ClusterId;
use node_objects::StoreError;
use quipu_proto::peer::v1::Successor;
use uuid::Uuid;

use crate::{Backup, BackupError, BackupResult};

impl Backup {
    /// Does nothing if the folder names that backup already.
    pub async fn name_successor(&self, successor: &Successor) -> BackupResult<()> {
        let [cluster, folder] = [&successor.cluster_id, &successor.folder]
            .map(|id| Uuid::from_slice(id).unwrap_or_default());
        match self.put_message(&format!("successors/{cluster}_{folder}"), successor).await {
            Err(BackupError::Store(StoreError::Exists(_))) => Ok(()),
            put => put,
        }
    }

    /// The clusters of the successors, by one listing.
    pub async fn successor_ids(&self) -> BackupResult<Vec<ClusterId>> {
        let cluster = |name: String| {
            let (cluster, _) = name.rsplit('/').next()?.split_once('_')?;
            cluster.parse().ok().filter(|_| !name.contains('#')).map(ClusterId)
        };
        Ok(self.store.list(&self.name("successors"), cluster).await?)
    }

    /// Without the empty one that a hand-over leaves.
    pub async fn successors(&self) -> BackupResult<Vec<Successor>> {
        let object = |name: String| Some(name.split_once('/')?.1.to_owned());
        let mut successors = Vec::new();
        for object in self.store.list(&self.name("successors"), object).await? {
            if !object.contains('#') {
                successors.push(self.get_message(&object).await?);
            }
        }
        successors.retain(|successor| *successor != Successor::default());
        Ok(successors)
    }
}
