//! Permissions, with the words and numbers of Kafka's ACLs, and the function that decides by them.

use std::fmt;
use std::str::FromStr;

use super::{ANY, AUDIT_TOPIC, Access};

macro_rules! numbered {
    ($(#[$about:meta])* $name:ident { $($each:ident $number:literal $word:literal,)+ }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $(#[doc = $word] $each,)+
        }

        impl $name {
            /// As Kafka numbers it, and as it is stored.
            #[must_use]
            pub fn number(self) -> u8 {
                match self { $(Self::$each => $number,)+ }
            }

            /// The one with this number.
            #[must_use]
            pub fn of_number(number: u8) -> Option<Self> {
                [$(Self::$each),+].into_iter().find(|it| it.number() == number)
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
    /// What is done to a resource.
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
    /// What there are permissions for.
    ResourceKind {
        Topic 2 "topic",
        Group 3 "group",
        Cluster 4 "cluster",
    }
}

/// One topic, one group, or the cluster, whose name is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resource<'a>(pub ResourceKind, pub &'a str);

/// Resources of one kind: `topic:orders`, `topic:orders-*`, `group:*` or `cluster`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    /// Of which kind.
    pub kind: ResourceKind,
    /// One name, or with `*` at its end all that begin so.
    pub name: String,
}

/// One permission, or one prohibition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// A name, or `*`.
    pub user: String,
    /// To what.
    pub resources: Pattern,
    /// What.
    pub operation: Operation,
    /// Else it denies.
    pub allows: bool,
    /// From where: an IP address, or `*`.
    pub host: String,
}

impl Access {
    /// The rule that decides: one that denies, or else one that allows. Without any it is denied.
    #[must_use]
    pub fn deciding(
        &self,
        (user, host): (&str, &str),
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<&Rule> {
        let own = [user, ANY].into_iter().filter_map(|user| self.rules.get(user)).flatten();
        let from_there = own.filter(|rule| rule.host == ANY || rule.host == host);
        from_there.filter(|rule| rule.covers(operation, resource)).min_by_key(|rule| rule.allows)
    }
}

impl Resource<'_> {
    /// The cluster itself.
    pub const CLUSTER: Resource<'static> = Resource(ResourceKind::Cluster, "");
    /// The topic that nodes write.
    pub const AUDIT: Resource<'static> = Resource(ResourceKind::Topic, AUDIT_TOPIC);
}

impl Pattern {
    /// Whether a resource is one of them.
    #[must_use]
    pub fn has(&self, Resource(kind, name): Resource<'_>) -> bool {
        let is_named =
            self.name.strip_suffix(ANY).map_or(self.name == name, |it| name.starts_with(it));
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
                // A program that reads all topics shall not learn who else does what, nor fail
                // at a topic that it sees and may not read.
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
        let kind = kind.parse().ok().filter(|it| (*it == ResourceKind::Cluster) == name.is_empty());
        let wrong = || format!("{text:?} is not topic:NAME, group:NAME or cluster");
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
