//! Certificates for keys that never leave their machine: it asks with a signing request (PKCS #10), and an
//! authority elsewhere signs what it finds right.

use std::path::Path;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use rcgen::{CertificateSigningRequestParams, ExtendedKeyUsagePurpose, KeyPair, SanType};
use rustls_pki_types::CertificateSigningRequestDer;
use sha2::{Digest, Sha256};

use super::{Ca, Facts, PkiError, Request, fault, leaf, read, write_private};

/// What a certificate is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
    /// Between equals, who call each other.
    Both,
}

impl Usage {
    pub(super) fn purposes(self) -> Vec<ExtendedKeyUsagePurpose> {
        let (client, server) =
            (ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth);
        match self {
            Self::Client => vec![client],
            Self::Server => vec![server],
            Self::Both => vec![server, client],
        }
    }
}

/// A private key of this machine's.
pub struct Key {
    pub pem: String,
    pair: KeyPair,
}

impl Key {
    /// Reads the key, or makes it. One that cannot be kept is an error: the next start would be a stranger.
    pub fn load_or_create(path: &Path) -> Result<Self, PkiError> {
        let name = path.display().to_string();
        if !path.exists() {
            let key = super::new_key(&name)?;
            write_private(path, key.serialize_pem().as_bytes())?;
        }
        let pem = read(path)?;
        let pair = super::key::private_key(&pem).map_err(|e| fault(&name, e))?;
        Ok(Self { pem, pair })
    }

    pub fn from_pem(pem: &str) -> Result<Self, PkiError> {
        let pair = super::key::private_key(pem).map_err(|e| fault("of this machine", e))?;
        Ok(Self { pem: pem.to_owned(), pair })
    }

    /// DER of a signing request.
    pub fn ask(&self, request: &Request) -> Result<Vec<u8>, PkiError> {
        let asked = leaf(request).and_then(|params| {
            params.serialize_request(&self.pair).map_err(|e| fault(&request.common_name, e))
        });
        Ok(asked?.der().to_vec())
    }
}

/// What somebody asks to have signed, who has proved to hold the key.
pub struct Asked {
    pub names: Request,
    /// Tells this key from all others.
    pub key_hash: String,
    /// Set by the issuer. It is read back as [`Leaf::generation`](super::Leaf::generation).
    pub generation: Option<u64>,
    params: CertificateSigningRequestParams,
}

impl Asked {
    /// Reads DER. Of what is asked for only names and addresses are looked at.
    pub fn read(der: &[u8]) -> Result<Self, PkiError> {
        let der = CertificateSigningRequestDer::from(der);
        let params = CertificateSigningRequestParams::from_der(&der)
            .map_err(|error| fault("signing request", error))?;
        let text = |kind: rcgen::DnType| match params.params.distinguished_name.get(&kind) {
            Some(rcgen::DnValue::Utf8String(text)) => Some(text.clone()),
            Some(rcgen::DnValue::PrintableString(text)) => Some(text.as_str().to_owned()),
            _ => None,
        };
        let mut names = Request {
            common_name: text(rcgen::DnType::CommonName).unwrap_or_default(),
            organization: text(rcgen::DnType::OrganizationName),
            ..Request::default()
        };
        for name in &params.params.subject_alt_names {
            match name {
                SanType::DnsName(dns) => names.dns_names.push(dns.as_str().to_owned()),
                SanType::IpAddress(ip) => names.ips.push(*ip),
                other => {
                    return Err(fault(
                        "signing request",
                        format!("{other:?} is not a host name or IP address"),
                    ));
                }
            }
        }
        let key = rcgen::PublicKeyData::subject_public_key_info(&params.public_key);
        Ok(Self { names, key_hash: hash(&key), generation: None, params })
    }
}

impl Ca {
    /// A certificate for the key of a request, with these names and no others. PEM.
    pub fn sign(
        &self,
        asked: &Asked,
        names: &Request,
        usage: Usage,
        lifetime: Duration,
    ) -> Result<String, PkiError> {
        let mut params = leaf(names)?;
        params.extended_key_usages = usage.purposes();
        params.serial_number =
            asked.generation.map(|n| super::generation::serial_number(n, &asked.params.public_key));
        super::valid_for(&mut params, lifetime, SystemTime::now());
        let signed = params.signed_by(&asked.params.public_key, &self.issuer);
        Ok(self.with_chain(&signed.map_err(|e| fault(&names.common_name, e))?.pem()))
    }
}

/// SHA-256 of a certificate's public key, in hexadecimal: what `kubeadm` calls the CA certificate hash. Of several the
/// first counts, which is the authority that signs.
pub fn key_hash(cert_pem: &str) -> Result<String, PkiError> {
    let facts = Facts::read(cert_pem).map_err(|why| fault("authority", why))?;
    Ok(hash(&facts.public_key))
}

/// Of several authorities the one whose key has this hash.
pub fn with_key_hash(bundle_pem: &str, wanted: &str) -> Option<String> {
    super::certificates(bundle_pem).find(|pem| key_hash(pem).is_ok_and(|hash| hash == wanted))
}

pub(super) fn hash(key: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stays_and_its_certificate_has_the_signers_names() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let path = dir.path().join("node.key");
        let key = Key::load_or_create(&path).expect("a key");
        assert_eq!(Key::load_or_create(&path).expect("the same").pem, key.pem);
        let wish = Request {
            common_name: "system:node:n1".into(),
            organization: Some("system:masters".into()),
            dns_names: vec!["n1".into()],
            ips: vec![[10, 0, 0, 1].into()],
        };
        let asked = Asked::read(&key.ask(&wish).expect("a request")).expect("reads");
        assert_eq!(asked.names.common_name, "system:node:n1");
        assert_eq!(asked.names.organization.as_deref(), Some("system:masters"));
        assert_eq!((&asked.names.dns_names, &asked.names.ips), (&wish.dns_names, &wish.ips));
        let names = Request { organization: Some("system:nodes".into()), ..wish };
        let signed =
            ca.sign(&asked, &names, Usage::Client, Duration::from_secs(60)).expect("signs");
        assert_eq!(key_hash(&signed).expect("reads"), asked.key_hash);
        let facts = Facts::read(&signed).expect("reads");
        assert_eq!(facts.ips, names.ips);
        assert!(!signed.contains("PRIVATE"));
    }

    #[test]
    fn a_request_that_was_changed_on_its_way_is_refused() {
        let dir = tempfile::tempdir().expect("a folder");
        let key = Key::load_or_create(&dir.path().join("node.key")).expect("a key");
        let request = Request { common_name: "node-a".into(), ..Request::default() };
        let mut der = key.ask(&request).expect("a request");
        let at = der.windows(6).position(|bytes| bytes == b"node-a").expect("the name");
        der[at + 5] = b'b';
        assert!(Asked::read(&der).is_err());
        assert!(Asked::read(b"nothing").is_err());
    }
}
