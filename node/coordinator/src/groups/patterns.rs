//! Finds the topics that match a Kafka client's regular expression. A member rarely sends its
//! pattern, but every heartbeat needs the current matches, so they are cached until the metadata
//! changes.
//!
//! The cost is bounded: matching takes time linear in the length of the names, and the size of a
//! compiled expression is limited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use node_core::access::SYSTEM_TOPIC_IDS;
use node_core::ids::TopicName;
use node_core::limits::{SUBSCRIPTION_TOPICS_MAX, TOPIC_PATTERN_BYTES_MAX};
use node_core::metadata::MetadataState;
use node_core::position::RaftPosition;
use parking_lot::Mutex;
use regex::bytes::{Regex, RegexBuilder};

use node_runtime::env::in_place;
use node_runtime::limits;

/// Why a pattern is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("{0}")]
    Invalid(String),
    #[error("it matches {count} topics, and a subscription has at most {SUBSCRIPTION_TOPICS_MAX}")]
    TooMany { count: usize },
}

type Matched = Result<Arc<BTreeSet<TopicName>>, PatternError>;

/// A cache of each pattern's matches, valid for one version of the metadata.
#[derive(Debug, Default)]
pub(super) struct Patterns(Mutex<CachedMatches>);

#[derive(Debug, Default)]
struct CachedMatches {
    applied: Option<RaftPosition>,
    by_pattern: BTreeMap<String, Matched>,
}

impl Patterns {
    /// The topics whose whole names match.
    pub(super) fn matched(&self, metadata: &MetadataState, pattern: &str) -> Matched {
        {
            let mut known = self.0.lock();
            if known.applied != metadata.applied()
                || known.by_pattern.len() >= limits::TOPIC_PATTERNS_KEPT_MAX
            {
                *known = CachedMatches { applied: metadata.applied(), by_pattern: BTreeMap::new() };
            }
            if let Some(matched) = known.by_pattern.get(pattern) {
                return matched.clone();
            }
        }
        let of_users =
            metadata.topics().iter().filter(|(_, topic)| !SYSTEM_TOPIC_IDS.contains(&topic.id));
        let matched = in_place(|| find(of_users.map(|(name, _)| name), pattern));
        if let Err(refused) = &matched {
            tracing::warn!(pattern, %refused, "members with this pattern get no other topics");
        }
        let mut known = self.0.lock();
        if known.applied == metadata.applied() {
            known.by_pattern.insert(pattern.to_owned(), matched.clone());
        }
        matched
    }
}

fn find<'a>(topics: impl Iterator<Item = &'a TopicName>, pattern: &str) -> Matched {
    let regex = compile(pattern).map_err(PatternError::Invalid)?;
    let topics = topics.filter(|topic| regex.is_match(topic.as_str().as_bytes()));
    let matched: BTreeSet<TopicName> = topics.cloned().collect();
    if matched.len() > SUBSCRIPTION_TOPICS_MAX {
        Err(PatternError::TooMany { count: matched.len() })
    } else {
        Ok(Arc::new(matched))
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    let bytes = pattern.len();
    if bytes > TOPIC_PATTERN_BYTES_MAX {
        return Err(format!("it has {bytes} bytes, more than {TOPIC_PATTERN_BYTES_MAX}"));
    }
    let build = |pattern: &str| {
        // Topic names are ASCII, so character classes need no Unicode tables.
        let mut builder = RegexBuilder::new(pattern);
        builder.unicode(false).size_limit(limits::TOPIC_PATTERN_COMPILED_BYTES_MAX);
        builder.build().map_err(|error| error.to_string())
    };
    // Compile it alone first: unbalanced parentheses must not pair with those added below.
    build(pattern)?;
    build(&format!(r"\A(?:{pattern})\z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str) -> Result<String, PatternError> {
        let topics = ["orders", "orders.eu", "orders.us", "parcels"];
        let topics = topics.map(|name| TopicName::new(name).expect("a name"));
        let found = find(topics.iter(), pattern)?;
        Ok(found.iter().map(TopicName::as_str).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn whole_names_match() {
        assert_eq!(matches("orders").unwrap(), "orders");
        assert_eq!(matches("orders|parcels").unwrap(), "orders parcels");
        assert_eq!(matches(r"^orders\.(eu|us)$").unwrap(), "orders.eu orders.us");
        assert_eq!(matches(r"(?i)ORD\w+").unwrap(), "orders");
        assert_eq!(matches("").unwrap(), "");
        assert_eq!(matches(".*").unwrap().split(' ').count(), 4);
    }

    #[test]
    fn an_invalid_or_too_expensive_pattern_is_rejected() {
        let long = "a".repeat(TOPIC_PATTERN_BYTES_MAX + 1);
        for pattern in ["orders(", "a)|(?:b", r"(a)\1", "a{1000}{1000}", &long] {
            assert!(matches!(matches(pattern), Err(PatternError::Invalid(_))), "{pattern}");
        }
        let topics: Vec<TopicName> =
            (0..=SUBSCRIPTION_TOPICS_MAX).map(|n| format!("t{n}").parse().unwrap()).collect();
        let all = find(topics.iter(), ".*");
        assert_eq!(all, Err(PatternError::TooMany { count: SUBSCRIPTION_TOPICS_MAX + 1 }));
        assert_eq!(find(topics.iter(), "t1.").unwrap().len(), 10);
    }

    #[test]
    fn an_expression_as_people_write_it_is_small_enough() {
        let names = (0..60).map(|n| format!("service-{n}")).collect::<Vec<_>>().join("|");
        assert!(compile(&format!("^(prod|test)-({names})[-._a-zA-Z0-9]{{1,50}}$")).is_ok());
    }
}
