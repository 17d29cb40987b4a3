//! The settings of the ACME controller.

use std::path::PathBuf;
use std::str::FromStr;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The URL of the CA's directory.
    pub directory: String,
    pub email: Option<String>,
    /// CA certificates for verifying the directory. `None` uses the host's.
    pub ca_file: Option<PathBuf>,
    /// For objects that do not choose a challenge type.
    pub challenge: Challenge,
    pub external_account: Option<ExternalAccount>,
    pub cluster_domain: String,
}

/// The credentials for external account binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExternalAccount {
    pub key_id: String,
    /// Contains the HMAC key in base64url.
    pub key_file: PathBuf,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Challenge {
    #[default]
    Http01,
    TlsAlpn01,
}

impl FromStr for Challenge {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match &*text.to_ascii_lowercase() {
            "http-01" => Ok(Self::Http01),
            "tls-alpn-01" => Ok(Self::TlsAlpn01),
            _ => Err("the challenge types are http-01 and tls-alpn-01"),
        }
    }
}
