//! Maps a client certificate to a user name.

use quipu_secure::Certificate;
use regex::Regex;

/// Returns the first capture group of `rule`, from the one part of the subject that it matches;
/// several matches name no user. If no part matches, tries the alternative names in order, and then
/// `DN:` followed by the whole subject.
pub(super) fn user_of(certificate: &Certificate, rule: &Regex) -> Option<String> {
    let group = |name: &String| Some(rule.captures(name)?.get(1)?.as_str().to_owned());
    let mut in_subject = certificate.subject.iter().filter_map(group);
    match (in_subject.next(), in_subject.next()) {
        (Some(user), None) => Some(user),
        (Some(_), Some(_)) => None,
        (None, _) => {
            let whole = format!("DN:{}", certificate.distinguished_name);
            certificate.alternative_names.iter().chain([&whole]).find_map(group)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_runtime::config::SecurityConfig;

    fn user(rule: Option<&str>, subject: &[&str]) -> Option<String> {
        let texts = |all: &[&str]| all.iter().map(ToString::to_string).collect();
        let certificate = Certificate {
            subject: texts(subject),
            distinguished_name: subject.join(","),
            issuer: String::new(),
            alternative_names: texts(&["URI:spiffe://shop/app", "DNS:app.svc", "DNS:app.local"]),
            begins_ms: 0,
            ends_ms: 0,
            is_for_servers: false,
        };
        let mut config = SecurityConfig::default();
        config.user_subject = rule.map_or(config.user_subject, str::to_owned);
        user_of(&certificate, &config.user_rule().unwrap())
    }

    #[test]
    fn the_subject_comes_before_alternative_names() {
        assert_eq!(user(None, &["CN=ann", "O=Acme"]).as_deref(), Some("ann"));
        assert_eq!(user(None, &["O=Acme"]).as_deref(), Some("app.svc"));
        assert_eq!(user(None, &["CN=ann", "CN=bob"]), None);
    }

    #[test]
    fn the_rule_chooses_the_kind_of_name() {
        assert_eq!(user(Some("CN=(.+)"), &[]), None);
        assert_eq!(user(Some("URI:spiffe://shop/(.+)"), &["CN=ann"]).as_deref(), Some("app"));
        let whole = user(Some("DN:(.+)"), &["CN=ann", "O=Acme"]);
        assert_eq!(whole.as_deref(), Some("CN=ann,O=Acme"));
    }
}
