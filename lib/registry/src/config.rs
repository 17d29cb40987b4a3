//! k3s's `registries.yaml`: parsing, and the endpoints from which an image is pulled. No I/O.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use http::Uri;
use regex::Regex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::{DuplicateKeyPolicy, Spanned};

use crate::keyring::{canonical_host, decode_auth};
use crate::reference::Reference;

const WILDCARD: &str = "*";
const DOCKER_HUB: &str = "registry-1.docker.io";

/// Why a file is invalid. It never quotes the file, which may contain passwords.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("{0}")]
    Yaml(String),
    #[error("{problem} at line {line}, column {column}")]
    Value { line: u64, column: u64, problem: String },
}

impl ParseError {
    fn at(value: &Spanned<String>, problem: impl Into<String>) -> Self {
        let (line, column) = (value.referenced.line(), value.referenced.column());
        Self::Value { line, column, problem: problem.into() }
    }
}

/// A validated file. The default is the behavior without one.
#[derive(Default)]
pub struct Registries {
    mirrors: HashMap<String, Mirror>,
    /// By canonical host.
    configs: HashMap<String, HostConfig>,
    /// Paths of the keys that have no meaning. k3s ignores them, so they are not errors.
    pub unknown_keys: Vec<String>,
}

struct Mirror {
    urls: Vec<BaseUrl>,
    /// In the order of the file.
    rewrites: Vec<(Regex, String)>,
}

#[derive(Clone, Default)]
pub struct HostConfig {
    pub login: Option<Login>,
    pub tls: Option<TlsSettings>,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Password {
        username: String,
        password: String,
    },
    /// An OAuth 2 refresh token.
    IdentityToken(String),
}

#[derive(Clone, Default)]
pub struct TlsSettings {
    pub ca_file: Option<PathBuf>,
    /// The certificate's file and the key's file.
    pub client_files: Option<(PathBuf, PathBuf)>,
    pub insecure_skip_verify: bool,
}

/// The root of a registry's API, such as `https://example.com/v2`.
#[derive(Clone, PartialEq, Eq)]
pub struct BaseUrl {
    pub https: bool,
    /// With the port, if it has one.
    pub host: String,
    path: String,
}

/// One place from which an image can be pulled.
pub struct Endpoint {
    pub base: BaseUrl,
    pub repository: String,
    /// The image's own registry, if this endpoint is on another host.
    pub mirror_of: Option<String>,
    pub config: HostConfig,
}

impl Endpoint {
    /// The URL of a path in the repository, such as `manifests/v1`.
    pub fn url(&self, path: &str) -> String {
        let query = self.mirror_of.as_ref().map(|registry| format!("?ns={registry}"));
        format!("{}/{}/{path}{}", self.base, self.repository, query.unwrap_or_default())
    }
}

impl std::fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}{}", if self.https { "https" } else { "http" }, self.host, self.path)
    }
}

impl BaseUrl {
    fn parse(text: &str) -> Option<Self> {
        let has_scheme = text.contains("://");
        let scheme = if has_scheme { "" } else { "https://" };
        let uri: Uri = format!("{scheme}{text}").parse().ok()?;
        let host = uri.authority()?.as_str().to_ascii_lowercase();
        let bad_port = uri.port_u16().is_none() && uri.host()?.len() != host.len();
        if host.contains('@') || bad_port || uri.query().is_some() {
            return None;
        }
        let https = match uri.scheme_str()? {
            "https" if !has_scheme && is_loopback(uri.host()?) => {
                matches!(uri.port_u16(), None | Some(443))
            }
            "https" => true,
            "http" => false,
            _ => return None,
        };
        let path = match uri.path().trim_end_matches('/') {
            "" => "/v2",
            path => path,
        };
        let host = if host == "docker.io" { DOCKER_HUB.to_owned() } else { host };
        Some(Self { https, host, path: path.to_owned() })
    }
}

/// `host` has no port.
pub fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

impl Registries {
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let options = serde_saphyr::options! {
            emit_comments: false,
            duplicate_keys: DuplicateKeyPolicy::LastWins,
        };
        let documents: Vec<File> = serde_saphyr::from_multiple_with_options(text, options)
            .map_err(|error| ParseError::Yaml(skiff_kinds::tree::yaml_error(&error, text)))?;
        let mut registries = Self::default();
        for file in documents {
            registries.add(file)?;
        }
        Ok(registries)
    }

    fn add(&mut self, file: File) -> Result<(), ParseError> {
        self.note_unknown("", &file.unknown);
        for (host, mirror) in file.mirrors.unwrap_or_default() {
            let mirror = mirror.unwrap_or_default();
            self.note_unknown(&format!("mirrors.{host}."), &mirror.unknown);
            self.mirrors.insert(host.to_ascii_lowercase(), mirror.validate()?);
        }
        let legacy = file.auths.unwrap_or_default().into_iter();
        let legacy =
            legacy.map(|(url, auth)| (url, Some(FileConfig { auth, ..Default::default() })));
        for (key, config) in legacy.chain(file.configs.unwrap_or_default()) {
            let FileConfig { auth, tls, unknown } = config.unwrap_or_default();
            self.note_unknown(&format!("configs.{key}."), &unknown);
            // A key may be a URL, and Docker Hub has several names.
            let host = key.split_once("://").map_or(key.as_str(), |(_, rest)| rest);
            let host = canonical_host(host.split('/').next().unwrap_or_default());
            let mut merged = self.configs.remove(&host).unwrap_or_default();
            if let Some(auth) = auth {
                // In `{password: a,b}` and `{password:ab}`, YAML reads the password as a key.
                if !auth.unknown.is_empty() {
                    self.unknown_keys.push(format!("configs.{key}.auth.(hidden)"));
                }
                merged.login = auth.validate()?.or(merged.login);
            }
            if let Some(tls) = tls {
                self.note_unknown(&format!("configs.{key}.tls."), &tls.unknown);
                merged.tls = Some(tls.validate()?);
            }
            self.configs.insert(host, merged);
        }
        Ok(())
    }

    fn note_unknown(&mut self, parent: &str, keys: &Unknown) {
        self.unknown_keys.extend(keys.keys().map(|key| format!("{parent}{key}")));
    }

    /// The TLS settings of each host that has any.
    pub fn tls_settings(&self) -> BTreeMap<String, TlsSettings> {
        let all = self.configs.iter();
        all.filter_map(|(host, config)| Some((host.clone(), config.tls.clone()?))).collect()
    }

    /// The credentials that name this host. The wildcard entry does not count.
    pub fn login_for(&self, host: &str) -> Option<&Login> {
        self.configs.get(&canonical_host(host))?.login.as_ref()
    }

    /// The endpoints to try, in order. Without `fall_back`, a registry that has mirrors is not
    /// contacted itself.
    pub fn endpoints(&self, image: &Reference, fall_back: bool) -> Vec<Endpoint> {
        let registry = canonical_host(&image.domain);
        let own_config = self.configs.get(&registry);
        // As in k3s, a registry that has settings of its own does not use the wildcard's mirrors.
        let configured = own_config.is_some_and(|own| own.login.is_some() || own.tls.is_some());
        let wildcard = self.mirrors.get(WILDCARD).filter(|_| !configured);
        let as_written = self.mirrors.get(&image.domain.to_ascii_lowercase());
        let mirror = as_written.or(self.mirrors.get(&registry)).or(wildcard);
        let endpoint = |base: BaseUrl, repository: String| {
            let host = canonical_host(&base.host);
            let config = self.configs.get(&host).or(self.configs.get(WILDCARD));
            let mirror_of = (host != registry).then(|| image.domain.clone());
            Endpoint { base, repository, mirror_of, config: config.cloned().unwrap_or_default() }
        };
        let defaults = default_urls(image, own_config.and_then(|own| own.tls.as_ref()));
        let mut all = Vec::new();
        if let Some(mirror) = mirror {
            for (index, url) in mirror.urls.iter().enumerate() {
                // The registry itself in the last position is the fallback, which has no rewrites.
                let is_fallback = index + 1 == mirror.urls.len() && defaults.contains(url);
                let path =
                    if is_fallback { image.path.clone() } else { mirror.rewrite(&image.path) };
                all.push(endpoint(url.clone(), path));
            }
        }
        if fall_back || all.is_empty() {
            all.extend(defaults.into_iter().map(|url| endpoint(url, image.path.clone())));
        }
        let mut seen = std::collections::HashSet::new();
        all.retain(|endpoint| seen.insert(endpoint.url("")));
        all
    }
}

/// The registry itself. On loopback it uses plain HTTP, unless it has TLS settings.
fn default_urls(image: &Reference, tls: Option<&TlsSettings>) -> Vec<BaseUrl> {
    let schemes: &[bool] = match tls {
        _ if !image.is_loopback() => &[true],
        None => &[false],
        // containerd falls back to HTTP on loopback, and existing files rely on that.
        Some(tls) if tls.insecure_skip_verify => &[true, false],
        Some(_) => &[true],
    };
    let host = image.registry_host().to_ascii_lowercase();
    schemes.iter().map(|&https| BaseUrl { https, host: host.clone(), path: "/v2".into() }).collect()
}

impl Mirror {
    fn rewrite(&self, repository: &str) -> String {
        match self.rewrites.iter().find(|(pattern, _)| pattern.is_match(repository)) {
            Some((pattern, to)) => pattern.replace_all(repository, to.as_str()).into_owned(),
            None => repository.to_owned(),
        }
    }
}

// The file as it is written. Any value may be null, as in k3s's own examples.

type Unknown = BTreeMap<String, IgnoredAny>;

#[derive(Deserialize)]
struct File {
    mirrors: Option<BTreeMap<String, Option<FileMirror>>>,
    configs: Option<BTreeMap<String, Option<FileConfig>>>,
    /// The predecessor of `configs`.
    auths: Option<BTreeMap<String, Option<FileAuth>>>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize, Default)]
struct FileMirror {
    endpoint: Option<Vec<Spanned<String>>>,
    rewrite: Option<BTreeMap<String, Spanned<String>>>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize, Default)]
struct FileConfig {
    auth: Option<FileAuth>,
    tls: Option<FileTls>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize)]
struct FileAuth {
    username: Option<String>,
    password: Option<String>,
    auth: Option<Spanned<String>>,
    identity_token: Option<String>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Deserialize)]
struct FileTls {
    ca_file: Option<Spanned<String>>,
    cert_file: Option<Spanned<String>>,
    key_file: Option<Spanned<String>>,
    insecure_skip_verify: Option<bool>,
    #[serde(flatten)]
    unknown: Unknown,
}

fn non_empty(value: Option<Spanned<String>>) -> Option<Spanned<String>> {
    value.filter(|text| !text.value.is_empty())
}

impl FileMirror {
    fn validate(self) -> Result<Mirror, ParseError> {
        let mut mirror = Mirror { urls: Vec::new(), rewrites: Vec::new() };
        for url in self.endpoint.unwrap_or_default() {
            let problem = "the endpoint is not of the form [http[s]://]HOST[:PORT][/PATH]";
            let base = BaseUrl::parse(url.value.trim());
            mirror.urls.push(base.ok_or_else(|| ParseError::at(&url, problem))?);
        }
        let mut rewrites: Vec<_> = self.rewrite.unwrap_or_default().into_iter().collect();
        rewrites.sort_by_key(|(_, to)| (to.referenced.line(), to.referenced.column()));
        for (pattern, to) in rewrites {
            let compiled = Regex::new(&pattern).map_err(|_| {
                ParseError::at(&to, format!("{pattern:?} is not a valid regular expression"))
            })?;
            mirror.rewrites.push((compiled, to.value));
        }
        Ok(mirror)
    }
}

impl FileAuth {
    /// The fields have the same precedence as in containerd.
    fn validate(self) -> Result<Option<Login>, ParseError> {
        if let Some(username) = self.username.filter(|name| !name.is_empty()) {
            let password = self.password.unwrap_or_default();
            return Ok(Some(Login::Password { username, password }));
        }
        if let Some(token) = self.identity_token.filter(|token| !token.is_empty()) {
            return Ok(Some(Login::IdentityToken(token)));
        }
        let Some(auth) = non_empty(self.auth) else { return Ok(None) };
        let (username, password) = decode_auth(&auth.value)
            .ok_or_else(|| ParseError::at(&auth, "auth is not USERNAME:PASSWORD in base64"))?;
        Ok(Some(Login::Password { username, password }))
    }
}

impl FileTls {
    fn validate(self) -> Result<TlsSettings, ParseError> {
        let client_files = match (non_empty(self.cert_file), non_empty(self.key_file)) {
            (None, None) => None,
            // The certificate's file may contain the key as well.
            (Some(cert), None) => Some((cert.value.clone().into(), cert.value.into())),
            (Some(cert), Some(key)) => Some((cert.value.into(), key.value.into())),
            (None, Some(key)) => return Err(ParseError::at(&key, "key_file requires cert_file")),
        };
        Ok(TlsSettings {
            ca_file: non_empty(self.ca_file).map(|path| path.value.into()),
            client_files,
            insecure_skip_verify: self.insecure_skip_verify.unwrap_or(false),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(file: &str, image: &str, fall_back: bool) -> Vec<Endpoint> {
        let registries = Registries::parse(file).expect("a valid file");
        registries.endpoints(&Reference::parse(image).expect("a valid name"), fall_back)
    }

    fn urls(file: &str, image: &str, fall_back: bool) -> Vec<String> {
        endpoints(file, image, fall_back).iter().map(|endpoint| endpoint.url("x")).collect()
    }

    #[test]
    fn mirrors_come_in_order_and_the_registry_last() {
        let file = r#"
mirrors:
  docker.io:
    endpoint: [nas.test:5000, "http://cache.test/v2/hub/", "localhost:5001"]
    rewrite:
      "^library/(.*)": "official/$1"
      "(.*)": "other/$1"
  nas.test:5000:
    endpoint: ["http://nas.test:5000"]
  ghcr.io:
    endpoint: ["https://ghcr.io"]
    rewrite: {"^a": "b"}
  quay.io:
  "*":
    endpoint: ["https://all.test"]
configs:
  own.test: {auth: {username: ann, password: 1234}}
"#;
        let hub = [
            "https://nas.test:5000/v2/official/redis/x?ns=docker.io",
            "http://cache.test/v2/hub/official/redis/x?ns=docker.io",
            "http://localhost:5001/v2/official/redis/x?ns=docker.io",
            "https://registry-1.docker.io/v2/library/redis/x",
        ];
        assert_eq!(urls(file, "redis", true), hub);
        assert_eq!(urls(file, "redis", false), hub[..3]);
        assert_eq!(urls(file, "nas.test:5000/a", false), ["http://nas.test:5000/v2/a/x"]);
        assert_eq!(urls(file, "ghcr.io/a", true), ["https://ghcr.io/v2/a/x"]);
        assert_eq!(urls(file, "quay.io/a", false), ["https://quay.io/v2/a/x"]);
        assert_eq!(urls(file, "new.test/a", false), ["https://all.test/v2/a/x?ns=new.test"]);
        assert_eq!(urls(file, "own.test/a", true), ["https://own.test/v2/a/x"]);
    }

    #[test]
    fn a_mirror_may_be_configured_for_docker_hubs_api_host() {
        let file = "mirrors: {registry-1.docker.io: {endpoint: [nas.test]}}";
        let expected = ["https://nas.test/v2/a/b/x?ns=registry-1.docker.io"];
        assert_eq!(urls(file, "registry-1.docker.io/a/b", false), expected);
    }

    #[test]
    fn loopback_uses_https_only_with_tls_settings() {
        let file = "configs: {'localhost:1': {tls: {ca_file: /ca}}}";
        assert_eq!(urls(file, "localhost:1/a", true), ["https://localhost:1/v2/a/x"]);
        assert_eq!(urls(file, "localhost:2/a", true), ["http://localhost:2/v2/a/x"]);
        assert_eq!(urls("# empty\n", "localhost:1/a", true), ["http://localhost:1/v2/a/x"]);
    }

    #[test]
    fn a_host_gets_its_own_settings_or_the_wildcards() {
        let file = r#"
configs:
  "https://index.docker.io/v2":
    auth: {auth: YW5uOnB3MQ==}
    tls:
      cert_file: # not set
      ca_file:
  strict.test:
  "*":
    tls: {insecure_skip_verify: true}
"#;
        let config = |image| endpoints(file, image, true).remove(0).config;
        let skips = |image| config(image).tls.is_some_and(|tls| tls.insecure_skip_verify);
        let ann = Login::Password { username: "ann".into(), password: "pw1".into() };
        assert!(config("redis").login == Some(ann));
        assert!(config("other.test/a").login.is_none());
        assert_eq!(["redis", "strict.test/a", "other.test/a"].map(skips), [false, false, true]);
    }

    #[test]
    fn errors_name_the_line_and_quote_no_password() {
        for broken in [
            "mirrors: {a.test: {endpoint: ['ftp://a.test']}}",
            "mirrors: {a.test: {endpoint: ['https://ann:hunter2@a.test']}}",
            "mirrors: {a.test: {endpoint: ['a.test:port']}}",
            "mirrors: {a.test: {endpoint: {a: b}}}",
            "mirrors: {a.test: {rewrite: {'(': b}}}",
            "configs: {a.test: {auth: {auth: hunter2}}}",
            "configs: {a.test: {auth: {password: hunter2}, tls: {insecure_skip_verify: maybe}}}",
            "configs: {a.test: {tls: {key_file: /key}}}",
            "configs: ]",
        ] {
            let error = Registries::parse(&format!("# one\n\n{broken}\n")).err();
            let error = error.expect(broken).to_string();
            assert!(error.contains("line 3") && !error.contains("hunter2"), "{broken}: {error}");
        }
    }

    #[test]
    fn unknown_keys_are_listed() {
        let file = "mirrors: {a.test: {endpoints: [b.test]}}\nconfigs: {a.test: {tls: {ca: x}}}";
        let registries = Registries::parse(file).expect("a valid file");
        assert_eq!(registries.unknown_keys, ["mirrors.a.test.endpoints", "configs.a.test.tls.ca"]);
    }

    #[test]
    fn an_unquoted_password_is_not_listed_as_a_key() {
        let file = "configs: {a.test: {auth: {username: ann, password: hunter, two: 2}}}";
        let registries = Registries::parse(file).expect("a valid file");
        assert_eq!(registries.unknown_keys, ["configs.a.test.auth.(hidden)"]);
    }
}
