//! The flags of OpenID Connect authentication.

use std::path::PathBuf;

use clap::Args;
use skiff_apiserver::authn::oidc::{Flags, Source};

use super::{Faults, over};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "OIDC authentication")]
pub struct OidcArgs {
    /// AuthenticationConfiguration file with one or more JWT issuers. It is reloaded when it
    /// changes, and cannot be combined with the `--oidc-*` flags
    #[arg(long, value_name = "FILE")]
    pub authentication_config: Option<PathBuf>,
    /// HTTPS URL of the OpenID Connect issuer whose ID tokens are accepted
    #[arg(long, value_name = "URL")]
    pub oidc_issuer_url: Option<String>,
    /// Audience that tokens must have. Required with `--oidc-issuer-url`
    #[arg(long, value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// CA certificates for verifying the issuer [default: the host's CAs]
    #[arg(long, value_name = "FILE")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Claim to use as the username [default: sub]
    #[arg(long, value_name = "CLAIM")]
    pub oidc_username_claim: Option<String>,
    /// Prefix for usernames, or `-` for no prefix [default: the issuer URL and `#`, or none if the
    /// claim is `email`]
    #[arg(long, value_name = "PREFIX")]
    pub oidc_username_prefix: Option<String>,
    /// Claim with the user's groups, as a string or a list of strings
    #[arg(long, value_name = "CLAIM")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix for group names, such as `oidc:`
    #[arg(long, value_name = "PREFIX")]
    pub oidc_groups_prefix: Option<String>,
    /// Comma-separated signing algorithms to accept: `RS256`, `RS384`, `RS512`, `PS256`, `PS384`,
    /// `PS512`, `ES256`, `ES384` [default: RS256]
    #[arg(long, value_name = "ALGORITHM", value_delimiter = ',')]
    pub oidc_signing_algs: Vec<String>,
    /// Claim that tokens must have with this value. Repeatable
    #[arg(long, value_name = "CLAIM=VALUE")]
    pub oidc_required_claim: Vec<String>,
}
over!(OidcArgs: authentication_config oidc_issuer_url oidc_client_id oidc_ca_file oidc_username_claim oidc_username_prefix
    oidc_groups_claim oidc_groups_prefix oidc_signing_algs oidc_required_claim);

/// Checks how the flags combine. Their values and files are checked when they are loaded.
pub fn checked(args: OidcArgs, faults: &mut Faults) -> Option<Source> {
    let required_claims = args.oidc_required_claim.iter().filter_map(|pair| {
        let parts = pair.split_once('=').filter(|(claim, _)| !claim.trim().is_empty());
        if parts.is_none() {
            faults.add("oidc-required-claim", pair, "must have the form CLAIM=VALUE");
        }
        parts.map(|(claim, value)| (claim.trim().to_owned(), value.trim().to_owned()))
    });
    let flags = Flags {
        required_claims: required_claims.collect(),
        issuer_url: args.oidc_issuer_url.unwrap_or_default(),
        client_id: args.oidc_client_id.unwrap_or_default(),
        ca_file: args.oidc_ca_file,
        username_claim: args.oidc_username_claim.unwrap_or_default(),
        username_prefix: args.oidc_username_prefix.unwrap_or_default(),
        groups_claim: args.oidc_groups_claim.unwrap_or_default(),
        groups_prefix: args.oidc_groups_prefix.unwrap_or_default(),
        signing_algorithms: args.oidc_signing_algs,
    };
    if flags == Flags::default() {
        return args.authentication_config.map(Source::File);
    }
    if let Some(file) = args.authentication_config {
        let why = "cannot be combined with the --oidc-* flags";
        faults.add("authentication-config", file.display(), why);
    } else if flags.issuer_url.is_empty() || flags.client_id.is_empty() {
        let why = "are both required if any --oidc-* flag is set";
        faults.add("oidc-issuer-url", "and --oidc-client-id", why);
    }
    Some(Source::Flags(Box::new(flags)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::from_file;

    #[test]
    fn the_flags_are_keys_of_the_configuration_file() {
        assert_eq!(from_file("").expect("valid").control_plane.apiserver.oidc, None);
        let file = from_file("authentication-config: /a.yaml").expect("valid");
        assert_eq!(file.control_plane.apiserver.oidc, Some(Source::File("/a.yaml".into())));
        let text = "oidc-issuer-url: https://a.test\noidc-client-id: skiff\n\
            oidc-username-prefix: '-'\noidc-signing-algs: ES256,RS256\noidc-required-claim: [a=b=c]";
        let expected = Flags {
            issuer_url: "https://a.test".into(),
            client_id: "skiff".into(),
            username_prefix: "-".into(),
            signing_algorithms: vec!["ES256".into(), "RS256".into()],
            required_claims: vec![("a".into(), "b=c".into())],
            ..Flags::default()
        };
        assert_eq!(
            from_file(text).expect("valid").control_plane.apiserver.oidc,
            Some(Source::Flags(Box::new(expected)))
        );
    }

    #[test]
    fn flags_that_would_have_no_effect_are_rejected() {
        for (text, expected) in [
            ("oidc-groups-claim: groups", "--oidc-issuer-url and --oidc-client-id are both"),
            ("oidc-issuer-url: https://a.test", "--oidc-issuer-url and --oidc-client-id are both"),
            ("oidc-client-id: a\nauthentication-config: /a", "cannot be combined"),
            ("oidc-required-claim: hd", "must have the form CLAIM=VALUE"),
        ] {
            let message = from_file(text).expect_err(text).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
