//! Client certificates. A certificate is requested in the handshake, and is verified for each route
//! against that route's CAs, so a connection for one host grants nothing on another.

use std::fmt::Write;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{HeaderName, HeaderValue};
use parking_lot::Mutex;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{Error, RootCertStore};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use skiff_kit::tls::verifier::{self, Chain};
use skiff_kit::tls::{Expiry, as_version_3, readable};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::X509Name;

use crate::model::path::encode;
use crate::model::pattern::Pattern;
use crate::model::route::filters::HeaderEdits;
use crate::model::template::Template;
use crate::tls::PROVIDER;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Without a valid certificate, the handshake fails.
    RequiredInHandshake,
    /// Without a valid certificate, requests are rejected.
    Required,
    /// Requests are rejected only with an invalid certificate.
    Optional,
    /// The backend decides.
    Unenforced,
}

#[derive(Debug)]
pub struct ClientAuth {
    verifier: Arc<dyn ClientCertVerifier>,
    pub mode: Mode,
    pub max_intermediates: usize,
    /// The certificate's subject must match.
    pub subject: Option<Pattern>,
    pub forwards_certificate: bool,
    /// Rejected clients are redirected here.
    pub error_page: Option<Template>,
}

#[derive(Debug, Clone)]
pub enum Rejection {
    /// The handshake did not request a certificate.
    NotRequested,
    Missing,
    Invalid(String),
    WrongSubject,
}

/// The headers for the backend, or why the request is rejected.
pub type Verdict = Result<HeaderEdits, Rejection>;

/// What the handshake established about a client's connection.
#[derive(Debug, Default)]
pub struct TlsSession {
    /// The server name, in lower case.
    pub name: String,
    /// The client's certificates. `None` if none were requested.
    chain: Option<Vec<CertificateDer<'static>>>,
    /// From then on, each request is verified again, and is the connection's last.
    pub expiry: Expiry,
    last_verdict: Mutex<Option<(Arc<ClientAuth>, Verdict)>>,
}

impl TlsSession {
    /// `opened` is a time before the handshake.
    pub fn new(
        name: String,
        chain: Option<Vec<CertificateDer<'static>>>,
        opened: SystemTime,
    ) -> Self {
        let expiry = Expiry::of(chain.as_deref().unwrap_or_default(), opened);
        Self { name, chain, expiry, last_verdict: Mutex::default() }
    }
}

impl ClientAuth {
    pub fn new(
        cas: &[CertificateDer<'static>],
        crls: &[CertificateRevocationListDer<'static>],
        mode: Mode,
    ) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(cas.iter().cloned());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), PROVIDER.clone())
            .with_crls(crls.iter().cloned())
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Self {
            verifier,
            mode,
            max_intermediates: usize::MAX,
            subject: None,
            forwards_certificate: false,
            error_page: None,
        })
    }

    /// `session` is `None` for plain HTTP.
    pub fn check(self: &Arc<Self>, session: Option<&TlsSession>) -> Verdict {
        let Some(session) = session else { return self.judge(&[]) };
        let chain = session.chain.as_ref().ok_or(Rejection::NotRequested)?;
        if session.expiry.has_passed() {
            return self.judge(chain);
        }
        let mut last = session.last_verdict.lock();
        match &*last {
            Some((auth, verdict)) if Arc::ptr_eq(auth, self) => verdict.clone(),
            _ => last.insert((self.clone(), self.judge(chain))).1.clone(),
        }
    }

    /// The verifier for a handshake. In most modes it leaves the decision to `check`.
    pub fn handshake_verifier(self: &Arc<Self>) -> Arc<dyn ClientCertVerifier> {
        // With hints, a client would withhold a certificate from another CA.
        let hints =
            if self.mode == Mode::Unenforced { &[] } else { self.verifier.root_hint_subjects() };
        let (auth, is_required) = (self.clone(), self.mode == Mode::RequiredInHandshake);
        verifier::of_clients(is_required, hints.to_vec(), move |chain, now| {
            if is_required { auth.verify(chain, now) } else { Ok(()) }
        })
    }

    fn verify(&self, (own, intermediates): Chain<'_>, now: UnixTime) -> Result<(), Error> {
        let verified = self.verifier.verify_client_cert(&as_version_3(own), intermediates, now);
        verified.map(drop).map_err(readable)
    }

    fn judge(&self, chain: &[CertificateDer<'static>]) -> Verdict {
        let verified = chain.split_first().map(|(own, intermediates)| {
            let intermediates = &intermediates[..intermediates.len().min(self.max_intermediates)];
            self.verify((own, intermediates), UnixTime::now())
        });
        let result = match (verified, self.mode) {
            (Some(Ok(_)), _) => "SUCCESS".to_owned(),
            (Some(Err(error)), Mode::Unenforced) => format!("FAILED:{error}"),
            (Some(Err(error)), _) => return Err(Rejection::Invalid(error.to_string())),
            (None, Mode::Optional | Mode::Unenforced) => "NONE".to_owned(),
            (None, _) => return Err(Rejection::Missing),
        };
        let parsed = chain.first().and_then(|own| x509_parser::parse_x509_certificate(own).ok());
        let subject = parsed.as_ref().map(|(_, parsed)| distinguished_name(parsed.subject()));
        let issuer = parsed.as_ref().map(|(_, parsed)| distinguished_name(parsed.issuer()));
        let text = subject.as_deref().unwrap_or_default();
        if self.subject.as_ref().is_some_and(|pattern| !pattern.is_match(text)) {
            return Err(Rejection::WrongSubject);
        }
        let pem = chain.first().filter(|_| self.forwards_certificate).map(escaped_pem);
        let mut edits = HeaderEdits::default();
        for (name, value) in [
            ("ssl-client-verify", Some(result)),
            ("ssl-client-subject-dn", subject),
            ("ssl-client-issuer-dn", issuer),
            ("ssl-client-cert", pem),
        ] {
            let value = value.and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
            edits.replace(HeaderName::from_static(name), value);
        }
        Ok(edits)
    }
}

/// The name in the form of RFC 2253, such as `CN=alice,O=Example\, Inc.`.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut attributes = Vec::new();
    for attribute in name.iter_attributes() {
        let oid = attribute.attr_type();
        let mut text = match oid2abbrev(oid, oid_registry()) {
            Ok("Email") => "emailAddress=".to_owned(),
            Ok(short) => format!("{short}="),
            Err(_) => format!("{oid}="),
        };
        for byte in attribute.as_slice() {
            let _ = match byte {
                b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' => {
                    write!(text, "\\{}", *byte as char)
                }
                b' '..=b'~' => text.write_char(char::from(*byte)),
                _ => write!(text, "\\{byte:02X}"),
            };
        }
        attributes.push(text);
    }
    attributes.reverse();
    attributes.join(",")
}

fn escaped_pem(certificate: &CertificateDer<'_>) -> String {
    let mut pem = b"-----BEGIN CERTIFICATE-----\n".to_vec();
    for line in STANDARD.encode(certificate).as_bytes().chunks(64) {
        pem.extend([line, b"\n"].concat());
    }
    pem.extend(b"-----END CERTIFICATE-----\n");
    let mut escaped = String::new();
    encode(&pem, b"-._~", &mut escaped);
    escaped
}
