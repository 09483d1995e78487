//! Changes to users, tokens, ACL rules and quotas. A command's changes are applied atomically.

use std::fmt;

use super::{
    ANY, Access, Holder, IssuedName, Mechanism, Quota, Rule, SecretBytes, TokenRecord, Verifier,
};
use crate::limits::{ACCESS_CHANGES_MAX, ACCESS_NAME_BYTES_MAX, ACCESS_ROWS_MAX, SALT_BYTES_MAX};
use crate::metadata::MetadataOutcome;

/// The PBKDF2 iteration counts that Kafka accepts.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4_096..=16_384;

/// The changes that one replicated command makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessChanges {
    /// Becomes [`Access::pepper`] if there is none yet.
    pub pepper: SecretBytes,
    /// Applied in this order.
    pub changes: Vec<AccessChange>,
}

/// One change. Every change is idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessChange {
    /// Creates a user, unless it exists.
    AddUser(String),
    /// Sets or removes a user's password for one mechanism.
    SetPassword(String, Mechanism, Option<Verifier>),
    /// Removes a user with its tokens, rules and quota, so that a later user of that name inherits
    /// nothing.
    RemoveUser(String),
    /// Adds a token with an id.
    AddToken(u64, TokenRecord),
    /// Revokes a token.
    RemoveToken(u64),
    /// Adds a rule. The rule's user need not exist yet.
    AddRule(Rule),
    /// Removes exactly this rule.
    RemoveRule(Rule),
    /// Sets a quota, or removes it if it has no limit at all.
    SetQuota(Holder, Quota),
}

impl Access {
    /// Returns a copy of the tables with the command applied.
    pub(crate) fn changed(&self, command: &AccessChanges) -> Result<Access, MetadataOutcome> {
        let mut next = self.clone();
        if next.pepper.0.is_empty() {
            next.pepper = command.pepper.clone();
        }
        for change in &command.changes {
            next.change(change.clone()).ok_or(MetadataOutcome::UnknownUser)?;
        }
        next.rules.retain(|_, rules| !rules.is_empty());
        if next.row_count() > ACCESS_ROWS_MAX { Err(MetadataOutcome::AccessFull) } else { Ok(next) }
    }

    /// Returns the command that rebuilds these tables from empty ones. Snapshots store this form.
    #[must_use]
    pub fn as_changes(&self) -> AccessChanges {
        let mut changes = Vec::new();
        for (user, passwords) in self.users.clone() {
            changes.push(AccessChange::AddUser(user.clone()));
            let set = |(mechanism, verifier)| {
                AccessChange::SetPassword(user.clone(), mechanism, Some(verifier))
            };
            changes.extend(passwords.into_iter().map(set));
        }
        changes.extend(
            self.tokens.iter().map(|(id, token)| AccessChange::AddToken(*id, token.clone())),
        );
        changes.extend(self.rules().cloned().map(AccessChange::AddRule));
        changes.extend(
            self.quotas
                .iter()
                .map(|(holder, quota)| AccessChange::SetQuota(holder.clone(), *quota)),
        );
        AccessChanges { pepper: self.pepper.clone(), changes }
    }

    /// Applies one change. Returns `None` if the change needs a user that does not exist.
    fn change(&mut self, change: AccessChange) -> Option<()> {
        match change {
            AccessChange::AddUser(user) => _ = self.users.entry(user).or_default(),
            AccessChange::SetPassword(user, mechanism, verifier) => {
                let passwords = self.users.get_mut(&user)?;
                passwords.remove(&mechanism);
                passwords.extend(verifier.map(|verifier| (mechanism, verifier)));
            }
            AccessChange::RemoveUser(user) => {
                self.users.remove(&user);
                self.rules.remove(&user);
                self.tokens.retain(|_, token| token.user != user);
                self.quotas.remove(&Holder::User(user));
            }
            AccessChange::AddToken(id, token) => {
                self.users.get(&token.user)?;
                self.tokens.insert(id, token);
            }
            AccessChange::RemoveToken(id) => _ = self.tokens.remove(&id),
            AccessChange::AddRule(rule) => {
                _ = self.rules.entry(rule.user.clone()).or_default().insert(rule)
            }
            AccessChange::RemoveRule(rule) => {
                _ = self.rules.get_mut(&rule.user).map(|all| all.remove(&rule))
            }
            AccessChange::SetQuota(holder, [0, 0, 0]) => _ = self.quotas.remove(&holder),
            AccessChange::SetQuota(holder, quota) => _ = self.quotas.insert(holder, quota),
        }
        Some(())
    }
}

impl AccessChanges {
    /// Validates the command before it is proposed.
    ///
    /// # Errors
    ///
    /// A message for the client that names the first invalid change.
    pub fn check(&self) -> Result<(), String> {
        if self.changes.len() > ACCESS_CHANGES_MAX {
            return Err(format!("one request makes at most {ACCESS_CHANGES_MAX} changes"));
        }
        self.changes.iter().try_for_each(AccessChange::check)
    }
}

impl AccessChange {
    /// Whether the change is about a user or group of an issuer.
    pub(super) fn names_issuer(&self) -> bool {
        matches!(self,
            Self::AddRule(Rule { user, .. })
            | Self::RemoveRule(Rule { user, .. })
            | Self::SetQuota(Holder::User(user), _) if user.contains(':'))
    }

    fn check(&self) -> Result<(), String> {
        match self {
            Self::SetPassword(_, _, Some(verifier))
                if !ITERATIONS.contains(&verifier.iterations) =>
            {
                Err(format!("a password needs {ITERATIONS:?} iterations"))
            }
            Self::SetPassword(_, _, Some(verifier))
                if !(1..=SALT_BYTES_MAX).contains(&verifier.salt.len()) =>
            {
                Err(format!("a salt has 1 to {SALT_BYTES_MAX} bytes"))
            }
            Self::AddUser(user)
            | Self::SetPassword(user, ..)
            | Self::RemoveUser(user)
            | Self::AddToken(_, TokenRecord { user, .. }) => check_user(user),
            Self::SetQuota(Holder::User(user), _) => match IssuedName::parse(user) {
                Some(IssuedName::User { name, .. }) if !name.contains(ANY) => check_name(user),
                Some(_) => Err("a quota is for one user, not for a group".to_owned()),
                None => check_user(user),
            },
            Self::AddRule(rule) | Self::RemoveRule(rule) => {
                let address =
                    rule.host.parse().map(|address: std::net::IpAddr| address.to_canonical());
                if rule.host != ANY
                    && address.map(|address| address.to_string()).as_ref() != Ok(&rule.host)
                {
                    return Err("a host is * or an IP address in its shortest form".to_owned());
                }
                let name = &rule.resources.name;
                if name.strip_suffix(ANY).unwrap_or(name).contains(ANY) {
                    return Err("* can stand only at the end of a name".to_owned());
                }
                check_name(name)?;
                check_principal(&rule.user)
            }
            Self::SetQuota(Holder::Client(id), _) => check_name(id),
            Self::RemoveToken(_) | Self::SetQuota(Holder::Default, _) => Ok(()),
        }
    }
}

impl fmt::Display for AccessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddUser(user) => write!(f, "add user {user}"),
            Self::SetPassword(user, mechanism, Some(_)) => {
                write!(f, "set {} of {user}", mechanism.name())
            }
            Self::SetPassword(user, mechanism, None) => {
                write!(f, "remove {} of {user}", mechanism.name())
            }
            Self::RemoveUser(user) => write!(f, "remove user {user}"),
            Self::AddToken(id, token) => write!(f, "add token {id:016x} of {}", token.user),
            Self::RemoveToken(id) => write!(f, "remove token {id:016x}"),
            Self::AddRule(rule) => write!(f, "add rule: {rule}"),
            Self::RemoveRule(rule) => write!(f, "remove rule: {rule}"),
            Self::SetQuota(holder, quota) => write!(f, "set quota of {holder} to {quota:?}"),
        }
    }
}

/// Checks whom a rule is for.
fn check_principal(text: &str) -> Result<(), String> {
    match IssuedName::parse(text) {
        Some(IssuedName::User { name: ANY, .. }) => Ok(()),
        Some(issued) if !issued.name().contains(ANY) => check_name(text),
        None if text == ANY => Ok(()),
        None if !text.contains(':') => check_user(text),
        _ => Err("a rule is for USER, ISSUER:USER, ISSUER:*, group:ISSUER:GROUP or *".to_owned()),
    }
}

fn check_user(name: &str) -> Result<(), String> {
    if name.is_empty() || name.contains([':', '*']) {
        Err("a user's name is not empty, and has neither : nor *".to_owned())
    } else {
        check_name(name)
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if name.len() > ACCESS_NAME_BYTES_MAX || name.contains(char::is_control) {
        Err(format!("a name has at most {ACCESS_NAME_BYTES_MAX} bytes, all printable"))
    } else {
        Ok(())
    }
}
