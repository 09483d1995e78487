//! Requests of tools that administer a cluster, field by field.

use kafka_protocol::messages::ApiKey;

use super::{Walk, Walked};

pub(super) fn check(walk: &mut Walk<'_>, key: ApiKey, version: i16) -> Walked {
    match key {
        ApiKey::DescribeConfigs => {
            resources(walk, |names| names.string())?;
            // Whether with synonyms, and with documentation.
            walk.fixed(if version >= 3 { 1 + 1 } else { 1 })
        }
        ApiKey::IncrementalAlterConfigs => {
            resources(walk, |setting| {
                setting.string()?;
                // Whether to set or to delete it.
                setting.fixed(1)?;
                setting.string()?;
                setting.tags()
            })?;
            // Whether to check only.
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
        // Whether rights are asked for, and those of whom.
        ApiKey::DescribeCluster => walk.fixed(if version >= 1 { 1 + 1 } else { 1 }),
        _ => super::tools::check(walk, key, version),
    }
}

/// What has settings: its type, its name, and what is said of each setting.
fn resources(walk: &mut Walk<'_>, setting: impl Fn(&mut Walk<'_>) -> Walked) -> Walked {
    walk.array(|resource| {
        resource.fixed(1)?;
        resource.string()?;
        resource.array(&setting)?;
        resource.tags()
    })
}
