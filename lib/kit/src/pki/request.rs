//! Signing requests of users (PKCS #10 as PEM), which are signed as they are: with their whole
//! subject, in which a user may name several groups.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateSigningRequestParams, KeyPair, KeyUsagePurpose, SanType, SigningKey};
use rustls_pki_types::CertificateSigningRequestDer;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::signing::Usage;
use super::{Ca, PkiError, Request, fault, leaf, valid_for};
use crate::pki::der::{BIT_STRING, pem, sequence, split, split_whole, tagged};

const LABEL: &str = "CERTIFICATE REQUEST";

/// What a user asks to have signed, who has proved to hold the key.
pub struct SigningRequest {
    pub common_name: String,
    pub serial_number: String,
    pub organizations: Vec<String>,
    pub organizational_units: Vec<String>,
    pub countries: Vec<String>,
    pub localities: Vec<String>,
    pub provinces: Vec<String>,
    pub dns_names: Vec<String>,
    pub emails: Vec<String>,
    pub uris: Vec<String>,
    pub ips: Vec<IpAddr>,
    /// Set by the issuer. It is read back as [`Leaf::generation`](super::Leaf::generation).
    pub generation: Option<u64>,
    /// The subject as it came.
    subject: Vec<u8>,
    params: CertificateSigningRequestParams,
}

impl SigningRequest {
    pub fn read(pem: &[u8]) -> Result<Self, PkiError> {
        let broken = |why: String| fault("signing request", why);
        let (_, block) =
            x509_parser::pem::parse_x509_pem(pem).map_err(|e| broken(e.to_string()))?;
        if block.label != LABEL {
            return Err(broken(format!("PEM block type must be {LABEL}")));
        }
        let der = CertificateSigningRequestDer::from(block.contents.as_slice());
        let params =
            CertificateSigningRequestParams::from_der(&der).map_err(|e| broken(e.to_string()))?;
        let (_, request) = X509CertificationRequest::from_der(&block.contents)
            .map_err(|e| broken(e.to_string()))?;
        let subject = &request.certification_request_info.subject;
        let mut read = Self {
            common_name: texts(subject.iter_common_name()).pop().unwrap_or_default(),
            serial_number: serial_number(subject),
            organizations: texts(subject.iter_organization()),
            organizational_units: texts(subject.iter_organizational_unit()),
            countries: texts(subject.iter_country()),
            localities: texts(subject.iter_locality()),
            provinces: texts(subject.iter_state_or_province()),
            dns_names: Vec::new(),
            emails: Vec::new(),
            uris: Vec::new(),
            ips: Vec::new(),
            generation: None,
            subject: subject.as_raw().to_vec(),
            params,
        };
        for name in &read.params.params.subject_alt_names {
            match name {
                SanType::DnsName(name) => read.dns_names.push(name.as_str().to_owned()),
                SanType::Rfc822Name(name) => read.emails.push(name.as_str().to_owned()),
                SanType::URI(name) => read.uris.push(name.as_str().to_owned()),
                SanType::IpAddress(ip) => read.ips.push(*ip),
                other => {
                    return Err(broken(format!("unsupported subject alternative name {other:?}")));
                }
            }
        }
        Ok(read)
    }
}

fn texts<'a>(parts: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>) -> Vec<String> {
    parts.filter_map(|part| part.as_str().ok()).map(str::to_owned).collect()
}

fn serial_number(subject: &X509Name<'_>) -> String {
    let oid = x509_parser::oid_registry::OID_X509_SERIALNUMBER;
    texts(subject.iter_by_oid(&oid)).pop().unwrap_or_default()
}

impl Ca {
    /// A certificate for the key, the subject and the names of a request. PEM.
    pub fn sign_request(
        &self,
        asked: &SigningRequest,
        usage: Usage,
        encipherment: bool,
        lifetime: Duration,
    ) -> Result<String, PkiError> {
        let name = &asked.common_name;
        let mut params = leaf(&Request { common_name: name.clone(), ..Request::default() })?;
        params.subject_alt_names.clone_from(&asked.params.params.subject_alt_names);
        if !encipherment {
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        }
        params.extended_key_usages = usage.purposes();
        params.serial_number =
            asked.generation.map(|n| super::generation::serial_number(n, &asked.params.public_key));
        valid_for(&mut params, lifetime, SystemTime::now());
        let signed = params.signed_by(&asked.params.public_key, &self.issuer);
        let signed = signed.map_err(|e| fault(name, e))?;
        let whole = with_subject(signed.der(), &asked.subject, self.issuer.key());
        let whole = whole.ok_or_else(|| fault(name, "cannot encode the requested subject"))?;
        Ok(self.with_chain(&pem("CERTIFICATE", &whole)))
    }
}

/// The certificate with another subject, signed again: the library that makes certificates writes
/// one organization.
fn with_subject(der: &[u8], subject: &[u8], key: &KeyPair) -> Option<Vec<u8>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let (fields, rest) = split(split(der)?.0)?;
    let old = certificate.tbs_certificate.subject.as_raw();
    let at = old.as_ptr().addr().checked_sub(fields.as_ptr().addr())?;
    let body = sequence(&[fields.get(..at)?, subject, fields.get(at + old.len()..)?]);
    let algorithm = split_whole(rest)?.0;
    // A string of bits begins with how many of its last byte do not count.
    let signature = [&[0], key.sign(&body).ok()?.as_slice()].concat();
    Some(sequence(&[&body, algorithm, &tagged(BIT_STRING, &[&signature])]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::Facts;
    use crate::pki::signing::Key;

    /// `/O=dev/O=ops/CN=jane`, as openssl makes it.
    fn of_two_groups(dir: &std::path::Path) -> Vec<u8> {
        let key = Key::load_or_create(&dir.join("jane.key")).expect("a key");
        let wish = Request {
            common_name: "jane".into(),
            organization: Some("dev".into()),
            ..Request::default()
        };
        let der = key.ask(&wish).expect("a request");
        let (_, request) = X509CertificationRequest::from_der(&der).expect("reads");
        let subject = request.certification_request_info.subject.as_raw().to_vec();
        // The same with each group twice, by another name.
        let ops: Vec<u8> = split(&subject).expect("a subject").0.to_vec();
        let at = ops.windows(3).position(|bytes| bytes == b"dev").expect("the group");
        let mut other = ops.clone();
        other[at..at + 3].copy_from_slice(b"ops");
        let doubled = sequence(&[&other, &ops]);
        let body = request.certification_request_info;
        let fields = split(body.raw).expect("a body").0;
        let at = body.subject.as_raw().as_ptr().addr() - fields.as_ptr().addr();
        let parts = [&fields[..at], &doubled, &fields[at + subject.len()..]];
        let body = sequence(&parts);
        let pair = KeyPair::from_pem(&key.pem).expect("reads");
        let rest = split(split(&der).expect("a request").0).expect("a body").1;
        let algorithm = split_whole(rest).expect("an algorithm").0;
        let signature = [&[0], pair.sign(&body).expect("signs").as_slice()].concat();
        let der = sequence(&[&body, algorithm, &tagged(BIT_STRING, &[&signature])]);
        pem(LABEL, &der).into_bytes()
    }

    #[test]
    fn a_user_of_several_groups_keeps_them_all() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let asked = SigningRequest::read(&of_two_groups(dir.path())).expect("reads");
        assert_eq!(asked.organizations, ["ops", "dev"]);
        let signed =
            ca.sign_request(&asked, Usage::Client, true, Duration::from_secs(600)).expect("signs");
        assert!(Facts::read(&signed).is_ok());
        let (_, block) = x509_parser::pem::parse_x509_pem(signed.as_bytes()).expect("PEM");
        let certificate = block.parse_x509().expect("reads");
        assert_eq!(texts(certificate.subject().iter_organization()), ["ops", "dev"]);
        assert_eq!(texts(certificate.subject().iter_common_name()), ["jane", "jane"]);
        let (_, authority) = x509_parser::pem::parse_x509_pem(ca.cert_pem.as_bytes()).expect("PEM");
        let authority = authority.parse_x509().expect("reads");
        certificate
            .verify_signature(Some(authority.public_key()))
            .expect("signed by the authority");
    }

    #[test]
    fn lengths_of_all_sizes() {
        for length in [0, 127, 128, 255, 256, 70_000] {
            let held = vec![1; length];
            let whole = sequence(&[&held]);
            assert_eq!(split(&whole), Some((held.as_slice(), &[][..])));
        }
        assert_eq!(split(&[0x30, 0x82, 1]), None);
    }

    #[test]
    fn what_is_none_is_refused() {
        for text in ["", "x", "-----BEGIN CERTIFICATE-----\neA==\n-----END CERTIFICATE-----\n"] {
            assert!(SigningRequest::read(text.as_bytes()).is_err());
        }
    }
}
