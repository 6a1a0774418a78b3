//! Parses the profiles in `~/.aws/config` and `~/.aws/credentials`.

use super::variable;
use crate::object_error::ObjectError;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

/// The maximum size of an AWS profile file. It is enough for 10,000 accounts with one profile each.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The settings of one section of an AWS profile file. A nested key is stored with its parent key as a prefix, as in
/// `s3.endpoint_url`.
#[derive(Clone, Default)]
pub(super) struct ProfileSection(BTreeMap<String, String>);

impl ProfileSection {
    /// Returns the value of `key`, or `None` if it is missing or empty.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }
}

/// The sections of `~/.aws/config` and `~/.aws/credentials`, keyed by section names in the style of the `config` file:
/// `profile NAME` or `services NAME`.
#[derive(Default)]
pub(super) struct Profiles(BTreeMap<String, ProfileSection>);

impl Profiles {
    /// Reads `~/.aws/config` and `~/.aws/credentials`. A missing file is treated as empty. An unreadable file is an
    /// error only if `is_needed`, because a service is often denied access to its home directory.
    pub(super) fn load(is_needed: bool) -> Result<Self, ObjectError> {
        let mut profiles = Self::default();
        for (name, file, is_config) in
            [("AWS_CONFIG_FILE", "config", true), ("AWS_SHARED_CREDENTIALS_FILE", "credentials", false)]
        {
            let path = variable(name).unwrap_or_else(|| format!("~/.aws/{file}"));
            let path = match (path.strip_prefix("~/"), std::env::home_dir()) {
                (Some(below), Some(home)) => home.join(below),
                _ => PathBuf::from(path),
            };
            let mut bytes = Vec::new();
            let problem = match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            {
                Ok(len) if len as u64 > FILE_BYTES_MAX => format!("it has more than {FILE_BYTES_MAX} bytes"),
                Err(error) if is_needed && error.kind() != io::ErrorKind::NotFound => error.to_string(),
                _ => {
                    profiles.add(&String::from_utf8_lossy(&bytes), is_config);
                    continue;
                }
            };
            return Err(ObjectError::NoCredentials(format!("read {}: {problem}", path.display())));
        }
        Ok(profiles)
    }

    /// Parses the text of a profile file and adds its sections. Its values replace values that were added earlier.
    fn add(&mut self, text: &str, is_config: bool) {
        let mut section = None;
        // The name and indentation of the key that opened the current nested block. A key without a value opens a
        // block.
        let mut parent: Option<(String, usize)> = None;
        for line in text.trim_start_matches('\u{feff}').lines() {
            let indent = line.len() - line.trim_start().len();
            let line = line.trim();
            if line.starts_with(['#', ';']) {
                continue;
            }
            if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                let name = match header.trim().split_once([' ', '\t']) {
                    Some((kind, name)) if is_config => format!("{kind} {}", name.trim().trim_matches(['"', '\''])),
                    None if is_config && header.trim() != "default" => header.to_owned(),
                    _ => format!("profile {}", header.trim()),
                };
                section = Some(self.0.entry(name).or_default());
                parent = None;
            } else if let (Some(section), Some((key, value))) = (&mut section, line.split_once(['=', ':'])) {
                let (mut key, value) = (key.trim().to_ascii_lowercase(), value.trim());
                match &parent {
                    Some((parent, outer)) if indent > *outer => key = format!("{parent}.{key}"),
                    _ => parent = value.is_empty().then(|| (key.clone(), indent)),
                }
                section.0.insert(key, value.to_owned());
            }
        }
    }

    pub(super) fn profile(&self, name: &str) -> Option<&ProfileSection> {
        self.0.get(&format!("profile {name}"))
    }

    /// Returns the endpoint that a profile sets for a service, such as `s3`.
    pub(super) fn endpoint<'a>(&'a self, profile: &'a ProfileSection, service: &str) -> Option<&'a str> {
        let services = profile.get("services").and_then(|name| self.0.get(&format!("services {name}")));
        services.and_then(|services| services.get(&format!("{service}.endpoint_url"))).or(profile.get("endpoint_url"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(config: &str, credentials: &str) -> Profiles {
        let mut profiles = Profiles::default();
        profiles.add(config, true);
        profiles.add(credentials, false);
        profiles
    }

    #[test]
    fn credentials_file_overrides_config_file() {
        let profiles = parse("[profile \"a b\"] ; c\r\nRegion=x\r\nkey = 1\r\n#key = 3", "[a b]\n  key = 2=");
        let profile = profiles.profile("a b").unwrap();
        assert_eq!(profile.get("region"), Some("x"));
        assert_eq!(profile.get("key"), Some("2="));
    }

    #[test]
    fn aws_config_section_needs_the_profile_prefix_unless_default() {
        let profiles = parse("[default]\n[other]\n[sso-session third]", "");
        assert!(profiles.profile("default").is_some());
        assert!(profiles.profile("other").is_none());
        assert!(profiles.profile("third").is_none());
    }

    #[test]
    fn service_endpoint_overrides_the_general_endpoint() {
        let config = "[default]\ns3 =\n  region = x\nservices = own\nendpoint_url = http://all\n\
                      [services own]\ns3 =\n  endpoint_url = http://s3";
        let profiles = parse(config, "");
        let profile = profiles.profile("default").unwrap();
        assert_eq!(profile.get("region"), None);
        assert_eq!(profiles.endpoint(profile, "s3"), Some("http://s3"));
        assert_eq!(profiles.endpoint(profile, "sts"), Some("http://all"));
    }
}
