//! The flags of automatic certificates.

use std::path::PathBuf;

use clap::Args;
use skiff_controllers::{Acme, AcmeChallenge, ExternalAccount};

use super::{Faults, over};

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Automatic certificates")]
pub struct AcmeArgs {
    /// Directory URL of the ACME CA that issues certificates for Ingresses and Gateways with the
    /// annotation `skiff.dev/acme`. Setting it accepts the CA's terms of service
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// Contact address of the ACME account
    #[arg(long, value_name = "ADDRESS")]
    pub acme_email: Option<String>,
    /// Default challenge type: `http-01` or `tls-alpn-01` [default: http-01]
    #[arg(long, value_name = "TYPE")]
    pub acme_challenge: Option<String>,
    /// CA certificates for verifying the ACME server [default: the host's CAs]
    #[arg(long, value_name = "FILE")]
    pub acme_ca_file: Option<PathBuf>,
    /// Key ID for external account binding, if the CA requires it
    #[arg(long, value_name = "ID")]
    pub acme_eab_key_id: Option<String>,
    /// File with the HMAC key for external account binding, in base64url
    #[arg(long, value_name = "FILE")]
    pub acme_eab_key_file: Option<PathBuf>,
}
over!(AcmeArgs: acme_directory acme_email acme_challenge acme_ca_file acme_eab_key_id acme_eab_key_file);

/// The files are read when they are used.
pub(super) fn checked(args: AcmeArgs, cluster_domain: &str, faults: &mut Faults) -> Option<Acme> {
    let Some(directory) = args.acme_directory else {
        if args != AcmeArgs::default() {
            faults.add("acme-directory", "is required", "if any other --acme-* flag is set");
        }
        return None;
    };
    if !directory.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https")) {
        faults.add("acme-directory", &directory, "is not an HTTPS URL");
    }
    if let Some(email) = &args.acme_email {
        let parts = email.split_once('@').filter(|_| !email.contains([' ', ',', ':']));
        if parts.is_none_or(|(user, domain)| user.is_empty() || domain.is_empty()) {
            faults.add("acme-email", email, "is not an e-mail address");
        }
    }
    if args.acme_eab_key_id.is_some() != args.acme_eab_key_file.is_some() {
        faults.add("acme-eab-key-id", "and --acme-eab-key-file", "must be set together");
    }
    let external = args.acme_eab_key_id.zip(args.acme_eab_key_file);
    Some(Acme {
        directory,
        email: args.acme_email,
        ca_file: args.acme_ca_file,
        challenge: faults.parse("acme-challenge", args.acme_challenge, AcmeChallenge::default()),
        external_account: external.map(|(key_id, key_file)| ExternalAccount { key_id, key_file }),
        cluster_domain: cluster_domain.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::from_file;

    const DIRECTORY: &str = "acme-directory: https://ca.test/dir";

    fn acme(text: &str) -> Option<Acme> {
        from_file(text).expect("valid").node.components.controllers.expect("enabled").acme
    }

    #[test]
    fn the_flags_are_keys_of_the_configuration_file() {
        assert_eq!(acme(""), None);
        let text = "acme-email: a@b.test\nacme-challenge: TLS-ALPN-01\ncluster-domain: c.test";
        let expected = Acme {
            directory: "https://ca.test/dir".into(),
            email: Some("a@b.test".into()),
            challenge: AcmeChallenge::TlsAlpn01,
            cluster_domain: "c.test".into(),
            ..Acme::default()
        };
        assert_eq!(acme(&format!("{DIRECTORY}\n{text}")), Some(expected));
    }

    #[test]
    fn invalid_and_incomplete_flags_are_rejected() {
        for (first, second, expected) in [
            ("", "acme-email: a@b.test", "--acme-directory is required"),
            ("", "acme-directory: http://ca.test/dir", "is not an HTTPS URL"),
            (DIRECTORY, "acme-email: admin", "is not an e-mail address"),
            (DIRECTORY, "acme-challenge: dns-01", "are http-01 and tls-alpn-01"),
            (DIRECTORY, "acme-eab-key-id: a", "must be set together"),
        ] {
            let message = from_file(&format!("{first}\n{second}")).expect_err(second).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
