//! Reads a profile of AWS's shared files, `~/.aws/config` and `~/.aws/credentials`, which the crate
//! `object_store` leaves out. Profiles that run a program or assume a role are not supported.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;

const NAMES: [&str; 5] =
    ["aws_access_key_id", "aws_secret_access_key", "aws_session_token", "region", "endpoint_url"];

/// The settings of `AWS_PROFILE`, or else of the default profile.
pub(crate) fn settings() -> BTreeMap<String, String> {
    let profile = env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    let files = [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
    let texts = files.into_iter().filter_map(|(variable, name)| {
        let usual = || Some(env::home_dir()?.join(".aws").join(name));
        std::fs::read_to_string(env::var_os(variable).map(PathBuf::from).or_else(usual)?).ok()
    });
    texts.flat_map(|text| section(&text, &profile)).collect()
}

fn section(text: &str, profile: &str) -> Vec<(String, String)> {
    let (mut found, mut is_inside) = (Vec::new(), false);
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some((title, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = title.strip_prefix("profile ").unwrap_or(title).trim() == profile;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_inside) {
            let name = NAMES.iter().find(|known| known.eq_ignore_ascii_case(name.trim()));
            found.extend(name.map(|name| ((*name).to_owned(), value.trim().to_owned())));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_named_profile_is_read() {
        let text = "\u{feff}[default]\r\nregion=a\r\n[profile ops] # b\r\n# region = c\r\n\
                    Region = d\r\noutput = json\r\n[other]\r\nregion = e\r\n";
        assert_eq!(super::section(text, "ops"), [("region".to_owned(), "d".to_owned())]);
        assert_eq!(super::section(text, "default"), [("region".to_owned(), "a".to_owned())]);
    }
}
