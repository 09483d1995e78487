//! Opens the store that a URL names, with the address and the credentials that the environment has.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use reqwest::Certificate;

use crate::client::Connector;
use crate::cloud::{Cloud, Versions, failed};
use crate::directory::Directory;
use crate::profile::{Profile, ProfileFiles, ProfileKeys};
use crate::{ObjectStore, StoreError, StoreResult, reason};

/// Callers repeat what fails, and health reports it, so a request gives up early.
const RETRIES_MAX: usize = 4;
const RETRIES_WITHIN: Duration = Duration::from_secs(20);

/// The variables of the process, which a test replaces.
pub(crate) type Environment = BTreeMap<String, String>;

/// Opens `s3://BUCKET/FOLDER`, `gs://…`, `az://…` or an absolute path, with the credentials of this
/// process. It sends no request, but blocks on the disk.
pub fn open(url: &str) -> StoreResult<Arc<dyn ObjectStore>> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let home = std::env::home_dir().and_then(|it| it.into_os_string().into_string().ok());
    let variables = variables.chain(home.map(|home| ("HOME".to_owned(), home)));
    open_in(url, &variables.filter(|(_, value)| !value.is_empty()).collect())
}

pub(crate) fn open_in(url: &str, environment: &Environment) -> StoreResult<Arc<dyn ObjectStore>> {
    // reqwest takes the process's provider. It is no error if there is one already.
    #[allow(deprecated, reason = "all cryptography is ring's")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let (scheme, rest) = url.split_once("://").unwrap_or(("file", url));
    let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
    let folder = Path::parse(folder).map_err(|error| failed(&error))?;
    let (objects, versions): (Box<dyn object_store::ObjectStore>, _) = match scheme {
        "s3" => (Box::new(s3(bucket, environment)?), Versions::OfVersionedBuckets),
        "gs" => (Box::new(google(bucket, environment)?), Versions::Always),
        "az" => (Box::new(azure(bucket, environment)?), Versions::OfVersionedBuckets),
        "file" if rest.starts_with('/') => {
            return Ok(Arc::new(Directory { root: format!("/{folder}").into() }));
        }
        _ => {
            let expected = "its URL begins with s3://, gs://, az:// or /";
            return Err(StoreError::Failed(expected.to_owned()));
        }
    };
    Ok(Arc::new(Cloud::new(PrefixStore::new(objects, folder), versions)))
}

/// The environment goes before the shared files, as in AWS's own tools.
fn s3(bucket: &str, environment: &Environment) -> StoreResult<AmazonS3> {
    let files = ProfileFiles::named_in(environment);
    let has_keys = environment.contains_key("AWS_ACCESS_KEY_ID");
    let profile = match files.read() {
        Err(_) if has_keys => Profile::default(),
        read => read?,
    };
    // A bucket with Object Lock refuses uploads without a checksum, and the signature needs this
    // hash anyway. `none` is for a compatible that refuses the header.
    let is_none = |value: &str| value.eq_ignore_ascii_case("none");
    let mut builder = AmazonS3Builder::new();
    if !environment.contains_key("AWS_CHECKSUM_ALGORITHM") {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (key, value) in options("AWS_", environment) {
        if key != AmazonS3ConfigKey::Checksum || !is_none(&value) {
            builder = builder.with_config(key, value);
        }
    }
    builder = with_profile(builder, &profile, &["region", "endpoint_url"]);
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let mut endpoints = endpoints.iter().filter_map(|key| builder.get_config_value(key));
    if endpoints.any(|it| it.starts_with("http:")) {
        builder = builder.with_allow_http(true);
    }
    let bundle = environment.get("AWS_CA_BUNDLE").map(String::as_str).or(profile.get("ca_bundle"));
    let connector =
        Connector { authorities: bundle.map(read_bundle).transpose()?.unwrap_or_default() };
    builder = builder.with_bucket_name(bucket).with_retry(retry()).with_http_connector(connector);
    let build = |builder: AmazonS3Builder| builder.build().map_err(|error| failed(&error));
    if has_keys {
        return build(builder);
    }
    let identity = ["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"];
    if !identity.iter().all(|name| environment.contains_key(*name)) {
        files.check(&profile)?;
        builder = with_profile(builder, &profile, &["role_arn", "web_identity_token_file"]);
    }
    let keys = match profile.keys {
        Some(keys) => ProfileKeys::beginning_with(files, keys),
        None => ProfileKeys::after(files, Arc::clone(build(builder.clone())?.credentials())),
    };
    build(builder.with_credentials(Arc::new(keys)))
}

/// Takes those of these settings that the environment has left open.
fn with_profile(builder: AmazonS3Builder, profile: &Profile, names: &[&str]) -> AmazonS3Builder {
    names.iter().fold(builder, |builder, name| match (name.parse(), profile.get(name)) {
        (Ok(key), Some(value)) if builder.get_config_value(&key).is_none() => {
            builder.with_config(key, value)
        }
        _ => builder,
    })
}

fn read_bundle(path: &str) -> StoreResult<Vec<Certificate>> {
    let refused = |cause| StoreError::Failed(format!("cannot use AWS_CA_BUNDLE {path}: {cause}"));
    let pem = std::fs::read(path).map_err(|error| refused(error.to_string()))?;
    let bundle = Certificate::from_pem_bundle(&pem).ok().filter(|bundle| !bundle.is_empty());
    bundle.ok_or_else(|| refused("it is not a file of PEM certificates".to_owned()))
}

fn google(bucket: &str, environment: &Environment) -> StoreResult<GoogleCloudStorage> {
    let mut builder = GoogleCloudStorageBuilder::new();
    if let Some(path) = environment.get("SERVICE_ACCOUNT") {
        builder = builder.with_service_account_path(path);
    }
    for (key, value) in options("GOOGLE_", environment) {
        builder = builder.with_config(key, value);
    }
    builder = builder.with_bucket_name(bucket).with_retry(retry());
    builder.with_http_connector(Connector::default()).build().map_err(|error| {
        let text = reason::describe(&error);
        let kind = text.split_once("unknown variant `").and_then(|it| it.1.split('`').next());
        let Some(kind) = kind else { return StoreError::Failed(text) };
        let file = environment.get("GOOGLE_APPLICATION_CREDENTIALS");
        let file = file.map_or("of gcloud", String::as_str);
        StoreError::Failed(format!(
            "the credentials file {file} has the type {kind}, which is not supported; use one of \
             the type service_account or authorized_user, or the instance's service account"
        ))
    })
}

fn azure(container: &str, environment: &Environment) -> StoreResult<MicrosoftAzure> {
    let mut builder = MicrosoftAzureBuilder::new();
    for (key, value) in options("AZURE_", environment) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = environment.get("IDENTITY_ENDPOINT") {
        builder = builder.with_msi_endpoint(endpoint);
    }
    builder = builder.with_container_name(container).with_retry(retry());
    builder.with_http_connector(Connector::default()).build().map_err(|error| failed(&error))
}

/// The variables with this prefix that the crate knows, as its own `from_env` finds them.
fn options<Key: FromStr>(prefix: &str, environment: &Environment) -> Vec<(Key, String)> {
    let variables = environment.iter().filter(|(name, _)| name.starts_with(prefix));
    variables
        .filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value.clone())))
        .collect()
}

fn retry() -> RetryConfig {
    RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRIES_WITHIN,
        ..RetryConfig::default()
    }
}
