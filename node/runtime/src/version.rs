//! This build's version and the feature levels that it supports.

use node_core::features::{FeatureLevel, FeatureRange, LEVELS, SUPPORTED};
use node_core::ids::{InvalidNameError, NodeVersion};

/// The crate's version, with a suffix in builds with planted bugs. Such a node loses data, so it
/// must be recognizable.
pub const VERSION: &str = if BUG_ZOO {
    concat!(env!("CARGO_PKG_VERSION"), "-bug-zoo")
} else {
    env!("CARGO_PKG_VERSION")
};

/// Whether this build has the planted bugs that the simulator must catch.
pub const BUG_ZOO: bool = cfg!(quipu_zoo);

/// For upgrade tests: the environment variable with the release that `quipud` acts as, such as
/// `0.1`. It is deliberately not a setting, and is in no help text.
pub const ACT_AS_VARIABLE: &str = "QUIPU_ACT_AS";

/// The release that a node announces and behaves as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The version of the build, such as "0.2.0".
    pub build: String,
    /// The feature levels that the node supports.
    pub levels: FeatureRange,
}

/// There is no such release in [`LEVELS`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{ACT_AS_VARIABLE}: no release {0:?} is known to this build")]
pub struct UnknownReleaseError(String);

impl Default for Release {
    /// This build.
    fn default() -> Self {
        Self { build: VERSION.to_owned(), levels: SUPPORTED }
    }
}

impl Release {
    /// Acts as an earlier release: announces its version, and rejects commands of later feature
    /// levels.
    ///
    /// # Errors
    /// If this build knows no such release.
    pub fn acting_as(release: &str) -> Result<Self, UnknownReleaseError> {
        let notes = LEVELS.iter().rfind(|notes| notes.release == release);
        let notes = notes.ok_or_else(|| UnknownReleaseError(release.to_owned()))?;
        let levels = FeatureRange { min: FeatureLevel::FIRST, max: notes.level };
        Ok(Self { build: format!("{release}.0"), levels })
    }

    /// The version as recorded in the metadata.
    ///
    /// # Errors
    /// If the build's version is none that a cluster takes.
    pub fn announced(&self) -> Result<NodeVersion, InvalidNameError> {
        NodeVersion::announced(&self.build, self.levels)
    }

    /// For `--print-versions`: one JSON object in one line.
    #[must_use]
    pub fn to_json(&self) -> String {
        let FeatureRange { min, max } = self.levels;
        let known = LEVELS.iter().filter(|notes| notes.level <= max);
        let known: Vec<String> = known
            .map(|notes| {
                format!(
                    r#"{{"level":{},"release":"{}","adds":"{}"}}"#,
                    notes.level, notes.release, notes.adds
                )
            })
            .collect();
        format!(
            r#"{{"version":"{}","level_min":{min},"level_max":{max},"levels":[{}]}}"#,
            self.build,
            known.join(",")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_one_that_a_cluster_takes() {
        for build in [VERSION, concat!(env!("CARGO_PKG_VERSION"), "-bug-zoo")] {
            let release = Release { build: build.to_owned(), ..Release::default() };
            let announced = release.announced().expect("a version");
            assert_eq!((announced.build(), announced.levels()), (build, SUPPORTED));
        }
    }

    #[test]
    fn the_first_release_announces_nothing_but_its_version() {
        let first = Release::acting_as("0.1").expect("known");
        assert_eq!(first.announced().expect("a version").as_str(), "0.1.0");
        assert!(Release::acting_as("0.0").is_err());
    }

    #[test]
    fn versions_are_printed_as_one_object() {
        let printed = Release::acting_as("0.1").expect("known").to_json();
        let known = r#"{"level":1,"release":"0.1","adds":"all that quipu 0.1 has"}"#;
        let expected =
            format!(r#"{{"version":"0.1.0","level_min":1,"level_max":1,"levels":[{known}]}}"#);
        assert_eq!(printed, expected);
    }
}
