//! Generates the files that a package ships with the program: a manual page, shell completions, and
//! a settings file. `quipud --generate` prints them.

use std::fmt::Write as _;

use clap::{Command, ValueEnum};
use clap_complete::Shell;

use crate::config::settings::SETTINGS;

/// The data directory in the settings file, below the systemd unit's `StateDirectory`.
const DATA_DIR: &str = "/var/lib/quipu/data";

/// A file that `--generate` can print.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Document {
    /// The manual page, for section 8.
    Man,
    /// Completions for bash.
    Bash,
    /// Completions for zsh.
    Zsh,
    /// Completions for fish.
    Fish,
    /// A commented file of environment variables, as systemd reads it.
    Settings,
}

impl Document {
    /// The document's bytes, which depend on nothing but this build.
    pub fn bytes(self) -> Vec<u8> {
        let command = super::command();
        match self {
            Document::Man => manual_page(command),
            Document::Bash => completions(Shell::Bash, command),
            Document::Zsh => completions(Shell::Zsh, command),
            Document::Fish => completions(Shell::Fish, command),
            Document::Settings => settings_file().into_bytes(),
        }
    }
}

fn manual_page(command: Command) -> Vec<u8> {
    let mut page = Vec::new();
    let written = clap_mangen::Man::new(command).section("8").render(&mut page);
    written.expect("a vector takes all");
    page
}

fn completions(shell: Shell, mut command: Command) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "quipud", &mut script);
    script
}

fn settings_file() -> String {
    let mut text = "# Settings of quipud, read by its systemd unit when it starts.\n\
                    # Lines that begin with # show the defaults.\n"
        .to_owned();
    for setting in SETTINGS {
        let variable = setting.environment_variable();
        let default = setting.default_text().unwrap_or_default();
        writeln!(text, "\n# {}.", setting.help).expect("a string takes all");
        match setting.key {
            "data-dir" => writeln!(text, "{variable}={DATA_DIR}"),
            _ if setting.required => writeln!(text, "# Required.\n#{variable}="),
            _ => writeln!(text, "#{variable}={default}"),
        }
        .expect("a string takes all");
    }
    text
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::config::{NodeConfig, load};

    /// Loads a settings file as systemd would pass it to the node.
    fn config_of(file: &str) -> NodeConfig {
        let lines = file.lines().filter(|line| !line.starts_with('#'));
        let settings = lines.filter_map(|line| line.split_once('='));
        let settings: Vec<(OsString, OsString)> =
            settings.map(|(name, value)| (name.into(), value.into())).collect();
        load([OsString::from("quipud")], settings).unwrap().config
    }

    #[test]
    fn the_settings_file_needs_only_a_number_and_shows_the_defaults() {
        let file = settings_file().replace("#QUIPUD_NODE_ID=", "QUIPUD_NODE_ID=1");
        let config = config_of(&file);
        assert_eq!(config.data_dir.to_str(), Some(DATA_DIR));
        // An empty address is invalid; every other line can be uncommented as it is.
        let all = file.replace("#QUIPUD_", "QUIPUD_").replace("\nQUIPUD_ADVERTISE=\n", "\n");
        assert_eq!(all.matches("\nQUIPUD_").count(), SETTINGS.len() - 1);
        assert_eq!(config_of(&all), config);
    }

    #[test]
    fn every_document_names_every_setting() {
        for document in Document::value_variants() {
            let text = String::from_utf8(document.bytes()).unwrap().replace("\\-", "-");
            for setting in SETTINGS {
                let named = match document {
                    Document::Settings => setting.environment_variable(),
                    _ => setting.key.to_owned(),
                };
                assert!(text.contains(&named), "{document:?} without {named}");
            }
        }
    }
}
