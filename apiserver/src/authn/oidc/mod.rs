//! Bearer tokens of external OpenID Connect issuers. `docs/oidc.md` describes the settings.
//!
//! ```text
//! token ─▶ issuer, by the unverified `iss` ─▶ signature, expiry, audience ─▶ rules, mappings ─▶ User
//! ```

mod config;
mod keys;
mod mapping;
mod signature;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Header, Validation};
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use skiff_kinds::path::Path;
use skiff_kinds::validation::Errors;

pub use self::config::Flags;
use self::config::{Anonymous, Configuration};
pub use self::keys::Limits;
use self::keys::{FetchError, KeySet, Location};
use self::mapping::{Mapping, MappingError};
use self::signature::ALGORITHMS;
use super::User;
use crate::config_file::{self, ConfigError};

const MAX_TOKEN_BYTES: usize = 64 << 10;
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How far an issuer's clock may be ahead. It applies to `nbf`, but not to `exp`.
const CLOCK_SKEW_SECONDS: u64 = 60;

/// Where the issuers are configured.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    Flags(Box<Flags>),
    /// An AuthenticationConfiguration.
    File(PathBuf),
}

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("the token is larger than {MAX_TOKEN_BYTES} bytes")]
    TooLarge,
    #[error("the token's header is malformed or names an unknown algorithm or extension")]
    Header,
    #[error("the signing algorithm {0:?} is not allowed")]
    Algorithm(Algorithm),
    #[error("cannot fetch the issuer's keys: {0}")]
    Keys(#[from] FetchError),
    #[error("no key of the issuer verifies the signature")]
    Signature,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYetValid,
    #[error("the token has none of the expected audiences")]
    Audience,
    #[error("the token is malformed: {0}")]
    Malformed(jsonwebtoken::errors::Error),
    #[error(transparent)]
    Mapping(#[from] MappingError),
}

/// The URL and the `certificateAuthority` of each issuer in an AuthenticationConfiguration.
pub fn issuer_cas(text: &str) -> Vec<(String, String)> {
    let issuers = Configuration::decode(text).map(|config| config.jwt).unwrap_or_default();
    issuers.into_iter().map(|jwt| (jwt.issuer.url, jwt.issuer.certificate_authority)).collect()
}

/// All configured issuers.
pub struct Oidc {
    issuers: RwLock<Vec<Arc<Issuer>>>,
    anonymous: Option<Anonymous>,
    /// The file, and its content when it was last read.
    file: Option<(PathBuf, Mutex<String>)>,
    settings: Settings,
}

/// What a reload does not change.
struct Settings {
    algorithms: Vec<Algorithm>,
    service_account_issuers: Vec<String>,
    limits: Limits,
}

pub struct Issuer {
    keys: Arc<KeySet>,
    audiences: Vec<String>,
    algorithms: Vec<Algorithm>,
    mapping: Mapping,
}

impl Oidc {
    /// Reads and validates the configuration. It contacts no issuer.
    pub fn load(
        source: &Source,
        service_account_issuers: Vec<String>,
        limits: Limits,
    ) -> Result<Self, ConfigError> {
        signature::install_provider();
        let (configuration, algorithms, file) = match source {
            Source::Flags(flags) => {
                (Configuration::from_flags(flags)?, algorithms(&flags.signing_algorithms)?, None)
            }
            Source::File(path) => {
                let text = config_file::read(path)?;
                let configuration = Configuration::decode(&text)?;
                (configuration, ALGORITHMS.to_vec(), Some((path.clone(), Mutex::new(text))))
            }
        };
        let settings = Settings { algorithms, service_account_issuers, limits };
        let issuers = RwLock::new(settings.compile(&configuration, &[])?);
        Ok(Self { issuers, anonymous: configuration.anonymous, file, settings })
    }

    /// Applies the file if its content has changed, and returns whether it has. After an error the
    /// previous configuration stays in effect.
    pub fn reload(&self) -> Result<bool, ConfigError> {
        let Some((path, last_text)) = &self.file else { return Ok(false) };
        let mut last_text = last_text.lock();
        let text = config_file::read(path)?;
        if text == *last_text {
            return Ok(false);
        }
        *last_text = text;
        let configuration = Configuration::decode(&last_text)?;
        if configuration.anonymous != self.anonymous {
            let why = "anonymous: Forbidden: a change requires a restart";
            return Err(ConfigError::Invalid(vec![why.to_owned()]));
        }
        let previous = self.issuers.read().clone();
        let issuers = self.settings.compile(&configuration, &previous)?;
        *self.issuers.write() = issuers;
        Ok(true)
    }

    /// Reloads the file periodically. Returns at once if there is none.
    pub async fn watch_file(self: Arc<Self>) {
        let Some((path, _)) = &self.file else { return };
        let file = path.display().to_string();
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let this = self.clone();
            match tokio::task::spawn_blocking(move || this.reload()).await {
                Ok(Ok(true)) => tracing::info!(file, "reloaded the authentication configuration"),
                Ok(Err(error)) => {
                    tracing::error!(
                        file,
                        "keeping the previous authentication configuration: {error}"
                    );
                }
                Ok(Ok(false)) | Err(_) => {}
            }
        }
    }

    /// Whether the file's `anonymous` section turns anonymous requests on.
    pub fn enables_anonymous(&self) -> bool {
        self.anonymous.as_ref().is_some_and(|anonymous| anonymous.enabled)
    }

    /// Whether the file's `anonymous` section lists the permitted paths.
    pub fn lists_anonymous_paths(&self) -> bool {
        self.anonymous.as_ref().is_some_and(|anonymous| !anonymous.conditions.is_empty())
    }

    /// Whether the file's `anonymous` section, if there is one, permits the path.
    pub fn allows_anonymous(&self, path: &str) -> bool {
        self.anonymous.as_ref().is_none_or(|anonymous| anonymous.allows(path))
    }

    /// The configured issuer that the token claims to be from.
    pub fn issuer_of(&self, token: &str) -> Option<Arc<Issuer>> {
        #[derive(serde::Deserialize)]
        struct Unverified {
            iss: String,
        }
        let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
        let Unverified { iss } = serde_json::from_slice(&payload).ok()?;
        // Google omits the scheme in some of its tokens.
        let url = if iss == "accounts.google.com" { "https://accounts.google.com" } else { &iss };
        let issuers = self.issuers.read();
        issuers.iter().find(|issuer| issuer.keys.location.issuer == url).cloned()
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flags(_) => f.write_str("--oidc-* flags"),
            Self::File(path) => write!(f, "--authentication-config {}", path.display()),
        }
    }
}

fn algorithms(names: &[String]) -> Result<Vec<Algorithm>, ConfigError> {
    if names.is_empty() {
        return Ok(vec![Algorithm::RS256]);
    }
    let parse = |name: &String| {
        name.parse().ok().filter(|algorithm| ALGORITHMS.contains(algorithm)).ok_or_else(|| {
            let why = format!("signing algorithm {name:?} is not one of {ALGORITHMS:?}");
            ConfigError::Invalid(vec![why])
        })
    };
    names.iter().map(parse).collect()
}

impl Settings {
    fn compile(
        &self,
        configuration: &Configuration,
        previous: &[Arc<Issuer>],
    ) -> Result<Vec<Arc<Issuer>>, ConfigError> {
        let mut errors = Errors::default();
        configuration.validate(&self.service_account_issuers, &mut errors);
        let (list, mut issuers) = (Path::ROOT.field("jwt"), Vec::new());
        for (index, jwt) in configuration.jwt.iter().enumerate() {
            let location = Location::of(&jwt.issuer);
            let keys = match previous.iter().find(|issuer| issuer.keys.location == location) {
                Some(issuer) => issuer.keys.clone(),
                None => Arc::new(KeySet::new(location, self.limits)),
            };
            issuers.push(Arc::new(Issuer {
                keys,
                audiences: jwt.issuer.audiences.clone(),
                algorithms: self.algorithms.clone(),
                mapping: Mapping::compile(jwt, &list.index(index), &mut errors),
            }));
        }
        config_file::check(errors).map(|()| issuers)
    }
}

impl Issuer {
    /// Verifies a token for which [`Oidc::issuer_of`] returned this issuer.
    pub async fn authenticate(&self, token: &str) -> Result<User, TokenError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::TooLarge);
        }
        let header = jsonwebtoken::decode_header(token).ok().filter(|header| header.crit.is_none());
        let header = header.ok_or(TokenError::Header)?;
        if !self.algorithms.contains(&header.alg) {
            return Err(TokenError::Algorithm(header.alg));
        }
        let claims = match self.verify(token, &header) {
            Err(TokenError::Signature) => {
                self.keys.refresh().await?;
                self.verify(token, &header)?
            }
            result => {
                self.keys.refresh_if_old();
                result?
            }
        };
        Ok(self.mapping.user(claims)?)
    }

    /// Checks the signature with the cached keys, and then the registered claims.
    fn verify(&self, token: &str, header: &Header) -> Result<Value, TokenError> {
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "aud"]);
        validation.set_audience(&self.audiences);
        validation.validate_nbf = true;
        validation.leeway = CLOCK_SKEW_SECONDS;
        validation.reject_tokens_expiring_in_less_than = CLOCK_SKEW_SECONDS;
        for candidate in self.keys.cached().iter().filter(|key| key.fits(header)) {
            let error = match jsonwebtoken::decode(token, &candidate.key, &validation) {
                Ok(verified) => return Ok(verified.claims),
                Err(error) => error,
            };
            return Err(match error.kind() {
                ErrorKind::InvalidSignature => continue,
                ErrorKind::ExpiredSignature => TokenError::Expired,
                ErrorKind::ImmatureSignature => TokenError::NotYetValid,
                ErrorKind::InvalidAudience => TokenError::Audience,
                _ => TokenError::Malformed(error),
            });
        }
        Err(TokenError::Signature)
    }
}
