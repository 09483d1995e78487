//! The real object stores, through the crate `object_store`: S3 and its compatibles, Google Cloud
//! Storage, Azure Blob Storage, and a directory.
//!
//! Every object goes in one request, so no multipart upload is ever left unfinished. The crate
//! retries server errors and throttling (408, 429, 5xx) with growing pauses.

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, GetOptions, RetryConfig};

use crate::{ObjectStore, PutMode, StoreError, StoreResult, profile};

/// Callers repeat what fails, and health reports it, so a request gives up early.
const RETRIES_MAX: usize = 4;
const RETRIES_WITHIN: Duration = Duration::from_secs(20);

struct Cloud(Box<dyn object_store::ObjectStore>);

/// Opens `s3://BUCKET/FOLDER`, `gs://…`, `az://…` or an absolute path, with the credentials of this
/// process. It sends no request, but blocks on the disk.
pub fn open(url: &str) -> StoreResult<Arc<dyn ObjectStore>> {
    // reqwest takes the process's provider. It is no error if there is one already.
    #[allow(deprecated, reason = "all cryptography is ring's")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let (scheme, rest) = url.split_once("://").unwrap_or(("file", url));
    let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRIES_WITHIN,
        ..RetryConfig::default()
    };
    let store: object_store::Result<Box<dyn object_store::ObjectStore>> = match scheme {
        "s3" => s3().with_bucket_name(bucket).with_retry(retry).build().map(|it| Box::new(it) as _),
        "gs" => {
            let builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket);
            builder.with_retry(retry).build().map(|it| Box::new(it) as _)
        }
        "az" => {
            let builder = MicrosoftAzureBuilder::from_env().with_container_name(bucket);
            builder.with_retry(retry).build().map(|it| Box::new(it) as _)
        }
        "file" if bucket.is_empty() => Ok(Box::new(LocalFileSystem::new().with_fsync(true))),
        _ => {
            let expected = "its URL begins with s3://, gs://, az:// or /";
            return Err(StoreError::Failed(expected.to_owned()));
        }
    };
    let folder = Path::parse(folder).map_err(|error| failed(&error))?;
    Ok(Arc::new(Cloud(Box::new(PrefixStore::new(store.map_err(|it| failed(&it))?, folder)))))
}

/// The environment goes before the shared files, as in AWS's own tools.
fn s3() -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::from_env();
    let has_key = builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_some();
    for (name, value) in profile::settings() {
        let is_wanted = |key: &AmazonS3ConfigKey| {
            builder.get_config_value(key).is_none() && !(has_key && name.starts_with("aws_"))
        };
        if let Some(key) = name.parse().ok().filter(is_wanted) {
            builder = builder.with_config(key, value);
        }
    }
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    if endpoints
        .iter()
        .filter_map(|key| builder.get_config_value(key))
        .any(|it| it.starts_with("http:"))
    {
        builder =
            builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp), "true");
    }
    builder
}

impl ObjectStore for Cloud {
    fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> BoxFuture<'_, StoreResult<()>> {
        let path = Path::from(name);
        let mode = match mode {
            PutMode::Overwrite => object_store::PutMode::Overwrite,
            PutMode::Create => object_store::PutMode::Create,
        };
        Box::pin(async move {
            let put = self.0.put_opts(&path, parts.into_iter().collect(), mode.into()).await;
            put.map(drop).map_err(|error| about(&path, &error))
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> BoxFuture<'_, StoreResult<Bytes>> {
        let path = Path::from(name);
        Box::pin(async move {
            let options = GetOptions::new().with_range(range);
            let read = async { self.0.get_opts(&path, options).await?.bytes().await };
            read.await.map_err(|error| about(&path, &error))
        })
    }

    fn list(&self, folder: &str) -> BoxStream<'static, StoreResult<String>> {
        let objects = self.0.list(Some(&Path::from(folder)));
        objects.map_ok(|object| object.location.into()).map_err(|error| failed(&error)).boxed()
    }

    fn folders(&self) -> BoxFuture<'_, StoreResult<Vec<String>>> {
        Box::pin(async {
            let listed = self.0.list_with_delimiter(None).await.map_err(|error| failed(&error))?;
            Ok(listed.common_prefixes.into_iter().map(String::from).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, StoreResult<()>> {
        let paths = stream::iter(names).map(|name| Ok(Path::from(name))).boxed();
        let results = self.0.delete_stream(paths).map(|result| match result {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed(&error)),
        });
        Box::pin(results.try_collect())
    }
}

fn about(path: &Path, error: &object_store::Error) -> StoreError {
    match error {
        // A missing bucket is no missing object.
        object_store::Error::NotFound { .. } if !error.to_string().contains("NoSuchBucket") => {
            StoreError::NotFound(path.to_string())
        }
        object_store::Error::AlreadyExists { .. } => StoreError::Exists(path.to_string()),
        _ => failed(error),
    }
}

fn failed(error: &(dyn Error + 'static)) -> StoreError {
    let mut text = error.to_string();
    // The reason of a failed connection is only in the last source.
    let cause = std::iter::successors(Some(error), |error| (*error).source()).last();
    if let Some(cause) = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    StoreError::Failed(without_body(&text))
}

/// Keeps only the error code of a server's answer, which may repeat the key's id and the token.
fn without_body(text: &str) -> String {
    let Some((head, body)) = text.split_once(['<', '{']) else { return text.to_owned() };
    let code = body.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
    format!("{head}{}", code.map_or("", |(code, _)| code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;

    #[test]
    fn an_error_has_the_code_of_an_answer_but_not_its_credentials() {
        let text = "PUT failed: 403 Forbidden: <?xml?><Error><Code>SignatureDoesNotMatch</Code>\
                    <AWSAccessKeyId>AKIA1</AWSAccessKeyId>x-amz-security-token:T</Error>";
        assert_eq!(without_body(text), "PUT failed: 403 Forbidden: SignatureDoesNotMatch");
    }

    #[tokio::test]
    async fn a_directory_is_an_object_store() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::new(open(&format!("{}/a b", directory.path().display())).unwrap());
        assert_eq!(store.folders().await, Ok(Vec::new()));
        let parts = vec![Bytes::from("ab"), Bytes::from("cd")];
        store.put("c/x", parts.clone(), PutMode::Create).await.unwrap();
        let again = store.put("c/x", parts, PutMode::Create).await;
        assert_eq!(again, Err(StoreError::Exists("c/x".to_owned())));
        assert_eq!(store.get_range("c/x", 1..3).await.unwrap(), "bc");
        assert!(store.get_range("c/x", 1..5).await.is_err());
        assert_eq!(store.list("c", Some).await.unwrap(), ["c/x"]);
        assert_eq!(store.folders().await.unwrap(), ["c"]);
        store.delete(&["c/x".to_owned(), "c/y".to_owned()]).await.unwrap();
        assert_eq!(store.get("c/x").await, Err(StoreError::NotFound("c/x".to_owned())));
    }
}
