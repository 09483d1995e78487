//! The place of SQL's columnar copy. When that changes, the cluster keeps the previous one in a
//! setting until it is empty, so that no restart lets an erasure end before that.

use super::catalog::{SQL_COPY, SQL_COPY_PREVIOUS};
use super::{Edit, EditKind, Overrides, Scope, Settings};
use crate::topic_config::ConfigError;

impl Overrides {
    /// The URL of SQL's columnar copy that these settings of the cluster name.
    #[must_use]
    pub fn sql_copy(&self) -> Option<&str> {
        self.get(SQL_COPY.name).filter(|url| !url.is_empty())
    }

    /// The URL of an earlier copy, which is still to be deleted.
    #[must_use]
    pub fn previous_sql_copy(&self) -> Option<&str> {
        self.get(SQL_COPY_PREVIOUS.name).filter(|url| !url.is_empty())
    }

    /// These settings of the cluster with the current and the previous copy of `other`.
    #[must_use]
    pub fn with_sql_copies_of(mut self, other: &Overrides) -> Overrides {
        for name in [SQL_COPY.name, SQL_COPY_PREVIOUS.name] {
            self.set(name, other.get(name).map(str::to_owned));
        }
        self
    }

    /// These settings of the cluster once the previous copy is deleted.
    #[must_use]
    pub fn without_previous_sql_copy(mut self) -> Overrides {
        self.set(SQL_COPY_PREVIOUS.name, None);
        self
    }

    /// Notes the place that the copy leaves when these settings replace `before`.
    pub(super) fn with_previous_sql_copy(
        mut self,
        before: &Overrides,
    ) -> Result<Self, ConfigError> {
        if self.previous_sql_copy().is_some_and(|url| self.sql_copy() == Some(url)) {
            self = self.without_previous_sql_copy();
        }
        if let Some(left) = before.sql_copy().filter(|url| self.sql_copy() != Some(url)) {
            if self.previous_sql_copy().is_some() {
                let reason = "sql.copy.url can't change until the nodes have deleted the copy at \
                              sql.copy.previous.url; unset that if it has no files";
                return Err(ConfigError::Conflict { reason });
            }
            self.set(SQL_COPY_PREVIOUS.name, Some(left.to_owned()));
        }
        Ok(self)
    }
}

impl Edit {
    /// The URL that this edit gives SQL's columnar copy.
    #[must_use]
    pub fn sql_copy(&self) -> Option<&str> {
        let is_set = self.name == SQL_COPY.name && self.kind == EditKind::Set;
        Some(self.value.trim()).filter(|url| is_set && !url.is_empty())
    }
}

impl Settings {
    /// The URL of SQL's columnar copy.
    #[must_use]
    pub fn sql_copy(&self) -> Option<&str> {
        self.0.get(&Scope::Cluster)?.sql_copy()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The current and the previous URL after each of these changes in turn.
    fn after(changes: &[&str]) -> Result<String, ConfigError> {
        let mut settings = Settings::default();
        for change in changes {
            let (name, value) = change.split_once('=').unwrap();
            let edit = Edit::parse(&format!("sql.copy.{name}"), value);
            settings.set(&Scope::Cluster, settings.edited(&Scope::Cluster, &[edit])?);
        }
        let last = settings.overrides(&Scope::Cluster);
        Ok([last.sql_copy(), last.previous_sql_copy()].map(|it| it.unwrap_or("-")).join(" "))
    }

    #[test]
    fn the_place_that_a_copy_leaves_is_remembered() {
        assert_eq!(after(&["url=/a", "url=/a"]).unwrap(), "/a -");
        assert_eq!(after(&["url=/a", "url=/b"]).unwrap(), "/b /a");
        assert_eq!(after(&["url=/a", "url="]).unwrap(), "- /a");
        assert_eq!(after(&["url=/a", "url=", "url=/b"]).unwrap(), "/b /a");
    }

    #[test]
    fn the_current_copy_is_never_the_one_to_delete() {
        assert_eq!(after(&["url=/a", "url=", "url=/a"]).unwrap(), "/a -");
        assert_eq!(after(&["url=/a", "url=/b", "url=/a"]).unwrap(), "/a /b");
        assert_eq!(after(&["url=/a", "previous.url=/a"]).unwrap(), "/a -");
    }

    #[test]
    fn a_second_change_waits_for_the_deletion_or_the_operator() {
        let refused = after(&["url=/a", "url=/b", "url=/c"]);
        assert!(matches!(refused, Err(ConfigError::Conflict { .. })), "{refused:?}");
        assert_eq!(after(&["url=/a", "url=/b", "previous.url=", "url=/c"]).unwrap(), "/c /b");
    }
}
