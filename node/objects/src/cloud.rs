//! S3 and its compatibles, Google Cloud Storage and Azure Blob Storage, through the crate
//! `object_store`. Their addresses and credentials are in `settings`.
//!
//! Every object goes in one request, so no multipart upload is ever left unfinished. The crate
//! retries server errors and throttling (408, 429, 5xx) with growing pauses. It does not export the
//! types of its errors' sources, so some errors are told apart by their text.

use std::error::Error;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::GetOptions;
use object_store::path::Path;

use crate::{ObjectStore, PutMode, StoreError, StoreResult, reason};

pub(crate) struct Cloud {
    objects: Box<dyn object_store::ObjectStore>,
    versions: Versions,
    /// Never cleared: a bucket whose versioning is suspended keeps the versions that it has.
    keeps_deleted: AtomicBool,
}

/// Which answers to an upload have a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Versions {
    OfVersionedBuckets,
    /// Google's generation, which shows nothing about the bucket.
    Always,
}

impl Cloud {
    pub(crate) fn new(objects: impl object_store::ObjectStore, versions: Versions) -> Self {
        Self { objects: Box::new(objects), versions, keeps_deleted: AtomicBool::new(false) }
    }

    /// Whether a read of a range that ends at `end` has failed because the object is too short.
    async fn is_cut_short(&self, path: &Path, end: u64, error: &object_store::Error) -> bool {
        let text = error.to_string();
        // Some servers ignore the range of an empty object.
        if text.contains("Received non-partial response") {
            let head = self.objects.get_opts(path, GetOptions::new().with_head(true)).await;
            return head.is_ok_and(|head| head.meta.size < end);
        }
        text.contains("status code: 416") || text.contains("Wanted range starting at")
    }
}

impl ObjectStore for Cloud {
    fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> BoxFuture<'_, StoreResult<()>> {
        let path = path_of(name);
        let options = match mode {
            PutMode::Overwrite => object_store::PutMode::Overwrite,
            PutMode::Create => object_store::PutMode::Create,
        };
        Box::pin(async move {
            let put = self.objects.put_opts(&path, parts.into_iter().collect(), options.into());
            let answer = put.await.map_err(|error| match error {
                // The crate takes any 409 for this, also Azure's refusal to replace a locked blob.
                object_store::Error::AlreadyExists { .. } if mode == PutMode::Create => {
                    StoreError::Exists(path.to_string())
                }
                _ => failed(&error),
            })?;
            let has_version = answer.version.is_some_and(|it| !matches!(it.as_str(), "" | "null"));
            if has_version && self.versions == Versions::OfVersionedBuckets {
                self.keeps_deleted.store(true, Ordering::Relaxed);
            }
            Ok(())
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> BoxFuture<'_, StoreResult<Bytes>> {
        let path = path_of(name);
        Box::pin(async move {
            let options = GetOptions::new().with_range(range.clone());
            let error = match self.objects.get_opts(&path, options).await {
                Ok(object) => return object.bytes().await.map_err(|error| failed(&error)),
                Err(error) => error,
            };
            Err(match range {
                _ if is_missing_object(&error) => StoreError::NotFound(path.into()),
                Some(range) if self.is_cut_short(&path, range.end, &error).await => {
                    StoreError::CutShort(path.into())
                }
                _ => failed(&error),
            })
        })
    }

    fn list(&self, folder: &str) -> BoxStream<'static, StoreResult<String>> {
        let objects = self.objects.list(Some(&path_of(folder)));
        objects.map_ok(|object| object.location.into()).map_err(|error| failed(&error)).boxed()
    }

    fn list_after(&self, folder: &str, name: &str) -> BoxStream<'static, StoreResult<String>> {
        let objects = self.objects.list_with_offset(Some(&path_of(folder)), &path_of(name));
        objects.map_ok(|object| object.location.into()).map_err(|error| failed(&error)).boxed()
    }

    fn folders(&self) -> BoxFuture<'_, StoreResult<Vec<String>>> {
        Box::pin(async {
            let listed = self.objects.list_with_delimiter(None).await.map_err(|it| failed(&it))?;
            Ok(listed.common_prefixes.into_iter().map(String::from).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, StoreResult<()>> {
        Box::pin(async move {
            let paths: Vec<_> = names.iter().map(|name| Ok(path_of(name))).collect();
            let results: Vec<_> =
                self.objects.delete_stream(stream::iter(paths).boxed()).collect().await;
            // A batch that fails as a whole has one result. Up to the first error, each name has.
            let first = names.iter().zip(results).find_map(|(name, result)| {
                Some((name, result.err().filter(|error| !is_missing_object(error))?))
            });
            let Some((name, error)) = first else { return Ok(()) };
            // The crate's own text for a batch begins with all of its names.
            let text = reason::describe(error.source().unwrap_or(&error));
            Err(StoreError::Failed(format!("cannot delete {name}: {text}")))
        })
    }

    fn keeps_deleted(&self) -> bool {
        self.keeps_deleted.load(Ordering::Relaxed)
    }
}

pub(crate) fn failed(error: &(dyn Error + 'static)) -> StoreError {
    StoreError::Failed(reason::describe(error))
}

/// `Path::from` would escape the `#` of a leftover that was copied here from a directory.
fn path_of(name: &str) -> Path {
    Path::parse(name).unwrap_or_else(|_| Path::from(name))
}

/// A missing bucket is no missing object, and neither is a 404 for a whole batch of deletions.
fn is_missing_object(error: &object_store::Error) -> bool {
    let object_store::Error::NotFound { source, .. } = error else { return false };
    let text = source.to_string();
    !["NoSuchBucket", "ContainerNotFound", "performing POST"].iter().any(|it| text.contains(it))
}
