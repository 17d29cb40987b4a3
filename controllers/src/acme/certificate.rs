//! Reads and writes a certificate in its Secret. Pure.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::Value;
use skiff_kit::pki::Identity;
use skiff_proto::Timestamp;
use skiff_proto::model::Secret;
use x509_parser::extensions::{GeneralName, ParsedExtension};

use crate::caches::acme::MANAGED_BY;
use crate::write::set_meta;

const DIRECTORY: &str = "skiff.dev/acme-directory";
/// Shows whether another program has replaced the certificate.
const CERTIFICATE_ID: &str = "skiff.dev/acme-certificate-id";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The authority key identifier and the serial number, in the format of RFC 9773.
    pub id: String,
    pub hosts: BTreeSet<String>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    /// The URL of the directory that issued it.
    pub directory: String,
}

impl Certificate {
    /// Reads the first certificate of a chain.
    pub fn read(pem: &[u8], directory: &str) -> Option<Self> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem).ok()?;
        let leaf = pem.parse_x509().ok()?;
        let (mut hosts, mut authority) = (BTreeSet::new(), String::new());
        for extension in leaf.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectAlternativeName(names) => {
                    hosts.extend(names.general_names.iter().filter_map(|name| match name {
                        GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
                        _ => None,
                    }));
                }
                ParsedExtension::AuthorityKeyIdentifier(identifier) => {
                    let key = identifier.key_identifier.as_ref();
                    authority = URL_SAFE_NO_PAD.encode(key.map(|key| key.0).unwrap_or_default());
                }
                _ => {}
            }
        }
        let time = |seconds| Some(Timestamp::from_unix(seconds)?.system_time());
        Some(Self {
            id: format!("{authority}.{}", URL_SAFE_NO_PAD.encode(leaf.raw_serial())),
            hosts,
            not_before: time(leaf.validity().not_before.timestamp())?,
            not_after: time(leaf.validity().not_after.timestamp())?,
            directory: directory.to_owned(),
        })
    }

    /// `None` unless the Secret has a certificate that this controller wrote, and can be updated.
    pub fn of_secret(secret: &Secret) -> Option<Self> {
        let annotations = &secret.metadata.annotations;
        let pem = STANDARD.decode(secret.data.get("tls.crt")?).ok()?;
        let certificate = Self::read(&pem, annotations.get(DIRECTORY)?)?;
        let is_ours = annotations.get(CERTIFICATE_ID) == Some(&certificate.id);
        (is_ours && !secret.immutable).then_some(certificate)
    }

    pub fn write(&self, identity: &Identity, secret: &mut Value) {
        set_meta(secret, "labels", MANAGED_BY.0, MANAGED_BY.1);
        set_meta(secret, "annotations", DIRECTORY, &self.directory);
        set_meta(secret, "annotations", CERTIFICATE_ID, &self.id);
        secret["type"] = "kubernetes.io/tls".into();
        secret["data"]["tls.crt"] = STANDARD.encode(&identity.cert_pem).into();
        secret["data"]["tls.key"] = STANDARD.encode(&identity.key_pem).into();
    }

    pub fn lifetime(&self) -> Duration {
        self.not_after.duration_since(self.not_before).unwrap_or_default()
    }
}
