//! `quipu cluster settings` and `quipu cluster set`: the settings that all nodes share.

use std::collections::BTreeMap;

use quipu_command::args::GlobalArgs;
use quipu_command::args::values::Setting;
use quipu_command::output::{print_json, print_line};
use serde_json::json;

use crate::commands::{connect, is_json};

pub(super) async fn show(global: &GlobalArgs) -> anyhow::Result<()> {
    print(global, &connect(global).await?.admin().cluster_settings().await?)
}

pub(super) async fn set(global: &GlobalArgs, settings: Vec<Setting>) -> anyhow::Result<()> {
    let settings = settings.into_iter().map(|Setting { name, value }| (name, value));
    print(global, &connect(global).await?.admin().alter_cluster_settings(settings).await?)
}

fn print(global: &GlobalArgs, configs: &BTreeMap<String, String>) -> anyhow::Result<()> {
    if is_json(global) {
        return print_json(&json!({ "configs": configs }));
    }
    configs.iter().try_for_each(|(name, value)| print_line(&format!("{name}={value}")))
}
