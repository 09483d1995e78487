//! A reader's position in a topic, as text that needs no escaping in a URL: `6_0.17_1.5`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use node_service::error::ApiError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// The Raft group of the topic's first partition. Any other topic has another one, even a
    /// recreated topic of the same name.
    pub(crate) first_group: u32,
    /// The next offset of each partition.
    pub offsets: BTreeMap<u32, u64>,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first_group)?;
        self.offsets.iter().try_for_each(|(partition, offset)| write!(f, "_{partition}.{offset}"))
    }
}

impl FromStr for Cursor {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Cursor, ApiError> {
        let parsed = text.split_once('_').and_then(|(first_group, offsets)| {
            let offsets = offsets.split('_').map(|pair| {
                let (partition, offset) = pair.split_once('.')?;
                partition.parse().ok().zip(offset.parse().ok())
            });
            Some(Cursor {
                first_group: first_group.parse().ok()?,
                offsets: offsets.collect::<Option<_>>()?,
            })
        });
        parsed.ok_or_else(|| ApiError::invalid("cursor: is not one that a read has returned"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_that_a_user_has_stored_keeps_its_meaning() {
        let cursor = Cursor { first_group: 6, offsets: [(0, 17), (3, u64::MAX)].into() };
        assert_eq!(cursor.to_string(), "6_0.17_3.18446744073709551615");
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        for malformed in ["", "17", "6_", "6_0", "6_0.1_", "6_0.-1", "x_0.1"] {
            assert!(malformed.parse::<Cursor>().is_err(), "{malformed}");
        }
    }
}
