//! Converts the login flags and environment variables to the client library's `ConnectOptions`.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quipu_client::{ConnectOptions, Secret, TokenSource};
use quipu_secure::web::system_authorities;
use tokio::sync::OnceCell;

use crate::args::{GlobalArgs, LoginArgs};
use crate::failure::usage;
use crate::local::layout::{ClusterDir, DIR_DEFAULT, NODE_CERTIFICATE};
use crate::output::note;
use crate::sign_in::SignIn;
use crate::text_file;

/// The TLS files and the credentials of a command.
pub struct Login {
    pub authority: Option<PathBuf>,
    /// With its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    pub user: Option<String>,
    /// The user's password, or else a token.
    pub secret: Option<Secret>,
}

impl Login {
    /// Without credentials, a secure local cluster is accessed with its node certificate.
    pub async fn of(global: &GlobalArgs) -> anyhow::Result<Self> {
        let login = &global.login;
        let secret = secret(login).await?;
        let mut certificate = login.tls_certificate.as_ref().map(|file| {
            (file.clone(), login.tls_key.clone().unwrap_or_else(|| file.with_extension("key")))
        });
        let dir = ClusterDir::new(global.dir.clone().unwrap_or_else(|| DIR_DEFAULT.into()));
        let local = dir.authority().filter(|_| global.nodes.is_empty());
        let has_login = secret.is_some() || certificate.is_some();
        let system_bundle = system_authorities().filter(|_| has_login);
        let authority = match (&login.tls_authority, local, system_bundle) {
            (Some(file), ..) => Some(file.clone()),
            (_, Some(local), _) => {
                if !has_login {
                    certificate = Some(local.files_of(NODE_CERTIFICATE));
                }
                Some(local.file())
            }
            (.., Some(file)) => Some(file.into()),
            _ if has_login => return usage("a login needs TLS; give --tls-authority"),
            _ => None,
        };
        Ok(Self { authority, certificate, user: login.user.clone(), secret })
    }
}

pub async fn options(global: &GlobalArgs) -> anyhow::Result<ConnectOptions> {
    let Login { authority, certificate, user, secret } = Login::of(global).await?;
    let mut options = ConnectOptions::default().client_id("quipu");
    if let Some(authority) = authority {
        options = options.tls(authority);
    }
    if let Some((certificate, key)) = certificate {
        options = options.certificate(certificate, key);
    }
    Ok(match (user, secret) {
        (Some(user), Some(password)) => options.password(user, password),
        (None, Some(token)) => match token_source(&global.login) {
            Some(source) => options.token_source(source),
            None => options.token(token),
        },
        (_, None) => options,
    })
}

/// Returns the password if a user is given, else the token. The result is cached, because its
/// source may be a pipe that can be read only once.
pub async fn secret(login: &LoginArgs) -> anyhow::Result<Option<Secret>> {
    static READ: OnceCell<Option<Secret>> = OnceCell::const_new();
    let read = async || match (&login.user, &login.password_file, &login.token_file) {
        (Some(_), _, Some(_)) => usage("give --user or --token-file, not both"),
        (None, Some(_), _) => usage("--password-file needs --user"),
        (None, _, None) if login.tls_certificate.is_some() => Ok(None),
        (None, _, None) if let Some(file) = &login.sign_in_file => {
            Ok(Some(SignIn::tokens(file).token().await?))
        }
        (None, _, file) => given(file.as_deref(), "QUIPU_TOKEN").await,
        (Some(user), file, _) => match given(file.as_deref(), "QUIPU_PASSWORD").await? {
            None => prompt(&format!("Password of {user}"), "--password-file or QUIPU_PASSWORD")
                .map(Some),
            given => Ok(given),
        },
    };
    READ.get_or_try_init(read).await.cloned()
}

/// Reads a new user's password from a file, the environment or a prompt.
pub async fn new_password(file: Option<&Path>) -> anyhow::Result<Secret> {
    if let Some(given) = given(file, "QUIPU_NEW_PASSWORD").await? {
        // A password file loses its line ending, so the variable must too for both to match.
        let line = given.without_line_end();
        if line.is_some() {
            note("the line end in QUIPU_NEW_PASSWORD is not part of the password");
        }
        let password = line.unwrap_or(given);
        ensure!(!password.expose().is_empty(), "the password is empty");
        return Ok(password);
    }
    let ask = |what| prompt(what, "--new-password-file, QUIPU_NEW_PASSWORD or --no-password");
    let password = ask("New password")?;
    ensure!(password == ask("The same again")?, "the two passwords differ");
    Ok(password)
}

/// Where a command that outlasts its token gets the next one.
fn token_source(login: &LoginArgs) -> Option<TokenSource> {
    let Some(file) = login.token_file.clone() else {
        return login.sign_in_file.as_deref().map(SignIn::tokens);
    };
    // A pipe can be read only once.
    file.is_file().then(|| TokenSource::new(move || read_secret(file.clone())))
}

async fn given(file: Option<&Path>, variable: &str) -> anyhow::Result<Option<Secret>> {
    let Some(file) = file else {
        return Ok(std::env::var(variable)
            .ok()
            .filter(|value| !value.is_empty())
            .map(Secret::from));
    };
    read_secret(file.to_owned()).await.map(Some)
}

async fn read_secret(file: PathBuf) -> anyhow::Result<Secret> {
    let text = text_file::read(&file).await?;
    match Vec::from_iter(text.split(['\r', '\n']).filter(|line| !line.trim().is_empty()))[..] {
        [line] => Ok(line.into()),
        _ => usage(format!("{} must have one line, with the secret", file.display())),
    }
}

fn prompt(what: &str, instead: &str) -> anyhow::Result<Secret> {
    if !std::io::stderr().is_terminal() {
        return usage(format!("there is no terminal to ask for a password; use {instead}"));
    }
    let typed =
        rpassword::prompt_password(format!("{what}: ")).context("can't read the password")?;
    ensure!(!typed.is_empty(), "the password is empty");
    Ok(typed.into())
}
