//! The AuthenticationConfiguration file, and the `--oidc-*` flags in the same form.

use std::collections::HashSet;
use std::path::PathBuf;

use http::Uri;
use serde::Deserialize;
use skiff_kinds::path::Path;
use skiff_kinds::validation::Errors;

use crate::authn::{ANONYMOUS_PATHS, ISSUER_PATHS};
use crate::config_file::{self, ConfigError};

const API_VERSIONS: [&str; 3] = [
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
];
const MAX_ISSUERS: usize = 64;

/// The `--oidc-*` flags. An empty value stands for a flag's default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Flags {
    pub issuer_url: String,
    pub client_id: String,
    pub ca_file: Option<PathBuf>,
    pub username_claim: String,
    pub username_prefix: String,
    pub groups_claim: String,
    pub groups_prefix: String,
    pub signing_algorithms: Vec<String>,
    pub required_claims: Vec<(String, String)>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Configuration {
    pub jwt: Vec<Jwt>,
    pub anonymous: Option<Anonymous>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Anonymous {
    pub enabled: bool,
    pub conditions: Vec<AnonymousCondition>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AnonymousCondition {
    pub path: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Jwt {
    pub issuer: Issuer,
    pub claim_validation_rules: Vec<ClaimRule>,
    pub claim_mappings: ClaimMappings,
    pub user_validation_rules: Vec<UserRule>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Issuer {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
    pub egress_selector_type: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ClaimRule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClaimMappings {
    pub username: ClaimMapping,
    pub groups: ClaimMapping,
    pub uid: ClaimMapping,
    pub extra: Vec<ExtraMapping>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClaimMapping {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ExtraMapping {
    pub key: String,
    pub value_expression: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserRule {
    pub expression: String,
    pub message: String,
}

impl Configuration {
    pub fn decode(text: &str) -> Result<Self, ConfigError> {
        config_file::decode(text, &API_VERSIONS, "AuthenticationConfiguration")
    }

    pub fn from_flags(flags: &Flags) -> Result<Self, ConfigError> {
        let username_claim = match flags.username_claim.as_str() {
            "" => "sub",
            claim => claim,
        };
        let username_prefix = match flags.username_prefix.as_str() {
            "-" => String::new(),
            "" if username_claim != "email" => format!("{}#", flags.issuer_url),
            prefix => prefix.to_owned(),
        };
        let mapping = |claim: &str, prefix| ClaimMapping {
            claim: claim.to_owned(),
            prefix: Some(prefix),
            expression: String::new(),
        };
        let rule = |(claim, value): &(String, String)| ClaimRule {
            claim: claim.clone(),
            required_value: value.clone(),
            ..ClaimRule::default()
        };
        let ca = flags.ca_file.as_deref().map(config_file::read).transpose()?;
        if ca.as_ref().is_some_and(String::is_empty) {
            return Err(ConfigError::Invalid(vec!["the CA file is empty".to_owned()]));
        }
        let jwt = Jwt {
            issuer: Issuer {
                url: flags.issuer_url.clone(),
                certificate_authority: ca.unwrap_or_default(),
                audiences: vec![flags.client_id.clone()],
                ..Issuer::default()
            },
            claim_validation_rules: flags.required_claims.iter().map(rule).collect(),
            claim_mappings: ClaimMappings {
                username: mapping(username_claim, username_prefix),
                groups: mapping(&flags.groups_claim, flags.groups_prefix.clone()),
                ..ClaimMappings::default()
            },
            user_validation_rules: Vec::new(),
        };
        Ok(Self { jwt: vec![jwt], anonymous: None })
    }

    /// Checks everything except rules and mappings, which are checked as they are compiled.
    pub fn validate(&self, service_account_issuers: &[String], errors: &mut Errors) {
        let list = Path::ROOT.field("jwt");
        if self.jwt.len() > MAX_ISSUERS {
            errors.too_many(&list, self.jwt.len(), MAX_ISSUERS);
        }
        let (mut urls, mut discovery_urls) = (HashSet::new(), HashSet::new());
        for (index, Jwt { issuer, .. }) in self.jwt.iter().enumerate() {
            let item = list.index(index);
            let path = item.field("issuer");
            issuer.validate(&path, errors);
            if service_account_issuers.contains(&issuer.url) {
                let why = "URL must not be the issuer of service account tokens";
                errors.invalid(&path.field("url"), &*issuer.url, why);
            }
            if !urls.insert(&issuer.url) {
                errors.duplicate(&path.field("url"), &*issuer.url);
            }
            if !issuer.discovery_url.is_empty() && !discovery_urls.insert(&issuer.discovery_url) {
                errors.duplicate(&path.field("discoveryURL"), &*issuer.discovery_url);
            }
        }
        if let Some(anonymous) = &self.anonymous {
            anonymous.validate(&Path::ROOT.field("anonymous"), errors);
        }
    }
}

impl Anonymous {
    fn validate(&self, path: &Path<'_>, errors: &mut Errors) {
        let list = path.field("conditions");
        if !self.enabled && !self.conditions.is_empty() {
            errors.forbidden(&list, "enabled should be set to true when conditions are defined");
        }
        let supported = [ANONYMOUS_PATHS, ISSUER_PATHS].concat();
        for (index, condition) in self.conditions.iter().enumerate() {
            if !supported.contains(&condition.path.as_str()) {
                let item = list.index(index);
                errors.not_supported(&item.field("path"), &condition.path, &supported);
            }
        }
    }

    pub fn allows(&self, path: &str) -> bool {
        self.enabled
            && (self.conditions.is_empty() || self.conditions.iter().any(|c| c.path == path))
    }
}

impl Issuer {
    fn validate(&self, path: &Path<'_>, errors: &mut Errors) {
        match self.url.as_str() {
            "" => errors.required(&path.field("url"), ""),
            url => validate_url(url, &path.field("url"), errors),
        }
        if !self.discovery_url.is_empty() {
            let (url, path) = (self.discovery_url.as_str(), path.field("discoveryURL"));
            if url.trim_end_matches('/') == self.url.trim_end_matches('/') {
                errors.invalid(&path, url, "discoveryURL must be different from URL");
            }
            validate_url(url, &path, errors);
        }
        self.validate_audiences(path, errors);
        if !self.certificate_authority.is_empty()
            && let Err(error) = skiff_kit::tls::client_config(&self.certificate_authority, None)
        {
            errors.invalid(&path.field("certificateAuthority"), "<omitted>", &error.to_string());
        }
        if !self.egress_selector_type.is_empty() {
            errors.forbidden(&path.field("egressSelectorType"), "skiff has no egress selectors");
        }
    }

    fn validate_audiences(&self, path: &Path<'_>, errors: &mut Errors) {
        let list = path.field("audiences");
        if self.audiences.is_empty() {
            errors.required(&list, "at least one audience is required");
        }
        let mut seen = HashSet::new();
        for (index, audience) in self.audiences.iter().enumerate() {
            if audience.is_empty() {
                errors.required(&list.index(index), "");
            } else if !seen.insert(audience) {
                errors.duplicate(&list.index(index), audience.as_str());
            }
        }
        let policy = self.audience_match_policy.as_str();
        let why = match (self.audiences.len(), policy) {
            (_, "MatchAny") | (0 | 1, "") => return,
            (0 | 1, _) => "audienceMatchPolicy must be empty or MatchAny for single audience",
            _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
        };
        errors.invalid(&path.field("audienceMatchPolicy"), policy, why);
    }
}

fn validate_url(url: &str, path: &Path<'_>, errors: &mut Errors) {
    let uri = match url.parse::<Uri>() {
        Ok(uri) => uri,
        Err(error) => return errors.invalid(path, url, &error.to_string()),
    };
    let has_login = uri.authority().is_some_and(|authority| authority.as_str().contains('@'));
    for (is_broken, why) in [
        (uri.scheme_str() != Some("https"), "URL scheme must be https"),
        (has_login, "URL must not contain a username or password"),
        (uri.query().is_some(), "URL must not contain a query"),
        (url.contains('#'), "URL must not contain a fragment"),
    ] {
        if is_broken {
            errors.invalid(path, url, why);
        }
    }
}
