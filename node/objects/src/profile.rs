//! Reads a profile of AWS's shared files, `~/.aws/config` and `~/.aws/credentials`, which the crate
//! `object_store` leaves out. Agents renew the keys in them, so those are read for each request.
//!
//! A profile that runs a program, signs in or assumes a role is refused. Going on with the role of
//! the instance would use other rights than the operator has chosen.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::settings::Environment;
use crate::{StoreError, StoreResult};

/// Keys that may be half written are used when they have stayed the same for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// Where the profile is.
#[derive(Debug, Clone)]
pub(crate) struct ProfileFiles {
    /// `AWS_PROFILE`.
    chosen: Option<String>,
    /// A later one goes before an earlier one.
    files: Vec<SharedFile>,
}

#[derive(Debug, Clone)]
struct SharedFile {
    path: PathBuf,
    /// Whether a variable names it. A service often may not read its home, which is no error.
    is_chosen: bool,
}

#[derive(Default)]
pub(crate) struct Profile {
    settings: BTreeMap<String, String>,
    exists: bool,
    /// All from one file.
    pub(crate) keys: Option<AwsCredential>,
    /// Whether the file with the keys ends within a line.
    may_be_cut: bool,
}

/// Gives the keys that the profile has now, or else the last that it had.
#[derive(Debug)]
pub(crate) struct ProfileKeys {
    files: ProfileFiles,
    state: Mutex<KeyState>,
}

#[derive(Debug)]
struct KeyState {
    source: Source,
    /// Keys that may be half written, and when they were first seen.
    doubtful: Option<(AwsCredential, Instant)>,
}

#[derive(Debug, Clone)]
enum Source {
    Keys(Arc<AwsCredential>),
    /// The profile has had no keys yet.
    Role(AwsCredentialProvider),
}

impl ProfileFiles {
    pub(crate) fn named_in(environment: &Environment) -> Self {
        let files = [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
        let files = files.into_iter().filter_map(|(variable, name)| {
            let chosen = environment.get(variable).map(PathBuf::from);
            let usual = || Some(Path::new(environment.get("HOME")?).join(".aws").join(name));
            Some(SharedFile { is_chosen: chosen.is_some(), path: chosen.or_else(usual)? })
        });
        Self { chosen: environment.get("AWS_PROFILE").cloned(), files: files.collect() }
    }

    /// Blocks on the disk.
    pub(crate) fn read(&self) -> StoreResult<Profile> {
        let mut profile = Profile::default();
        for SharedFile { path, is_chosen } in &self.files {
            let text = match std::fs::read_to_string(path) {
                Ok(text) => text,
                Err(error) if *is_chosen && error.kind() != ErrorKind::NotFound => {
                    let path = path.display();
                    return Err(StoreError::Failed(format!("cannot read {path}: {error}")));
                }
                Err(_) => continue,
            };
            let Some(settings) = section(&text, self.name()) else { continue };
            if let Some(keys) = keys_in(&settings) {
                (profile.keys, profile.may_be_cut) = (Some(keys), !text.ends_with('\n'));
            }
            profile.settings.extend(settings);
            profile.exists = true;
        }
        Ok(profile)
    }

    /// Refuses a profile that asks for other credentials than the node would use.
    pub(crate) fn check(&self, profile: &Profile) -> StoreResult<()> {
        let is_unsupported = |name: &&String| match name.as_str() {
            "role_arn" => profile.get("web_identity_token_file").is_none(),
            // Tools that sign in write the keys that they get into the same profile.
            other => {
                profile.keys.is_none()
                    && (other == "credential_process" || other.starts_with("sso_"))
            }
        };
        let has_key = ["aws_access_key_id", "aws_secret_access_key"].map(|it| profile.get(it));
        let fault = if let Some(name) = profile.settings.keys().find(is_unsupported) {
            format!(
                "has {name}, which is not supported; have an agent write keys into the \
                 credentials file, or use a web identity or the role of the instance"
            )
        } else if profile.keys.is_none() && has_key != [None, None] {
            "needs both aws_access_key_id and aws_secret_access_key, in one file".to_owned()
        } else if self.chosen.is_some() && !profile.exists {
            "of AWS_PROFILE is in no shared file that this process can read".to_owned()
        } else {
            return Ok(());
        };
        Err(StoreError::Failed(format!("the AWS profile {} {fault}", self.name())))
    }

    fn name(&self) -> &str {
        self.chosen.as_deref().unwrap_or("default")
    }
}

impl Profile {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }
}

impl ProfileKeys {
    pub(crate) fn beginning_with(files: ProfileFiles, keys: AwsCredential) -> Self {
        Self::new(files, Source::Keys(Arc::new(keys)))
    }

    /// Uses `role` until the profile has keys: an agent may write them after the node has started.
    pub(crate) fn after(files: ProfileFiles, role: AwsCredentialProvider) -> Self {
        Self::new(files, Source::Role(role))
    }

    fn new(files: ProfileFiles, source: Source) -> Self {
        Self { files, state: Mutex::new(KeyState { source, doubtful: None }) }
    }
}

#[async_trait]
impl CredentialProvider for ProfileKeys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let files = self.files.clone();
        let read = tokio::task::spawn_blocking(move || files.read()).await;
        let profile = read.ok().and_then(Result::ok).unwrap_or_default();
        let source = self.state.lock().update(profile, Instant::now());
        match source {
            Source::Keys(keys) => Ok(keys),
            Source::Role(role) => role.get_credential().await,
        }
    }
}

impl KeyState {
    fn update(&mut self, profile: Profile, now: Instant) -> Source {
        let doubtful = self.doubtful.take();
        if let Some(keys) = profile.keys {
            let had_token = matches!(&self.source, Source::Keys(old) if old.token.is_some());
            let is_doubtful = profile.may_be_cut || (had_token && keys.token.is_none());
            let since = doubtful.filter(|(seen, _)| *seen == keys).map_or(now, |(_, since)| since);
            if is_doubtful && now < since + SETTLED_AFTER {
                self.doubtful = Some((keys, since));
            } else {
                self.source = Source::Keys(Arc::new(keys));
            }
        }
        self.source.clone()
    }
}

/// The settings of a profile that have a value, by their names in lower case.
fn section(text: &str, profile: &str) -> Option<BTreeMap<String, String>> {
    let (mut found, mut is_inside) = (None, false);
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some((title, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = title.strip_prefix("profile ").unwrap_or(title).trim() == profile;
        }
        if is_inside && !line.starts_with(['#', ';']) {
            let setting = line.split_once('=').filter(|(_, value)| !value.is_empty());
            let setting = setting.map(|it| (it.0.trim().to_lowercase(), it.1.trim().to_owned()));
            found.get_or_insert_with(BTreeMap::new).extend(setting);
        }
    }
    found
}

fn keys_in(settings: &BTreeMap<String, String>) -> Option<AwsCredential> {
    Some(AwsCredential {
        key_id: settings.get("aws_access_key_id")?.clone(),
        secret_key: settings.get("aws_secret_access_key")?.clone(),
        token: settings.get("aws_session_token").cloned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_profile_is_read() {
        let text = "\u{feff}[default]\r\nregion=a\r\n[profile ops] # b\r\n# region = c\r\n\
                    Region = d\r\noutput =\r\n[other]\r\nregion = e\r\n";
        assert_eq!(section(text, "ops"), Some([("region".into(), "d".into())].into()));
        assert_eq!(section(text, "default"), Some([("region".into(), "a".into())].into()));
        assert_eq!(section(text, "none"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn no_part_of_a_file_replaces_the_keys_unless_it_stays() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display().to_string();
        let files = ProfileFiles::named_in(&[("AWS_SHARED_CREDENTIALS_FILE".into(), path)].into());
        let text = |id| {
            format!(
                "[default]\naws_access_key_id={id}\naws_secret_access_key=ss\n\
                 aws_session_token=tt\n"
            )
        };
        std::fs::write(&file, text("OLD")).unwrap();
        let keys = ProfileKeys::beginning_with(files.clone(), files.read().unwrap().keys.unwrap());
        for end in 0..text("NEW").len() {
            std::fs::write(&file, &text("NEW")[..end]).unwrap();
            assert_eq!(keys.get_credential().await.unwrap().key_id, "OLD", "{end} bytes");
        }
        tokio::time::sleep(SETTLED_AFTER).await;
        assert_eq!(keys.get_credential().await.unwrap().key_id, "NEW");
    }
}
