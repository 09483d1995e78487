//! `quipu context` and `quipu login`: store a cluster's addresses and a login under a name.

use std::path::{PathBuf, absolute};
use std::{env, fs};

use anyhow::Context as _;
use local_nodes::authority::write_secret;
use quipu_command::args::{GlobalArgs, LoginArgs};
use quipu_command::failure::usage;
use quipu_command::output::note;
use quipu_command::sign_in::{Issuer, SignIn};
use quipu_command::{login, text_file};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{done, list};
use crate::args::{ContextCommand, SignInArgs};

#[derive(Serialize, Deserialize)]
struct Stored {
    nodes: Vec<String>,
    #[serde(flatten)]
    login: LoginArgs,
    /// Where `quipu login` signs in again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    issuer: Option<Issuer>,
}

pub(super) async fn run(global: &GlobalArgs, command: ContextCommand) -> anyhow::Result<()> {
    match command {
        ContextCommand::Add { name } => add(global, &name).await,
        ContextCommand::Rm { name } => {
            fs::remove_file(file(&name, "json")?).with_context(|| unknown(&name))?;
            // Not every context has a secret file.
            drop(fs::remove_file(file(&name, "secret")?));
            SignIn::end(&file(&name, "sign-in")?).await;
            done(global, &format!("removed context {name}"))
        }
        ContextCommand::Ls => {
            let files = fs::read_dir(folder()?).into_iter().flatten().flatten();
            let names = files.filter_map(|entry| {
                Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned())
            });
            let mut rows = Vec::new();
            for name in std::collections::BTreeSet::from_iter(names) {
                let Stored { nodes, login, .. } = load(&name).await?;
                rows.push([json!(name), json!(nodes), json!(login.user)]);
            }
            list(global, ["context", "nodes", "user"], rows)
        }
    }
}

/// Fills in unset options from `--context`. Other nodes are rejected, so that the context's
/// credentials go only to its own cluster.
pub(super) async fn apply(global: &mut GlobalArgs) -> anyhow::Result<()> {
    let Some(name) = &global.context else { return Ok(()) };
    let Stored { nodes, mut login, .. } = load(name).await?;
    if global.dir.is_some() || !global.nodes.iter().all(|node| nodes.contains(node)) {
        return usage(format!(
            "context {name} has its own nodes; leave out --dir, --nodes and QUIPU_NODES"
        ));
    }
    let own = &mut global.login;
    let tls_authority = own.tls_authority.take().or(login.tls_authority.take());
    if own.user.is_none() && own.token_file.is_none() && own.tls_certificate.is_none() {
        *own = login;
    }
    own.tls_authority = tls_authority;
    global.nodes = nodes;
    Ok(())
}

/// Signs in, stores the context, and tries the token at the cluster.
pub(super) async fn sign_in(global: &GlobalArgs, args: SignInArgs) -> anyhow::Result<()> {
    let Some(name) = args.name.as_ref().or(global.context.as_ref()) else {
        return usage("name a context: quipu login NAME --nodes HOST:PORT --issuer URL");
    };
    let known = if file(name, "json")?.exists() { Some(load(name).await?) } else { None };
    let issuer = issuer_of(&args, known.as_ref().and_then(|known| known.issuer.clone()))?;
    let (nodes, authority) = known.map(|it| (it.nodes, it.login.tls_authority)).unwrap_or_default();
    let nodes = if global.nodes.is_empty() { nodes } else { global.nodes.clone() };
    let (Some(issuer), false) = (issuer, nodes.is_empty()) else {
        return usage(format!("the first sign-in of context {name} needs --nodes and --issuer"));
    };
    let tls_authority =
        global.login.tls_authority.as_ref().map(absolute).transpose()?.or(authority);
    let sign_in = SignIn::begin(issuer.clone()).await?;
    let kept = file(name, "sign-in")?;
    sign_in.store(&kept)?;
    let login = LoginArgs { tls_authority, sign_in_file: Some(kept), ..LoginArgs::default() };
    store(name, &Stored { nodes: nodes.clone(), login: login.clone(), issuer: Some(issuer) })?;
    let signed_in = GlobalArgs { nodes, login, dir: None, ..global.clone() };
    super::connect(&signed_in).await.context("signed in at the issuer, but not at the cluster")?;
    if !sign_in.is_renewable() {
        note("the issuer will not renew this token; try --scope 'openid profile offline_access'");
    }
    done(global, &format!("signed in; use it with --context {name} or QUIPU_CONTEXT={name}"))
}

/// The issuer of the last sign-in, with what the arguments change.
fn issuer_of(args: &SignInArgs, last: Option<Issuer>) -> anyhow::Result<Option<Issuer>> {
    let named = args.issuer.clone().map(|url| Issuer {
        url,
        client_id: "quipu".to_owned(),
        scope: "openid profile".to_owned(),
        authority: None,
    });
    let Some(issuer) = named.or(last) else { return Ok(None) };
    Ok(Some(Issuer {
        url: issuer.url,
        client_id: args.client_id.clone().unwrap_or(issuer.client_id),
        scope: args.scope.clone().unwrap_or(issuer.scope),
        authority: args.issuer_authority.as_ref().map(absolute).transpose()?.or(issuer.authority),
    }))
}

async fn add(global: &GlobalArgs, name: &str) -> anyhow::Result<()> {
    if global.nodes.is_empty() {
        return usage("a context needs --nodes");
    }
    let mut login = global.login.clone();
    let kept = file(name, "secret")?;
    let secret = login::secret(&login).await?;
    let LoginArgs {
        tls_authority, tls_certificate, tls_key, user, password_file, token_file, ..
    } = &mut login;
    let source = if user.is_some() { password_file } else { token_file };
    if let Some(secret) = secret.filter(|_| !source.as_ref().is_some_and(|path| path.is_file())) {
        write_secret(source.insert(kept), secret.expose())?;
    }
    for path in [tls_authority, tls_certificate, tls_key, source].into_iter().flatten() {
        *path = absolute(&*path)?;
    }
    store(name, &Stored { nodes: global.nodes.clone(), login, issuer: None })?;
    done(global, &format!("stored context {name}; use it with --context or QUIPU_CONTEXT"))
}

fn store(name: &str, stored: &Stored) -> anyhow::Result<()> {
    write_secret(&file(name, "json")?, &serde_json::to_string_pretty(stored)?)
}

async fn load(name: &str) -> anyhow::Result<Stored> {
    let path = file(name, "json")?;
    anyhow::ensure!(path.exists(), unknown(name));
    serde_json::from_str(&text_file::read(&path).await?)
        .with_context(|| format!("{} is damaged", path.display()))
}

fn unknown(name: &str) -> String {
    format!("there is no context {name}; see `quipu context ls`")
}

fn file(name: &str, ending: &str) -> anyhow::Result<PathBuf> {
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
        return usage("the name of a context has only letters, digits, -, _ and .");
    }
    Ok(folder()?.join(format!("{name}.{ending}")))
}

fn folder() -> anyhow::Result<PathBuf> {
    let named = env::var_os("XDG_CONFIG_HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = named.or_else(|| Some(env::home_dir()?.join(".config")));
    Ok(config.context("there is no home folder; set XDG_CONFIG_HOME")?.join("quipu/contexts"))
}
