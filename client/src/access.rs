//! Users, tokens, rules and quotas (docs/operating/security.md).

use std::time::Duration;

use quipu_proto::v1;
use quipu_proto::v1::access_client::AccessClient;
pub use quipu_proto::v1::{
    ChangeAccessRequest as Changes, DescribeAccessResponse as Tables, ExplainResponse as Decision,
    NewUser, Quota, Rule, Token, User,
};
use tonic::{Response, Status};

use crate::calls::Target;
use crate::connections::Channel;
use crate::{CallError, Client, Secret};

/// The fullest tables, with the longest names.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// Reads and changes them. [`Client::access`] makes it.
#[derive(Debug, Clone)]
pub struct Access(Client);

/// The rules that a common job needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Appends to topics.
    Producer,
    /// Reads topics, and is a member of groups.
    Consumer,
    /// Sees everything but records, and moves, drains and upgrades nodes.
    Operator,
    /// Does everything, also to users, and reads the audit.
    Admin,
}

impl Role {
    /// Its rules for a user. A producer and a consumer get them for `resources`, such as
    /// `topic:orders` and `group:billing`; the others for the whole cluster.
    #[must_use]
    pub fn rules(self, user: &str, resources: &[&str]) -> Vec<Rule> {
        let everything = &["cluster", "topic:*", "group:*"][..];
        let grants = match self {
            Role::Producer => vec![("write", resources)],
            Role::Consumer => vec![("read", resources)],
            Role::Operator => vec![
                ("describe", everything),
                ("describe-configs", &everything[..2]),
                ("cluster-action", &["cluster"]),
            ],
            Role::Admin => vec![("all", everything), ("all", &["topic:_audit"])],
        };
        let each = grants
            .into_iter()
            .flat_map(|(operation, all)| all.iter().map(move |it| allow(user, operation, it)));
        each.collect()
    }
}

/// A rule that allows one thing, from anywhere.
#[must_use]
pub fn allow(user: &str, operation: &str, resource: &str) -> Rule {
    let [user, operation, resource, host] = [user, operation, resource, "*"].map(str::to_owned);
    Rule { user, operation, resource, deny: false, host }
}

impl Client {
    /// Users, tokens, rules and quotas.
    #[must_use]
    pub fn access(&self) -> Access {
        Access(self.clone())
    }
}

impl Access {
    /// All of them, without any secret.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `describe` on the cluster.
    pub async fn tables(&self) -> Result<Tables, CallError> {
        self.call(true, v1::DescribeAccessRequest {}, async |mut it, asked| {
            it.describe_access(asked).await
        })
        .await
    }

    /// Makes all changes or none. They hold on every node within 5 s.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `alter` on the cluster. An unknown outcome is not repeated.
    pub async fn change(&self, changes: Changes) -> Result<(), CallError> {
        let has_secret = changes.set_users.iter().any(|user| !user.password.is_empty());
        if has_secret && self.0.shared.connections.is_plain {
            return Err(CallError::invalid_input("a password is sent only over TLS"));
        }
        self.call(false, changes, async |mut it, asked| it.change_access(asked).await)
            .await
            .map(drop)
    }

    /// A new token of a user, and its text, which can't be had again.
    ///
    /// # Errors
    /// As [`Access::change`].
    pub async fn create_token(
        &self,
        user: &str,
        lifetime: Duration,
    ) -> Result<(Token, Secret), CallError> {
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        let request = v1::CreateTokenRequest { user: user.to_owned(), lifetime_ms };
        let made =
            self.call(false, request, async |mut it, asked| it.create_token(asked).await).await?;
        Ok((made.token.unwrap_or_default(), made.secret.into()))
    }

    /// Whether what `question` would allow is allowed, and by which rule.
    ///
    /// # Errors
    /// As [`Access::tables`], for a question about another user.
    pub async fn explain(&self, question: Rule) -> Result<Decision, CallError> {
        let request = v1::ExplainRequest { question: Some(question) };
        self.call(true, request, async |mut it, asked| it.explain(asked).await).await
    }

    async fn call<Q: Clone, T, R>(
        &self,
        repeatable: bool,
        request: Q,
        ask: impl Fn(AccessClient<Channel>, Q) -> R,
    ) -> Result<T, CallError>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let shared = &self.0.shared;
        let client =
            |channel| AccessClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
        shared
            .call(&Target::Metadata, shared.patience(repeatable), |it| {
                ask(client(it.channel), request.clone())
            })
            .await
    }
}
