//! Arguments of `quipu query`, and the flags of `quipu append` that are about tags.

use quipu_event::{TagItem, TagQuery, check_tag, split_tags};
use serde::Deserialize;

use super::events::DECODE_HELP;
use crate::output::template::Template;

/// Read the events that have some tags and types
///
/// At the end it says how far it has looked, as the flags for `quipu append --unless`.
#[derive(Debug, clap::Args)]
pub(crate) struct QueryArgs {
    /// Name of the topic, which needs tags=indexed
    pub(crate) topic: String,
    /// Tags that an event must all have, such as course:c1,student:ada, or JSON such as
    /// '{"tags": ["course:c1"], "types": ["course.defined"]}'. Several are alternatives
    #[arg(value_name = "ITEM")]
    pub(crate) items: Vec<ItemsArg>,
    /// Only events of this type, in the items that name none; may be repeated
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) types: Vec<String>,
    /// The first offset to look at
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    pub(crate) from_offset: u64,
    /// As the query that has given that offset has printed it. This one then fails if the topic was
    /// created again or restored since
    #[arg(long, value_name = "TOKEN")]
    pub(crate) query_token: Option<String>,
    /// Print the newest events first
    #[arg(long, conflicts_with = "follow")]
    pub(crate) backward: bool,
    /// Wait for new events until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
    /// Stop after N events
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Format of the printed records, as for `quipu read`
    #[arg(short, long, value_name = "FORMAT")]
    pub(crate) format: Option<Template>,
    #[arg(long, help = DECODE_HELP)]
    pub(crate) decode: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AppendTagArgs {
    /// A tag for all records; may be repeated
    #[arg(long = "tag", value_name = "TAG", value_parser = tag)]
    pub(crate) tags: Vec<String>,
    /// Append all records as one atomic batch, unless an event matches this item of `quipu query`;
    /// may be repeated. The topic needs tags=indexed
    #[arg(long, value_name = "ITEM", conflicts_with_all = ["atomic", "expect_end", "partition"])]
    pub(crate) unless: Vec<ItemsArg>,
    /// With --unless: only the events from this offset on count [default: 0]
    #[arg(long, value_name = "OFFSET", requires = "unless")]
    pub(crate) from_offset: Option<u64>,
    /// With --unless: as `quipu query` has printed it. The append then also fails if the topic was
    /// created again or restored since
    #[arg(long, value_name = "TOKEN", requires = "unless")]
    pub(crate) query_token: Option<String>,
}

/// One item of a query, or a whole query in JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ItemsArg(Vec<TagItem>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonItem {
    #[serde(default)]
    types: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
}

impl ItemsArg {
    pub(crate) fn query(all: &[ItemsArg]) -> TagQuery {
        TagQuery { items: all.iter().flat_map(|items| items.0.clone()).collect() }
    }
}

impl std::str::FromStr for ItemsArg {
    type Err = String;

    fn from_str(text: &str) -> Result<ItemsArg, String> {
        let parsed = match text.trim_start().as_bytes().first() {
            Some(b'[') => serde_json::from_str(text),
            Some(b'{') => serde_json::from_str(text).map(|item| vec![item]),
            // An empty variable of a script would match every event.
            _ if split_tags(text).next().is_none() => return Err("names no tag".to_owned()),
            _ => {
                let tags = split_tags(text).map(str::to_owned).collect();
                Ok(vec![JsonItem { types: Vec::new(), tags }])
            }
        };
        let items = parsed.map_err(|error| error.to_string())?.into_iter();
        let mut items =
            Vec::from_iter(items.map(|JsonItem { types, tags }| TagItem { types, tags }));
        // The empty query matches every event, also beside other items.
        items.extend(items.is_empty().then(TagItem::default));
        Ok(ItemsArg(items))
    }
}

impl QueryArgs {
    pub(crate) fn query(&self) -> TagQuery {
        let mut query = ItemsArg::query(&self.items);
        query.items.extend(query.items.is_empty().then(TagItem::default));
        let untyped = query.items.iter_mut().filter(|item| item.types.is_empty());
        untyped.for_each(|item| item.types.clone_from(&self.types));
        query
    }
}

pub(super) fn tag(text: &str) -> Result<String, String> {
    check_tag(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_is_a_list_of_tags_or_json() {
        let query = |text: &str| text.parse().map(|items| ItemsArg::query(&[items]));
        assert_eq!(query("a:1, b"), Ok(TagQuery::tagged(["a:1", "b"])));
        let typed = TagQuery::tagged(["a"]).of_types(["t"]);
        assert_eq!(query(r#"{"tags": ["a"], "types": ["t"]}"#), Ok(typed.clone()));
        let both = r#" [{"tags": ["a"], "types": ["t"]}, {"tags": ["b"]}]"#;
        assert_eq!(query(both), Ok(typed.or_tagged(["b"])));
        for text in ["", " , ", r#"{"tag": ["a"]}"#, "[a]"] {
            assert!(query(text).is_err(), "{text}");
        }
    }
}
