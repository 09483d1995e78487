//! Length checks for the requests about settings, log directories and the cluster.

use kafka_protocol::messages::ApiKey;

use super::{Walk, Walked};

pub(super) fn check(walk: &mut Walk<'_>, key: ApiKey, version: i16) -> Walked {
    match key {
        ApiKey::DescribeConfigs => {
            resources(walk, |names| names.string())?;
            // Flags: include synonyms, include documentation.
            walk.fixed(if version >= 3 { 1 + 1 } else { 1 })
        }
        ApiKey::IncrementalAlterConfigs => {
            resources(walk, |setting| {
                setting.string()?;
                // The operation on the setting.
                setting.fixed(1)?;
                setting.string()?;
                setting.tags()
            })?;
            // Validate-only flag.
            walk.fixed(1)
        }
        ApiKey::AlterConfigs => {
            resources(walk, |setting| {
                setting.strings(2)?;
                setting.tags()
            })?;
            walk.fixed(1)
        }
        ApiKey::ListConfigResources if version < 1 => Ok(()),
        ApiKey::ListConfigResources => walk.array(|kind| kind.fixed(1)),
        ApiKey::DescribeLogDirs => walk.array(|topic| {
            topic.string()?;
            topic.array(|partition| partition.fixed(4))?;
            topic.tags()
        }),
        // The flag to include authorized operations, and the endpoint type.
        ApiKey::DescribeCluster => walk.fixed(if version >= 1 { 1 + 1 } else { 1 }),
        _ => super::tools::check(walk, key, version),
    }
}

/// Skips an array of resources, each with its type, name and settings.
fn resources(walk: &mut Walk<'_>, setting: impl Fn(&mut Walk<'_>) -> Walked) -> Walked {
    walk.array(|resource| {
        resource.fixed(1)?;
        resource.string()?;
        resource.array(&setting)?;
        resource.tags()
    })
}
