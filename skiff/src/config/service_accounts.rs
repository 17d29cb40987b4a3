//! The flags of service account tokens.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use http::Uri;
use skiff_apiserver::authn::token::Options;
use skiff_apiserver::authn::token::jwt::{SigningKey, VerifyingKey};
use skiff_kit::pki::key::KeyError;

use super::{Faults, over};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Service account tokens")]
pub struct ServiceAccountArgs {
    /// Issuer of service account tokens. Repeatable: new tokens name the first, and all are
    /// accepted, as is the default [default: `https://kubernetes.default.svc.` and the cluster domain]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub service_account_issuer: Vec<String>,
    /// HTTPS URL of the public keys, for the discovery document [default: `/openid/v1/jwks` on this
    /// server]
    #[arg(long, value_name = "URL")]
    pub service_account_jwks_uri: Option<String>,
    /// Comma-separated audiences that the API server accepts, and gives to tokens that request none.
    /// The default issuer is always accepted [default: the issuers]
    #[arg(long, value_name = "AUDIENCE", value_delimiter = ',')]
    pub api_audiences: Vec<String>,
    /// PEM file with the RSA, P-256 or P-384 key that signs new tokens [default:
    /// `<data-dir>/tls/service-account.key`, whose tokens are always accepted]
    #[arg(long, value_name = "FILE")]
    pub service_account_signing_key_file: Option<PathBuf>,
    /// PEM file with more keys or certificates that verify tokens. Repeatable
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    pub service_account_key_file: Vec<PathBuf>,
    /// Keep the token that is mounted in a pod valid for a year instead of an hour. It still ends
    /// with the pod [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub service_account_extend_token_expiration: Option<bool>,
}
over!(ServiceAccountArgs: service_account_issuer service_account_jwks_uri api_audiences
    service_account_signing_key_file service_account_key_file service_account_extend_token_expiration);

impl ServiceAccountArgs {
    /// Reads the key files.
    pub fn load(&self) -> anyhow::Result<Options> {
        let signing_key = self
            .service_account_signing_key_file
            .as_ref()
            .map(|path| read("signing-key-file", path, SigningKey::from_pem));
        let keys = self
            .service_account_key_file
            .iter()
            .map(|path| read("key-file", path, VerifyingKey::all_from_pem));
        Ok(Options {
            issuers: self.service_account_issuer.clone(),
            audiences: self.api_audiences.clone(),
            jwks_uri: self.service_account_jwks_uri.clone(),
            signing_key: signing_key.transpose()?,
            verifying_keys: keys.collect::<anyhow::Result<Vec<_>>>()?.concat(),
            disable_extension: self.service_account_extend_token_expiration == Some(false),
        })
    }
}

fn read<T>(flag: &str, path: &Path, parse: fn(&str) -> Result<T, KeyError>) -> anyhow::Result<T> {
    let context = || format!("--service-account-{flag} {}", path.display());
    parse(&std::fs::read_to_string(path).with_context(context)?).with_context(context)
}

/// The key files are checked when they are loaded.
pub fn checked(args: ServiceAccountArgs, faults: &mut Faults) -> ServiceAccountArgs {
    let url = |text: &str| {
        text.parse::<Uri>().ok().filter(|url| url.scheme().is_some() && !text.contains('#'))
    };
    let is_name = |text: &str| !text.is_empty() && !text.contains(char::is_whitespace);
    for issuer in &args.service_account_issuer {
        let is_bad_url =
            issuer.contains("://") && url(issuer).is_none_or(|url| url.query().is_some());
        if is_bad_url || !is_name(issuer) {
            let why = "must be a name, or a URL without a query or fragment";
            faults.add("service-account-issuer", format!("{issuer:?}"), why);
        }
    }
    for audience in args.api_audiences.iter().filter(|audience| !is_name(audience)) {
        faults.add("api-audiences", format!("{audience:?}"), "is empty or contains a space");
    }
    if let Some(uri) = &args.service_account_jwks_uri
        && url(uri).is_none_or(|url| url.scheme_str() != Some("https"))
    {
        faults.add("service-account-jwks-uri", uri, "is not an HTTPS URL");
    }
    args
}

#[cfg(test)]
mod tests {
    use crate::config::tests::from_file;

    #[test]
    fn the_flags_are_keys_of_the_configuration_file() {
        let load =
            |text| from_file(text).expect(text).control_plane.apiserver.service_accounts.load();
        let text = "service-account-issuer: [https://a.test, b]\napi-audiences: c,d\n\
            service-account-extend-token-expiration: false";
        let options = load(text).expect(text);
        assert_eq!([options.issuers, options.audiences], [["https://a.test", "b"], ["c", "d"]]);
        assert!(options.disable_extension && !load("").expect("valid").disable_extension);
        assert!(load("service-account-key-file: /dev/null").is_err());
        for text in ["service-account-issuer: https://a?b", "service-account-jwks-uri: http://a"] {
            from_file(text).expect_err(text);
        }
    }
}
