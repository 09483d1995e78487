//! Which credentials and certificates the cloud stores use, and which they refuse.

use std::fs;
use std::sync::Arc;

use rustls::pki_types::PrivateKeyDer;
use tempfile::TempDir;

use super::server::{Server, answer};
use super::{assert_fails_with, put};

/// Without keys in the environment, and with a home that has `.aws`.
async fn server_and_home() -> (Server, TempDir) {
    let role = r#"{"AccessKeyId":"ROLE","SecretAccessKey":"dummy","Token":"dummy",
                   "Expiration":"2100-01-01T00:00:00Z"}"#;
    let mut server = Server::start(move |request| {
        answer(200, "", if request.contains("security-credentials/r") { role } else { "r" })
    })
    .await;
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    server.environment.retain(|name, _| name.contains("ENDPOINT"));
    server.set("HOME", home.path().display());
    (server, home)
}

fn keys(id: &str) -> String {
    format!("[default]\naws_access_key_id={id}\naws_secret_access_key=s\naws_session_token=t\n")
}

#[tokio::test]
async fn keys_are_used_as_soon_as_the_file_has_them_and_until_it_has_others() {
    let (server, home) = server_and_home().await;
    let store = server.open("s3").unwrap();
    let steps = [(String::new(), "ROLE"), (keys("A"), "A"), (String::new(), "A"), (keys("B"), "B")];
    for (text, id) in steps {
        fs::write(home.path().join(".aws/credentials"), text).unwrap();
        put(&store, "x").await.unwrap();
        assert!(server.last_request().contains(&format!("Credential={id}/")), "{id}");
    }
}

#[tokio::test]
async fn a_profile_that_cannot_be_followed_is_refused_by_name() {
    let (mut server, home) = server_and_home().await;
    server.set("AWS_PROFILE", "ops");
    assert_fails_with(server.open("s3"), "profile ops of AWS_PROFILE is in no shared file");
    let write = |text: &str| fs::write(home.path().join(".aws/config"), text).unwrap();
    write("[profile ops]\nrole_arn = a\nweb_identity_token_file = b\n");
    assert!(server.open("s3").is_ok());
    for name in
        ["aws_access_key_id", "role_arn", "sso_session", "sso_start_url", "credential_process"]
    {
        write(&format!("[profile ops]\n{name} = a\n"));
        assert_fails_with(server.open("s3"), name);
    }
    server.set("AWS_SHARED_CREDENTIALS_FILE", home.path().display());
    assert_fails_with(server.open("s3"), "cannot read");
    assert_eq!(server.requests.lock().len(), 0);

    server.set("AWS_ACCESS_KEY_ID", "ENVIRONMENT");
    server.set("AWS_SECRET_ACCESS_KEY", "dummy");
    put(&server.open("s3").unwrap(), "x").await.unwrap();
    assert!(server.last_request().contains("Credential=ENVIRONMENT/"));
}

#[tokio::test]
async fn a_server_of_a_private_authority_is_trusted_with_its_bundle() {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    #[allow(deprecated, reason = "all cryptography is ring's")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key);
    let tls = Some(Arc::new(tls.unwrap()).into());
    let mut server = Server::start_with(tls, |_| answer(200, "", "")).await;
    assert_fails_with(put(&server.open("s3").unwrap(), "x").await, "certificate");

    let bundle = tempfile::NamedTempFile::new().unwrap();
    server.set("AWS_CA_BUNDLE", bundle.path().display());
    assert_fails_with(server.open("s3"), "AWS_CA_BUNDLE");
    fs::write(&bundle, made.cert.pem()).unwrap();
    put(&server.open("s3").unwrap(), "x").await.unwrap();
}

#[tokio::test]
async fn a_google_file_of_another_type_is_refused_by_its_type() {
    let (mut server, home) = server_and_home().await;
    let file = home.path().join("google.json");
    fs::write(&file, r#"{"type":"external_account","audience":"dummy"}"#).unwrap();
    server.set("GOOGLE_APPLICATION_CREDENTIALS", file.display());
    assert_fails_with(server.open("gs"), "google.json has the type external_account");
}
