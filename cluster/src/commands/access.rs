//! `quipu user`, `token`, `acl`, `quota` and `certificate`.
//!
//! Removing something that does not exist is an error, so that a typo can't pass for a revocation.

use std::time::Duration;

use anyhow::ensure;
use local_nodes::authority::Authority;
use quipu_client::access::{Changes, NewUser, Quota, Role, Rule, Token, allow};
use quipu_command::args::GlobalArgs;
use quipu_command::failure::{CommandError, usage};
use quipu_command::login;
use quipu_command::output::table::{Column, NONE, table};
use quipu_command::output::{note, print, print_json, print_line};
use serde_json::{Map, Value, json};

use super::{connect, is_json};
use crate::args::{AclCommand, CertificateArgs, QuotaCommand, RuleArgs, TokenCommand, UserCommand};

pub(super) async fn user(global: &GlobalArgs, command: UserCommand) -> anyhow::Result<()> {
    let access = connect(global).await?.access();
    let users = access.tables().await?.users;
    match command {
        UserCommand::Ls => list(
            global,
            ["user", "passwords"],
            users.iter().map(|user| [json!(user.name), json!(user.mechanisms)]),
        ),
        UserCommand::Add { name, new_password_file, no_password } => {
            let is_new = users.iter().all(|user| user.name != name);
            ensure!(is_new || !no_password, "there is a user {name} already");
            let mut user = NewUser { name: name.clone(), password: String::new() };
            if !no_password {
                user.password =
                    login::new_password(new_password_file.as_deref()).await?.expose().into();
            }
            access.change(Changes { set_users: vec![user], ..Changes::default() }).await?;
            done(
                global,
                &format!(
                    "{} user {name}",
                    if is_new { "added" } else { "changed the password of" }
                ),
            )
        }
        UserCommand::Rm { name } => {
            ensure!(users.iter().any(|user| user.name == name), "there is no user {name}");
            access
                .change(Changes { remove_users: vec![name.clone()], ..Changes::default() })
                .await?;
            done(global, &format!("removed user {name}"))
        }
    }
}

pub(super) async fn token(global: &GlobalArgs, command: TokenCommand) -> anyhow::Result<()> {
    let access = connect(global).await?.access();
    match command {
        TokenCommand::Ls => {
            let row = |token: &Token| [json!(token.id), json!(token.user), json!(end_of(token))];
            list(global, ["id", "user", "ends"], access.tables().await?.tokens.iter().map(row))
        }
        TokenCommand::Add { name, days } => {
            let (token, secret) =
                access.create_token(&name, Duration::from_hours(24) * days).await?;
            let id = &token.id;
            let ends = end_of(&token);
            if is_json(global) {
                return print_json(
                    &json!({ "id": id, "user": name, "ends": ends, "token": secret.expose() }),
                );
            }
            note(&format!("token {id} ends at {ends}; it is shown only this once"));
            print_line(secret.expose())
        }
        TokenCommand::Rm { id } => {
            let exists = access.tables().await?.tokens.iter().any(|token| token.id == id);
            ensure!(exists, "no token has this id; see `quipu token ls`");
            access
                .change(Changes { remove_tokens: vec![id.clone()], ..Changes::default() })
                .await?;
            done(global, &format!("revoked token {id}"))
        }
    }
}

pub(super) async fn acl(global: &GlobalArgs, command: AclCommand) -> anyhow::Result<()> {
    let access = connect(global).await?.access();
    let mut shown;
    match command {
        AclCommand::Ls { name } => {
            shown = access.tables().await?.rules;
            shown
                .retain(|rule| name.as_ref().is_none_or(|name| [name, "*"].contains(&&*rule.user)));
        }
        AclCommand::Add(args) => {
            shown = rules(&args)?;
            access.change(Changes { add_rules: shown.clone(), ..Changes::default() }).await?;
            // Ignore a failed lookup: the rules were added, and may now deny this caller the
            // tables.
            let name = &args.name;
            let tables = access.tables().await;
            if name != "*"
                && !name.contains(':')
                && tables.is_ok_and(|tables| tables.users.iter().all(|user| user.name != *name))
            {
                note(&format!("there is no user {name}; the rules apply only once it is added"));
            }
        }
        AclCommand::Rm(args) => {
            let existing = access.tables().await?.rules;
            let named = rules(&args)?;
            let count = named.iter().filter(|rule| existing.contains(rule)).count();
            ensure!(count > 0, "there is no such rule; see `quipu acl ls`");
            let what = format!("removed {count} of {} rules", named.len());
            access.change(Changes { remove_rules: named, ..Changes::default() }).await?;
            return done(global, &what);
        }
        AclCommand::Why(args) => {
            let mut rows = Vec::new();
            let mut all = true;
            for rule in rules(&args)? {
                let decision = access.explain(rule.clone()).await?;
                rows.push([
                    json!(rule.operation),
                    json!(rule.resource),
                    json!(decision.allowed),
                    json!(decision.reason),
                ]);
                all &= decision.allowed;
            }
            list(global, ["operation", "resource", "allowed", "why"], rows)?;
            return if all { Ok(()) } else { Err(CommandError::Reported.into()) };
        }
    }
    let row = |rule: &Rule| {
        [
            if rule.deny { "deny" } else { "allow" },
            &rule.user,
            &rule.operation,
            &rule.resource,
            &rule.host,
        ]
        .map(Value::from)
    };
    list(global, ["effect", "user", "operation", "resource", "host"], shown.iter().map(row))
}

pub(super) async fn quota(global: &GlobalArgs, command: QuotaCommand) -> anyhow::Result<()> {
    let access = connect(global).await?.access();
    let quotas = access.tables().await?.quotas;
    let (verb, holder, limits) = match command {
        QuotaCommand::Ls => {
            let limit = |value: u64| json!((value > 0).then_some(value));
            let row = |quota: &Quota| {
                [
                    json!(quota.holder),
                    limit(quota.bytes_in),
                    limit(quota.bytes_out),
                    limit(quota.requests),
                ]
            };
            return list(
                global,
                ["holder", "bytes_in", "bytes_out", "requests"],
                quotas.iter().map(row),
            );
        }
        QuotaCommand::Set { holder, bytes_in, bytes_out, requests } => {
            ("set", holder, [bytes_in, bytes_out, requests])
        }
        QuotaCommand::Rm { holder } => {
            ensure!(quotas.iter().any(|quota| quota.holder == holder), "{holder} has no quota");
            ("removed", holder, [None; 3])
        }
    };
    if limits.contains(&Some(0)) {
        return usage("a limit is at least 1; a rule with --deny allows nothing at all");
    }
    let [bytes_in, bytes_out, requests] = limits.map(|limit| limit.map_or(0, u64::from));
    let set_quotas = vec![Quota { holder: holder.clone(), bytes_in, bytes_out, requests }];
    access.change(Changes { set_quotas, ..Changes::default() }).await?;
    done(global, &format!("{verb} the quota of {holder}"))
}

pub(super) fn certificate(global: &GlobalArgs, args: CertificateArgs) -> anyhow::Result<()> {
    let authority = Authority(args.folder);
    authority.issue(&args.name, &args.node_at, args.days)?;
    let (certificate, key) = authority.files_of(&args.name);
    list(
        global,
        ["authority", "certificate", "key"],
        [[authority.file(), certificate, key].map(|path| json!(path.to_string_lossy()))],
    )
}

fn rules(args: &RuleArgs) -> anyhow::Result<Vec<Rule>> {
    let user = &args.name;
    let resources = Vec::from_iter(args.resources.iter().map(String::as_str));
    let rules = match (&*args.operation.to_lowercase(), resources.is_empty()) {
        ("admin", true) => Role::Admin.rules(user, &[]),
        ("operator", true) => Role::Operator.rules(user, &[]),
        ("admin" | "operator", _) => {
            return usage("this role is for the whole cluster; name no resource");
        }
        (_, true) => return usage("name a resource, such as topic:orders or group:billing"),
        ("producer", _) => Role::Producer.rules(user, &resources),
        ("consumer", _) => Role::Consumer.rules(user, &resources),
        (operation, _) => {
            resources.iter().map(|resource| allow(user, operation, resource)).collect()
        }
    };
    let host =
        args.host.map_or_else(|| "*".to_owned(), |address| address.to_canonical().to_string());
    Ok(rules.into_iter().map(|rule| Rule { deny: args.deny, host: host.clone(), ..rule }).collect())
}

fn end_of(token: &Token) -> String {
    let end = jiff::Timestamp::from_second((token.ends_ms / 1_000).cast_signed());
    end.unwrap_or(jiff::Timestamp::MAX).to_string()
}

pub(super) fn done(global: &GlobalArgs, what: &str) -> anyhow::Result<()> {
    if is_json(global) { print_json(&json!({ "done": what })) } else { print_line(what) }
}

/// Prints `rows` as a table, or as one JSON object per row.
pub(super) fn list<const N: usize>(
    global: &GlobalArgs,
    names: [&'static str; N],
    rows: impl IntoIterator<Item = [Value; N]>,
) -> anyhow::Result<()> {
    let mut rows = rows.into_iter();
    if is_json(global) {
        return rows.try_for_each(|row| {
            print_json(&Map::from_iter(names.map(String::from).into_iter().zip(row)))
        });
    }
    print(
        table(&names.map(Column::Text), rows.map(|row| row.iter().map(cell).collect())).as_bytes(),
    )
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(all) if !all.is_empty() => Vec::from_iter(all.iter().map(cell)).join(","),
        Value::Array(_) | Value::Null => NONE.to_owned(),
        other => other.to_string(),
    }
}
