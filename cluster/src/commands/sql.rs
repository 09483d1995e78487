//! `quipu sql`: becomes the program `quipu-sql`, with the cluster and the login of this command.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::Context as _;
use quipu_command::args::GlobalArgs;
use quipu_command::local::sql_server;
use quipu_command::login::Login;

pub(super) async fn run(global: &GlobalArgs, sql: &str) -> anyhow::Result<()> {
    let program = sql_server::program()?;
    let Login { authority, certificate, user, secret } = Login::of(global).await?;
    let mut command = Command::new(&program);
    command.args(["query", "--nodes", &super::nodes(global)?.join(",")]);
    command.args(super::is_json(global).then_some("--json"));
    command.args(user.map(|user| format!("--user={user}")));
    command.envs(authority.map(|file| ("QUIPU_TLS_AUTHORITY", file)));
    // Other users of the machine can read arguments.
    command.envs(secret.as_ref().map(|secret| ("QUIPU_SQL_SECRET", secret.expose())));
    if let Some((certificate, key)) = certificate {
        command.arg("--certificate").args([certificate, key]);
    }
    Err(command.args(["--", sql]).exec()).context(format!("can't run {}", program.display()))
}
