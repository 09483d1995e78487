//! The columnar copy: older ranges of topics as Parquet (docs/adr/0029-the-columnar-copy.md).
//!
//! It is a cache. For each query the nodes name the `folder` whose `files` are valid; `scan` reads
//! those, and the log for everything else. `copier` writes them, in the `format`.

mod copier;
mod files;
mod folder;
mod format;
mod scan;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_client::ConnectOptions;
use tokio::runtime::{Builder, Handle};

use self::folder::Objects;
pub use self::scan::CopyScan;
use crate::{Cluster, limits};

/// What a server's sessions share.
pub struct Copier {
    cluster: Cluster,
    /// The fewest offsets in a file.
    length_min: u64,
    /// Runs the requests to the store, whose connections must outlive a session's runtime.
    requests: Handle,
    /// One thread, so that copying leaves the other processors to queries.
    writes: Handle,
    /// Held while a file is made, which takes its size in memory.
    writing: tokio::sync::Mutex<()>,
    /// The store that the nodes have named last.
    objects: Mutex<Option<Arc<Objects>>>,
    /// The topics that are being copied, and whether a query has read them since the last round.
    followed: Mutex<BTreeMap<String, bool>>,
}

/// A session's access to the copy. The topics that it reads are copied with its login.
#[derive(Clone)]
pub struct CopyAccess {
    pub copier: Arc<Copier>,
    pub login: ConnectOptions,
}

impl Copier {
    pub fn start(cluster: Cluster, length_min: u64) -> std::io::Result<Arc<Self>> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let writes = runtime.handle().clone();
        let of_requests = Builder::new_multi_thread()
            .max_blocking_threads(limits::COPY_FILE_THREADS)
            .enable_all()
            .build()?;
        let requests = of_requests.handle().clone();
        std::thread::Builder::new().name("copier".into()).spawn(move || {
            let _kept = of_requests;
            runtime.block_on(std::future::pending::<()>());
        })?;
        let (writing, objects, followed) = Default::default();
        Ok(Arc::new(Self { cluster, length_min, requests, writes, writing, objects, followed }))
    }
}

impl fmt::Debug for CopyAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CopyAccess")
    }
}
