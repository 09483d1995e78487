//! ACL rules, with Kafka's names and numbers, and the authorization decision.

use std::fmt;
use std::str::FromStr;

use super::{ANY, AUDIT_TOPIC, Access, IssuedName};
use crate::ids::TopicName;

macro_rules! numbered {
    ($(#[$about:meta])* $name:ident { $($each:ident $number:literal $word:literal,)+ }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $(#[doc = $word] $each,)+
        }

        impl $name {
            /// The number in the Kafka protocol, which is also the stored form.
            #[must_use]
            pub fn number(self) -> u8 {
                match self { $(Self::$each => $number,)+ }
            }

            #[must_use]
            pub fn of_number(number: u8) -> Option<Self> {
                [$(Self::$each),+].into_iter().find(|value| value.number() == number)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $(Self::$each => $word,)+ })
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                match text.to_ascii_lowercase().as_str() {
                    $($word => Ok(Self::$each),)+
                    _ => Err(format!("{text:?} is none of {}", [$($word),+].join(", "))),
                }
            }
        }
    };
}

numbered! {
    /// An ACL operation.
    Operation {
        All 2 "all",
        Read 3 "read",
        Write 4 "write",
        Create 5 "create",
        Delete 6 "delete",
        Alter 7 "alter",
        Describe 8 "describe",
        ClusterAction 9 "cluster-action",
        DescribeConfigs 10 "describe-configs",
        AlterConfigs 11 "alter-configs",
        IdempotentWrite 12 "idempotent-write",
    }
}

numbered! {
    /// An ACL resource type.
    ResourceKind {
        Topic 2 "topic",
        Group 3 "group",
        Cluster 4 "cluster",
        TransactionalId 5 "transactional-id",
    }
}

/// One topic, group or transactional id, or the cluster, whose name is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resource<'a>(pub ResourceKind, pub &'a str);

/// Resources of one kind: `topic:orders`, `topic:orders-*`, `group:*` or `cluster`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    pub kind: ResourceKind,
    /// An exact name, or a prefix followed by `*`.
    pub name: String,
}

/// An ACL entry that allows or denies an operation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// A user name, an [`IssuedName`], or `*`.
    pub user: String,
    pub resources: Pattern,
    pub operation: Operation,
    /// `true` allows the operation, `false` denies it.
    pub allows: bool,
    /// The client's IP address, or `*`.
    pub host: String,
}

impl Access {
    /// Returns the rule that decides a request. A denying rule wins over an allowing one. `None`
    /// means that no rule matches, and the request is denied.
    #[must_use]
    pub fn deciding(
        &self,
        (user, host): (&str, &str),
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<&Rule> {
        self.deciding_with_groups((user, &[], host), operation, resource)
    }

    /// Like [`Access::deciding`], for a user whom rules also mean by the names of `groups`.
    #[must_use]
    pub fn deciding_with_groups(
        &self,
        (user, groups, host): (&str, &[String], &str),
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<&Rule> {
        let names = [user, ANY].into_iter().chain(groups.iter().map(String::as_str));
        let own = names.filter_map(|name| self.rules.get(name)).flatten();
        let from_there = own.filter(|rule| rule.host == ANY || rule.host == host);
        from_there.filter(|rule| rule.covers(operation, resource)).min_by_key(|rule| rule.allows)
    }

    /// Returns the reason why no request can ever match `rule`, if there is one.
    #[must_use]
    pub fn why_ineffective(&self, rule: &Rule) -> Option<String> {
        use Operation::{Alter, ClusterAction, Create, Delete, IdempotentWrite, Read, Write};
        let Pattern { kind, name } = &rule.resources;
        let operation = rule.operation;
        let is_never_checked = match (kind, operation) {
            // Kafka's tools grant this along with `write`, which is all a producer needs here.
            (_, IdempotentWrite) => !rule.allows,
            (ResourceKind::TransactionalId, _) => {
                !matches!(operation, Write | Operation::Describe | Operation::All)
            }
            (ResourceKind::Topic | ResourceKind::Group, ClusterAction)
            | (ResourceKind::Group, Write | Create | Alter)
            | (ResourceKind::Cluster, Read | Write | Delete) => true,
            _ => false,
        };
        // Validate a prefix by validating a name that starts with it.
        let example =
            name.strip_suffix(ANY).map_or_else(|| name.clone(), |prefix| format!("{prefix}a"));
        let is_local = rule.user != ANY && IssuedName::parse(&rule.user).is_none();
        if is_local && !self.users.contains_key(&rule.user) {
            Some(format!("there is no user {}", rule.user))
        } else if is_never_checked {
            Some(format!("no request needs {operation} on a {kind}"))
        } else if *kind == ResourceKind::Topic && TopicName::new(example).is_err() {
            Some("no topic can have such a name".to_owned())
        } else {
            None
        }
    }
}

impl Resource<'_> {
    pub const CLUSTER: Resource<'static> = Resource(ResourceKind::Cluster, "");
    /// The audit topic.
    pub const AUDIT: Resource<'static> = Resource(ResourceKind::Topic, AUDIT_TOPIC);
}

impl Pattern {
    /// Whether the pattern matches a resource.
    #[must_use]
    pub fn has(&self, Resource(kind, name): Resource<'_>) -> bool {
        let is_named = self
            .name
            .strip_suffix(ANY)
            .map_or(self.name == name, |prefix| name.starts_with(prefix));
        self.kind == kind && is_named
    }
}

impl Rule {
    fn covers(&self, operation: Operation, resource: Resource<'_>) -> bool {
        use Operation::{
            All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
        };
        let is_implied = matches!(
            (self.operation, operation),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
        let is_meant = [All, operation].contains(&self.operation) || self.allows && is_implied;
        is_meant
            && match (self.allows, operation, resource) {
                // Wildcards don't grant the audit topic. A program that reads all topics must
                // neither see other users' activity nor fail on a topic that it can list but not
                // read.
                (true, _, Resource::AUDIT) if self.operation != Describe => {
                    self.resources.kind == ResourceKind::Topic && self.resources.name == AUDIT_TOPIC
                }
                (true, Create, _) if self.resources.has(Resource::CLUSTER) => true,
                _ => self.resources.has(resource),
            }
    }
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Pattern, String> {
        let (kind, name) = text.split_once(':').unwrap_or((text, ""));
        let kind =
            kind.parse().ok().filter(|kind| (*kind == ResourceKind::Cluster) == name.is_empty());
        let wrong =
            || format!("{text:?} is not topic:NAME, group:NAME, transactional-id:NAME or cluster");
        Ok(Pattern { kind: kind.ok_or_else(wrong)?, name: name.to_owned() })
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.0, if self.1.is_empty() { "" } else { ":" }, self.1)
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Resource(self.kind, &self.name).fmt(f)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rule { user, resources, operation, allows, host } = self;
        let effect = if *allows { "allow" } else { "deny" };
        write!(f, "{effect} {user} {operation} {resources} from {host}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_for_the_user_or_for_any_of_its_groups_wins() {
        let mut access = Access::default();
        for (user, allows) in [("group:a:ops", true), ("group:a:new", false), ("a:eve", false)] {
            let (resources, host) = ("topic:*".parse().unwrap(), ANY.to_owned());
            let rule =
                Rule { user: user.into(), resources, operation: Operation::Read, allows, host };
            access.rules.entry(rule.user.clone()).or_default().insert(rule);
        }
        let allows = |user, groups: &[&str]| {
            let groups = Vec::from_iter(groups.iter().map(|name| format!("group:a:{name}")));
            let topic = Resource(ResourceKind::Topic, "orders");
            let rule = access.deciding_with_groups((user, &groups, "::1"), Operation::Read, topic);
            rule.map(|rule| rule.allows)
        };
        assert_eq!(allows("a:ann", &["dev", "ops"]), Some(true));
        assert_eq!(allows("a:ann", &["dev"]), None);
        assert_eq!([allows("a:ann", &["ops", "new"]), allows("a:eve", &["ops"])], [Some(false); 2]);
    }

    #[test]
    fn a_rule_that_no_request_matches_is_found() {
        let mut access = Access::default();
        access.users.entry("ann".to_owned()).or_default();
        for (user, operation, resources, why) in [
            ("ann", "read", "topic:wages", None),
            ("*", "all", "topic:*", None),
            ("ann", "read", "group:a b", None),
            ("an", "read", "topic:wages", Some("there is no user an")),
            ("ann", "write", "group:g", Some("no request needs write on a group")),
            ("ann", "read", "topic:a,b*", Some("no topic can have such a name")),
        ] {
            let rule = Rule {
                user: user.to_owned(),
                resources: resources.parse().unwrap(),
                operation: operation.parse().unwrap(),
                allows: false,
                host: ANY.to_owned(),
            };
            assert_eq!(access.why_ineffective(&rule).as_deref(), why, "{rule}");
        }
    }
}
