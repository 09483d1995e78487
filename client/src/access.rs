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

/// Response size limit: enough for full access tables with the longest names.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Reads and changes users, tokens, rules and quotas. Created by [`Client::access`].
#[derive(Debug, Clone)]
pub struct Access(Client);

/// A preset of access rules for a common job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Appends to topics.
    Producer,
    /// Reads topics and joins consumer groups.
    Consumer,
    /// Describes everything but cannot read records; moves replicas, drains and upgrades nodes.
    Operator,
    /// May do everything, including managing users and reading the audit log.
    Admin,
}

impl Role {
    /// Returns the rules that give `user` this role. The producer and consumer roles apply to
    /// `resources`, such as `topic:orders` and `group:billing`; the others to the whole cluster.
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
        let each = grants.into_iter().flat_map(|(operation, all)| {
            all.iter().map(move |resource| allow(user, operation, resource))
        });
        each.collect()
    }
}

/// Returns a rule that allows `user` to perform `operation` on `resource` from any host.
#[must_use]
pub fn allow(user: &str, operation: &str, resource: &str) -> Rule {
    let [user, operation, resource, host] = [user, operation, resource, "*"].map(str::to_owned);
    Rule { user, operation, resource, deny: false, host }
}

impl Client {
    /// Returns the API for users, tokens, rules and quotas.
    #[must_use]
    pub fn access(&self) -> Access {
        Access(self.clone())
    }
}

impl Access {
    /// Returns all users, tokens, rules and quotas, without their secrets.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `describe` on the cluster.
    pub async fn tables(&self) -> Result<Tables, CallError> {
        self.call(true, v1::DescribeAccessRequest {}, async |mut client, request| {
            client.describe_access(request).await
        })
        .await
    }

    /// Applies all changes atomically. They take effect on every node within 5 s.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` without `alter` on the cluster. A call with an unknown outcome is not
    /// retried.
    pub async fn change(&self, changes: Changes) -> Result<(), CallError> {
        let has_secret = changes.set_users.iter().any(|user| !user.password.is_empty());
        if has_secret && self.0.shared.connections.is_plain {
            return Err(CallError::invalid_input("a password is sent only over TLS"));
        }
        self.call(false, changes, async |mut client, request| client.change_access(request).await)
            .await
            .map(drop)
    }

    /// Creates a token for `user`. Returns it with its secret, which cannot be retrieved later.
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
        let made = self
            .call(false, request, async |mut client, request| client.create_token(request).await)
            .await?;
        Ok((made.token.unwrap_or_default(), made.secret.into()))
    }

    /// Checks whether the operation that `question` describes is allowed, and by which rule.
    ///
    /// # Errors
    /// As [`Access::tables`], for a question about another user.
    pub async fn explain(&self, question: Rule) -> Result<Decision, CallError> {
        let request = v1::ExplainRequest { question: Some(question) };
        self.call(true, request, async |mut client, request| client.explain(request).await).await
    }

    async fn call<Q: Clone, T, R>(
        &self,
        idempotent: bool,
        request: Q,
        send: impl Fn(AccessClient<Channel>, Q) -> R,
    ) -> Result<T, CallError>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let shared = &self.0.shared;
        let client =
            |channel| AccessClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        shared
            .call(&Target::Metadata, shared.call_policy(idempotent), |connection| {
                send(client(connection.channel), request.clone())
            })
            .await
    }
}
