//! How a partition's records are read as events: its topic's mapping and the cluster's schemas.

use node_core::event_index::{rules_hash, tag_rules_hash};
use node_core::features::FeatureLevel;
use node_schemas::SchemaRegistry;
use quipu_batch::RecordView;
use quipu_event::{Event, EventError, Mapping};

use super::Partition;

/// The settings by which filters, the event index and unique ids read a record.
#[derive(Clone, Default)]
pub struct EventRules {
    mapping: Mapping,
    pub schemas: SchemaRegistry,
    /// Identifies those of the rules that an event index depends on.
    pub(super) hash: u64,
    /// The index has types and tags.
    pub(super) has_tags: bool,
    /// It has only those, and no ids and links.
    pub(super) omits_links: bool,
}

impl EventRules {
    pub fn new(level: FeatureLevel, mapping: Mapping, schemas: SchemaRegistry) -> Self {
        let hash = rules_hash(level, &mapping, schemas.url());
        Self { hash, mapping, schemas, has_tags: false, omits_links: false }
    }

    /// The rules of a topic with `tags=indexed`, which may also have `events=indexed`.
    pub fn with_tags(self, has_links: bool) -> Self {
        let hash =
            tag_rules_hash(has_links.then_some(self.hash), &self.mapping, self.schemas.url());
        Self { hash, has_tags: true, omits_links: !has_links, ..self }
    }

    #[inline]
    pub fn event<'a>(&'a self, partition: u32, record: RecordView<'a>) -> Event<'a> {
        Event::of_topic(partition, record, &self.mapping, &self.schemas)
    }

    /// The schema that must be loaded before what was read of `event` counts.
    #[inline]
    pub fn missing_schema(event: &Event<'_>) -> Option<u32> {
        if let Some(EventError::SchemaNotLoaded(id)) = event.error() { Some(*id) } else { None }
    }
}

impl Partition {
    /// The rules as last set; the default until the metadata has the topic.
    pub(super) fn event_rules(&self) -> EventRules {
        self.event_rules.borrow().clone().unwrap_or_default()
    }

    pub fn has_tags(&self) -> bool {
        self.event_rules.borrow().as_ref().is_some_and(|rules| rules.has_tags)
    }

    pub fn set_event_rules(&self, rules: EventRules) {
        self.event_rules.send_if_modified(|current| {
            let is_same = current.as_ref().is_some_and(|current| {
                current.hash == rules.hash
                    && current.mapping == rules.mapping
                    && current.schemas.url() == rules.schemas.url()
            });
            *current = Some(rules);
            !is_same
        });
    }
}
