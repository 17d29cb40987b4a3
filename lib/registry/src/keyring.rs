//! Finds the credentials for an image in a pod's pull secrets, by the kubelet's rules. No I/O.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use serde::Deserialize;
use skiff_proto::model::Secret;

use crate::reference::Reference;

/// Each credential costs a pull attempt.
const MAX_CREDENTIALS: usize = 32;

#[derive(Clone, Default)]
pub struct RegistryAuth {
    pub username: String,
    pub password: String,
    /// The UID of the pull secret that contains these credentials, if there is one.
    pub secret_uid: Option<String>,
}
skiff_kit::debug_only!(RegistryAuth: username secret_uid);

/// Why a Secret is not a pull secret. The messages never quote its data.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("it has no key .dockerconfigjson or .dockercfg")]
    NoKey,
    #[error("it is not a valid Docker configuration")]
    Malformed,
    #[error("an auth field is not USERNAME:PASSWORD in base64")]
    Auth,
}

#[derive(Deserialize)]
struct DockerConfigJson {
    #[serde(alias = "Auths")]
    auths: Option<BTreeMap<String, Entry>>,
}

#[derive(Deserialize)]
struct Entry {
    #[serde(alias = "Username")]
    username: Option<String>,
    #[serde(alias = "Password")]
    password: Option<String>,
    #[serde(alias = "Auth")]
    auth: Option<String>,
}

pub fn validate(secret: &Secret) -> Result<(), SecretError> {
    entries(secret).map(drop)
}

/// The credentials that match an image, in the order to try them: a longer path before its prefix,
/// a host name before a wildcard, and otherwise in the order of the Secrets.
pub fn credentials(image: &str, secrets: &[Secret]) -> Vec<RegistryAuth> {
    let Ok(image) = Reference::parse(image) else { return Vec::new() };
    let (host, path) = (canonical_host(&image.domain), format!("/{}", image.path));
    let mut found: Vec<_> =
        secrets.iter().flat_map(|one| entries(one).unwrap_or_default()).collect();
    found.retain(|(pattern, _)| pattern.matches(&host, &path));
    found.sort_by(|(a, _), (b, _)| b.cmp(a));
    found.into_iter().map(|(_, auth)| auth).take(MAX_CREDENTIALS).collect()
}

fn entries(secret: &Secret) -> Result<Vec<(Pattern, RegistryAuth)>, SecretError> {
    let json = |data: &String| STANDARD.decode(data).map_err(|_| SecretError::Malformed);
    let parsed = match (secret.data.get(".dockerconfigjson"), secret.data.get(".dockercfg")) {
        (Some(data), _) => serde_json::from_slice::<DockerConfigJson>(&json(data)?)
            .map(|config| config.auths.unwrap_or_default()),
        (None, Some(data)) => serde_json::from_slice(&json(data)?),
        (None, None) => return Err(SecretError::NoKey),
    };
    let mut entries = Vec::new();
    for (key, entry) in parsed.map_err(|_| SecretError::Malformed)? {
        let decoded = entry.auth.filter(|auth| !auth.is_empty()).map(|auth| decode_auth(&auth));
        let (username, password) = match (decoded, entry.username) {
            (Some(Some(pair)), _) => pair,
            (_, Some(username)) => (username, entry.password.unwrap_or_default()),
            (Some(None), None) => return Err(SecretError::Auth),
            // `docker login` leaves an empty entry if it uses a credential helper.
            (None, None) => continue,
        };
        // Charts render such entries if no login is set. containerd pulls anonymously with them.
        if username.is_empty() {
            continue;
        }
        let secret_uid = Some(secret.metadata.uid.clone()).filter(|uid| !uid.is_empty());
        entries.push((Pattern::parse(&key), RegistryAuth { username, password, secret_uid }));
    }
    Ok(entries)
}

/// Splits the `auth` field of a Docker configuration. Its padding is optional.
pub fn decode_auth(auth: &str) -> Option<(String, String)> {
    let unpadded = auth.replace(|c: char| c == '=' || c.is_ascii_whitespace(), "");
    let text = String::from_utf8(STANDARD_NO_PAD.decode(unpadded).ok()?).ok()?;
    let (username, password) = text.split_once(':')?;
    Some((username.to_owned(), password.to_owned()))
}

/// A registry's host in lower case, with one name for Docker Hub.
pub fn canonical_host(host: &str) -> String {
    let host = host.to_ascii_lowercase();
    match host.as_str() {
        "index.docker.io" | "registry-1.docker.io" => "docker.io".to_owned(),
        _ => host,
    }
}

/// A key of a Docker configuration.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Pattern {
    host: String,
    /// Empty, or starts with a slash.
    path: String,
}

impl Pattern {
    fn parse(key: &str) -> Self {
        let key = key.strip_prefix("https://").or(key.strip_prefix("http://")).unwrap_or(key);
        let (host, path) = key.split_at(key.find('/').unwrap_or(key.len()));
        // The API version is not part of a repository's name.
        let path = match path.strip_prefix("/v1").or(path.strip_prefix("/v2")) {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => rest,
            _ => path,
        };
        Self { host: canonical_host(host), path: if path == "/" { "" } else { path }.to_owned() }
    }

    /// A `*` matches within one label of the host name. The port must be equal, and the path a prefix.
    fn matches(&self, host: &str, path: &str) -> bool {
        let ((pattern, wanted_port), (name, port)) = (split_port(&self.host), split_port(host));
        wanted_port == port
            && path.starts_with(&self.path)
            && pattern.split('.').count() == name.split('.').count()
            && pattern
                .split('.')
                .zip(name.split('.'))
                .all(|(glob, label)| glob_matches(glob, label))
    }
}

fn split_port(host: &str) -> (&str, &str) {
    host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).unwrap_or((host, ""))
}

fn glob_matches(glob: &str, text: &str) -> bool {
    let Some((prefix, rest)) = glob.split_once('*') else { return glob == text };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(text) = text.strip_prefix(prefix).and_then(|text| text.strip_suffix(suffix)) else {
        return false;
    };
    middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1)).is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn secret(key: &str, config: &Value) -> Secret {
        let data = [(key.to_owned(), STANDARD.encode(config.to_string()))].into();
        Secret { data, ..Default::default() }
    }

    fn users(image: &str, secrets: &[Secret]) -> Vec<String> {
        credentials(image, secrets).into_iter().map(|auth| auth.username).collect()
    }

    #[test]
    fn keys_match_by_host_port_and_path() {
        for (key, image, expected) in [
            ("https://index.docker.io/v1/", "busybox", true),
            ("docker.io", "index.docker.io/library/busybox", true),
            ("docker.io", "ghcr.io/x/y", false),
            ("*.corp.test:5001", "hub.corp.test:5001/wild:1", true),
            ("*.corp.test", "hub.corp.test:5001/wild:1", false),
            ("*.corp.test", "a.hub.corp.test/app", false),
            ("*.corp.test", "corp.test/app", false),
            ("eu-*-r*g.corp.*", "eu-1-reg.corp.test/app", true),
            ("ab*ba.test", "aba.test/app", false),
            ("reg.test:5000/team", "reg.test:5000/team/app:1", true),
            ("reg.test:5000/team", "reg.test:5000/other/app:1", false),
            ("reg.test/team/app", "reg.test/team/app:1", true),
            ("http://reg.test/v2/team/", "reg.test/team/app", true),
            ("reg.test/v2x", "reg.test/x/app", false),
            ("[::1]:5000", "[::1]:5000/app", true),
        ] {
            let config = json!({"auths": {key: {"username": "ann", "password": "pw"}}});
            let found = users(image, &[secret(".dockerconfigjson", &config)]);
            assert_eq!(!found.is_empty(), expected, "{key} for {image}");
        }
    }

    #[test]
    fn specific_keys_come_first_in_both_secret_types() {
        let user = |name| json!({"username": name, "password": "pw"});
        let current = json!({"auths": {"*.test": user("any"), "a.test": user("host")}});
        // The auth field takes precedence, and needs no padding: "team:x1".
        let legacy = json!({"a.test/team": {"username": "no", "auth": "dGVhbTp4MQ"},
            "a.test": user("later"), "a.test/": {}});
        let secrets = [secret(".dockerconfigjson", &current), secret(".dockercfg", &legacy)];
        assert_eq!(users("a.test/team/app", &secrets), ["team", "host", "later", "any"]);
    }

    #[test]
    fn an_entry_without_a_user_name_is_not_a_credential() {
        // "Og==" is a single colon.
        for entry in [json!({"username": "", "password": ""}), json!({"auth": "Og=="})] {
            let secrets = [secret(".dockercfg", &json!({"a.test": entry}))];
            assert_eq!(validate(&secrets[0]), Ok(()));
            assert!(users("a.test/app", &secrets).is_empty());
        }
    }

    #[test]
    fn an_unusable_secret_is_an_error() {
        for (key, config, expected) in [
            ("token", json!({}), SecretError::NoKey),
            (".dockerconfigjson", json!({"auths": 1}), SecretError::Malformed),
            (".dockercfg", json!({"a.test": {"auth": "!"}}), SecretError::Auth),
        ] {
            assert_eq!(validate(&secret(key, &config)), Err(expected));
        }
    }
}
