//! The attributes of an event, and the topic settings that say where plain JSON has them.

use std::fmt;

use quipu_batch::names;

use crate::path::Path;

/// An attribute of an event that a topic can map to a field of its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attribute {
    /// The event's id.
    Id,
    /// The system that produced the event.
    Source,
    /// The type of the event.
    Type,
    /// The entity that the event is about.
    Subject,
    /// When the event happened.
    Time,
    /// The id that all events of one business process share.
    Correlation,
    /// The id of the event that caused this one.
    Cause,
}

/// The paths to the attributes in the data of a topic's events. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mapping(Vec<(Attribute, Path)>);

impl Attribute {
    /// Every attribute.
    pub const ALL: &[Attribute] = &[
        Attribute::Id,
        Attribute::Source,
        Attribute::Type,
        Attribute::Subject,
        Attribute::Time,
        Attribute::Correlation,
        Attribute::Cause,
    ];

    /// The header that has the attribute in CloudEvents' binary mode.
    #[must_use]
    pub fn header(self) -> &'static str {
        match self {
            Attribute::Id => names::ID,
            Attribute::Source => names::SOURCE,
            Attribute::Type => names::TYPE,
            Attribute::Subject => names::SUBJECT,
            Attribute::Time => "ce_time",
            Attribute::Correlation => names::CORRELATION,
            Attribute::Cause => names::CAUSE,
        }
    }

    /// The topic setting that has the attribute's path.
    #[must_use]
    pub fn setting(self) -> &'static str {
        match self {
            Attribute::Id => "event.id.path",
            Attribute::Source => "event.source.path",
            Attribute::Type => "event.type.path",
            Attribute::Subject => "event.subject.path",
            Attribute::Time => "event.time.path",
            Attribute::Correlation => "event.correlation.path",
            Attribute::Cause => "event.cause.path",
        }
    }

    /// The attribute whose [setting](Attribute::setting) has this name.
    #[must_use]
    pub fn of_setting(name: &str) -> Option<Attribute> {
        Attribute::ALL.iter().copied().find(|attribute| attribute.setting() == name)
    }
}

impl Mapping {
    /// No paths.
    pub const EMPTY: &Mapping = &Mapping(Vec::new());

    /// Reads the paths from a topic's settings, which `setting` returns by name.
    pub fn of_settings<'a>(setting: impl Fn(&str) -> Option<&'a str>) -> Mapping {
        let path = |attribute: &Attribute| {
            // Nodes refuse an invalid path when it is set.
            Some((*attribute, setting(attribute.setting())?.parse().ok()?))
        };
        Mapping(Attribute::ALL.iter().filter_map(path).collect())
    }

    /// Whether no attribute has a path.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The path of an attribute.
    #[must_use]
    pub fn path(&self, attribute: Attribute) -> Option<&Path> {
        self.0.iter().find(|(mapped, _)| *mapped == attribute).map(|(_, path)| path)
    }
}

/// One line `SETTING=PATH` for each path. Indexes and snapshots store this text or its hash.
impl fmt::Display for Mapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(attribute, path)| writeln!(f, "{}={path}", attribute.setting()))
    }
}
