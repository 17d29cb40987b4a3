//! From a Secret of type kubernetes.io/tls to a certificate that can be shown.

use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use skiff_proto::Timestamp;
use skiff_proto::model::Secret;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::{GeneralName, ParsedExtension};

use super::table::{Certificate, Read};

/// All are sent with each handshake. No authority needs more than a few.
const MAX_CHAIN: usize = 16;
const MENDED: &str = "has its certificates in the wrong order: they are served in the correct order, \
                      the server's own first and each before its issuer";

/// Checked as a whole, so that a client never finds out first.
pub fn read(secret: &Secret) -> Read<Arc<CertifiedKey>> {
    let pem = part(secret, "tls.crt")?;
    let given: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(&pem)
        .take(MAX_CHAIN + 1)
        .collect::<Result<_, _>>()
        .map_err(|error| format!("cannot parse tls.crt: {}", fault(&error)))?;
    if given.is_empty() || given.len() > MAX_CHAIN {
        return Err(format!("tls.crt must hold 1 to {MAX_CHAIN} certificates"));
    }
    let key = PrivateKeyDer::from_pem_slice(&part(secret, "tls.key")?)
        .map_err(|error| format!("cannot parse tls.key: {}", fault(&error)))?;
    let key = skiff_kit::tls::provider()
        .key_provider
        .load_private_key(key)
        .map_err(|error| format!("tls.key has an unsupported key type: {error}"))?;
    let parsed = given.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let own = parsed
        .iter()
        .position(|certificate| belongs(&*key, certificate))
        .ok_or("tls.key does not match the certificate in tls.crt")?;
    let order = order(&parsed, own);
    let remark = (!order.is_sorted()).then_some(MENDED);
    let facts = &parsed[own];
    let (not_before, not_after) = validity(facts);
    let names = names(facts);
    let chain = order.into_iter().map(|n| given[n].clone()).collect();
    let key = Arc::new(CertifiedKey::new(chain, key));
    Ok(Certificate { names, not_before, not_after, remark, key })
}

fn validity(certificate: &X509Certificate<'_>) -> (SystemTime, SystemTime) {
    let at = |time: x509_parser::time::ASN1Time| SystemTime::from(time.to_datetime());
    (at(certificate.validity().not_before), at(certificate.validity().not_after))
}

/// `expired at 2026-01-01T00:00:00Z`; none: it is valid now.
pub fn out_of_time(key: &CertifiedKey, now: SystemTime) -> Option<String> {
    let (not_before, not_after) = validity(&parse(key.cert.first()?).ok()?);
    if now >= not_after {
        return Some(format!("expired at {}", Timestamp::seconds(not_after)));
    }
    (now < not_before).then(|| format!("only becomes valid at {}", Timestamp::seconds(not_before)))
}

/// The reader's own words show lines as numbers of bytes.
fn fault(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { end_marker } => {
            let what = String::from_utf8_lossy(end_marker);
            format!("it is truncated, the line -----END {what}----- is missing")
        }
        pem::Error::IllegalSectionStart { line } => {
            format!("the line {:?} is not a valid BEGIN line", String::from_utf8_lossy(line))
        }
        other => other.to_string(),
    }
}

fn part(secret: &Secret, name: &str) -> Result<Vec<u8>, String> {
    let text = secret.data.get(name).ok_or_else(|| format!("it has no {name}"))?;
    STANDARD.decode(text).map_err(|error| format!("{name} is not valid base64: {error}"))
}

/// rustls has the same check, but for certificates of version 3 alone. `openssl x509 -req` makes others, as many guides
/// have it, and clients take them.
fn belongs(key: &dyn SigningKey, certificate: &X509Certificate<'_>) -> bool {
    key.public_key().is_none_or(|public| *public == *certificate.public_key().raw)
}

fn parse<'d>(certificate: &'d CertificateDer<'static>) -> Result<X509Certificate<'d>, String> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    parsed.map(|(_, parsed)| parsed).map_err(|error| format!("cannot parse tls.crt: {error}"))
}

/// Places in the chain: the server's own first, then whoever issued the one before. Those that
/// nobody needs stay at the end.
fn order(chain: &[X509Certificate<'_>], own: usize) -> Vec<usize> {
    let mut left: Vec<usize> = (0..chain.len()).filter(|n| *n != own).collect();
    let mut order = vec![own];
    let mut last = own;
    while let Some(next) =
        left.iter().position(|n| chain[*n].subject().as_raw() == chain[last].issuer().as_raw())
    {
        last = left.remove(next);
        order.push(last);
    }
    order.extend(left);
    order
}

/// The hosts in it. One of old has its host as its common name alone: many clients still take that, as ingress-nginx does.
fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for extension in certificate.extensions() {
        if let ParsedExtension::SubjectAlternativeName(names) = extension.parsed_extension() {
            found.extend(names.general_names.iter().filter_map(|name| match name {
                GeneralName::DNSName(dns) => Some(dns.to_ascii_lowercase()),
                _ => None,
            }));
        }
    }
    if found.is_empty() {
        let common = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
        found.extend(common.map(str::to_ascii_lowercase));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_kit::pki::{Ca, Identity, Request};
    use std::fs;
    use std::process::Command;
    use std::time::Duration;

    fn secret(crt: &str, key: &str) -> Secret {
        let data = [("tls.crt", crt), ("tls.key", key)];
        let data = data.map(|(name, text)| (name.to_owned(), STANDARD.encode(text)));
        Secret { data: data.into(), ..Secret::default() }
    }

    #[test]
    fn a_chain_is_put_in_order_and_a_key_must_fit() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("an authority");
        let issue = |name: &str| -> Identity {
            let request = Request { dns_names: vec![name.into()], ..Request::default() };
            ca.issue(&request, Duration::from_secs(3600)).expect("issues")
        };
        let (a, b) = (issue("A.example"), issue("b.example"));
        let good = read(&secret(&(a.cert_pem.clone() + &ca.cert_pem), &a.key_pem)).expect("good");
        let at = |time| out_of_time(&good.key, time).unwrap_or_default();
        assert_eq!(at(good.not_before), "");
        assert!(at(good.not_after).starts_with("expired at 2"));
        assert!(at(SystemTime::UNIX_EPOCH).starts_with("only becomes valid at 2"));
        assert_eq!((good.names, good.remark), (vec!["a.example".to_owned()], None));
        let mended = read(&secret(&(ca.cert_pem.clone() + &a.cert_pem), &a.key_pem));
        let mended = mended.expect("can be mended");
        assert_eq!((mended.remark, &mended.key.cert), (Some(MENDED), &good.key.cert));
        for (crt, key, why) in [
            (&*a.cert_pem, &*b.key_pem, "tls.key does not match the certificate in tls.crt"),
            ("", &*a.key_pem, "tls.crt must hold 1 to 16 certificates"),
            (&*a.cert_pem, "", "cannot parse tls.key"),
            (
                &a.cert_pem[..200],
                &*a.key_pem,
                "cannot parse tls.crt: it is truncated, the line -----END CERTIFICATE----- is missing",
            ),
            (&*a.cert_pem.repeat(17), &*a.key_pem, "tls.crt must hold 1 to 16 certificates"),
        ] {
            let said = read(&secret(crt, key)).expect_err("is refused");
            assert!(said.starts_with(why), "{said}");
        }
        assert_eq!(read(&Secret::default()).expect_err("is refused"), "it has no tls.crt");
    }

    #[test]
    fn a_certificate_as_guides_make_it_is_shown() {
        let dir = tempfile::tempdir().expect("a folder");
        let run = |line: &str| {
            let done = Command::new("openssl").args(line.split(' ')).current_dir(&dir).output();
            assert!(done.expect("openssl starts").status.success(), "{line}");
        };
        run("req -new -newkey rsa:2048 -nodes -keyout key -subj /CN=Old.example -out request");
        run("x509 -req -in request -signkey key -out certificate");
        let text = |name| fs::read_to_string(dir.path().join(name)).expect("is there");
        let shown = read(&secret(&text("certificate"), &text("key"))).expect("is taken");
        assert_eq!(shown.names, ["old.example"]);
    }
}
