//! The cluster's own certificate authorities and the certificates they issue.
//!
//! Files are written whole (temp, fsync, rename), keys with mode 0600, so that a power loss
//! never leaves half a certificate.

pub(crate) mod der;
mod generation;
pub mod key;
pub mod request;
pub mod signing;
mod validity;

use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use skiff_host::file::{self, Survives};
use time::OffsetDateTime;

pub use self::validity::Validity;

/// How long an authority is valid.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// How long what it issues is valid; renewed at two thirds of it.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
/// 2025-01-01, in seconds since 1970. A clock that shows an earlier time is wrong.
const EARLIEST_SECONDS: u64 = 1_735_689_600;
/// Backdated by this much, so that a member whose clock is a little behind accepts it.
pub(crate) const BACKDATE: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("{operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: std::io::Error },
    #[error("certificate {name}: {why}")]
    Certificate { name: String, why: String },
}

/// When a certificate is to be renewed: after two thirds of its life.
pub fn renew_at(cert_pem: &str) -> Result<SystemTime, PkiError> {
    Facts::read(cert_pem)
        .map(|facts| facts.renew_at())
        .map_err(|why| fault("being checked for renewal", why))
}

/// From when a certificate is valid until it is to be renewed.
pub fn fresh_during(cert_pem: &str) -> Result<Range<SystemTime>, PkiError> {
    Facts::read(cert_pem)
        .map(|facts| facts.fresh_during())
        .map_err(|why| fault("being checked for renewal", why))
}

/// When a certificate ends.
pub fn expires_at(cert_pem: &str) -> Result<SystemTime, PkiError> {
    Facts::read(cert_pem)
        .map(|facts| facts.not_after)
        .map_err(|why| fault("being checked for renewal", why))
}

/// The hosts and addresses that a certificate is for; who it is of is not told.
pub fn names(cert_pem: &str) -> Result<Request, PkiError> {
    let facts = Facts::read(cert_pem).map_err(|why| fault("being parsed", why))?;
    Ok(Request { dns_names: facts.dns_names, ips: facts.ips, ..Request::default() })
}

/// The key and the names that a certificate was issued for.
#[derive(Debug, Clone, Default)]
pub struct Leaf {
    /// In the format of [`signing::key_hash`].
    pub key_hash: String,
    pub dns_names: Vec<String>,
    pub ips: Vec<IpAddr>,
    /// True if its extended key usage includes server authentication.
    pub server_auth: bool,
    /// The generation that the issuer gave it, if any.
    pub generation: Option<u64>,
}

impl Leaf {
    /// Parses a certificate in DER. It does not verify the certificate.
    pub fn read(der: &[u8]) -> Result<Self, PkiError> {
        let Facts { public_key, dns_names, ips, server_auth, generation, .. } =
            Facts::from_der(der).map_err(|why| fault("of the peer", why))?;
        Ok(Self { key_hash: signing::hash(&public_key), dns_names, ips, server_auth, generation })
    }
}

/// A certificate with its key, as PEM.
#[derive(Clone)]
pub struct Identity {
    pub cert_pem: String,
    pub key_pem: String,
}

/// What a certificate is to say.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The user's name, or the server's.
    pub common_name: String,
    /// The user's group. One, since that is what the certificate library can write.
    pub organization: Option<String>,
    pub dns_names: Vec<String>,
    pub ips: Vec<IpAddr>,
}

/// A certificate authority.
pub struct Ca {
    name: String,
    /// Of what `load_or_issue` issues.
    pub leaf_lifetime: Duration,
    /// What others trust: this authority, and behind it those that are trusted as well while one takes another's place.
    pub cert_pem: String,
    /// Shown with all that it issues: by this, who knows only the authority before believes it, too.
    chain_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// An authority that is to take another's place.
#[derive(Debug, Clone)]
pub struct Successor {
    pub cert_pem: String,
    pub key_pem: String,
    /// Its key under a certificate of the authority before.
    pub cross_pem: String,
}

/// The single certificates of a PEM text.
pub fn certificates(pem: &str) -> impl Iterator<Item = String> {
    const END: &str = "-----END CERTIFICATE-----";
    let texts = pem.split_inclusive(END).filter(|text| text.ends_with(END));
    texts.map(|text| format!("{}\n", text.trim_start()))
}

impl Ca {
    /// Reads `<dir>/<name>.crt` and `.key`, or makes them at the first start.
    pub fn load_or_create(dir: &Path, name: &str) -> Result<Self, PkiError> {
        finish_exchange(dir, name)?;
        let (cert_path, key_path) =
            (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
        if !cert_path.exists() {
            let key = new_key(name)?;
            let params = ca_params(name, SystemTime::now());
            let cert = params.self_signed(&key).map_err(|e| fault(name, e))?;
            // The key first: a certificate without its key would be taken for a whole CA.
            write_private(&key_path, key.serialize_pem().as_bytes())?;
            write_private(&cert_path, cert.pem().as_bytes())?;
        }
        Self::from_pem(name, read(&cert_path)?, &read(&key_path)?)
    }

    /// The first certificate is the key's. Others are trusted with it, but for those of the same key, which somebody else
    /// has signed: they go with what is issued.
    pub fn from_pem(name: &str, cert_pem: String, key_pem: &str) -> Result<Self, PkiError> {
        let key = key::private_key(key_pem).map_err(|e| fault(name, e))?;
        let of_key = |pem: &str| Facts::read(pem).map(|facts| facts.public_key);
        let mut all = certificates(&cert_pem);
        let own = all.next().ok_or_else(|| fault(name, "no certificate found in the PEM data"))?;
        let public_key = of_key(&own).map_err(|e| fault(name, e))?;
        if public_key != key.subject_public_key_info() {
            return Err(fault(name, "the private key does not match the certificate"));
        }
        let issuer = Issuer::from_ca_cert_pem(&own, key).map_err(|e| fault(name, e))?;
        let (mut trusted, mut chain_pem) = (own, String::new());
        for other in all {
            let crossed = of_key(&other).map_err(|e| fault(name, e))? == public_key;
            if crossed { &mut chain_pem } else { &mut trusted }.push_str(&other);
        }
        let (name, leaf_lifetime) = (name.into(), LEAF_LIFETIME);
        Ok(Self { name, leaf_lifetime, cert_pem: trusted, chain_pem, issuer })
    }

    /// Makes the authority that is to take this one's place.
    pub fn successor(&self, name: &str, now: SystemTime) -> Result<Successor, PkiError> {
        let key = new_key(name)?;
        let mut params = ca_params(name, now);
        let own = params.self_signed(&key).map_err(|e| fault(name, e))?;
        params.use_authority_key_identifier_extension = true;
        let crossed = params.signed_by(&key, &self.issuer).map_err(|e| fault(name, e))?;
        Ok(Successor {
            cert_pem: own.pem(),
            key_pem: key.serialize_pem(),
            cross_pem: crossed.pem(),
        })
    }

    /// Issues a certificate for both sides of TLS, valid from now.
    pub fn issue(&self, request: &Request, lifetime: Duration) -> Result<Identity, PkiError> {
        self.issue_at(request, lifetime, SystemTime::now())
    }

    fn issue_at(
        &self,
        request: &Request,
        lifetime: Duration,
        now: SystemTime,
    ) -> Result<Identity, PkiError> {
        let name = &request.common_name;
        let mut params = leaf(request)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        valid_for(&mut params, lifetime, now);
        let key = new_key(name)?;
        let cert = params.signed_by(&key, &self.issuer).map_err(|e| fault(name, e))?;
        Ok(Identity { cert_pem: self.with_chain(&cert.pem()), key_pem: key.serialize_pem() })
    }

    fn with_chain(&self, cert_pem: &str) -> String {
        format!("{cert_pem}{}", self.chain_pem)
    }

    /// Reads `<dir>/<file>.crt` and `.key`; issues them anew when they are missing, not valid yet,
    /// past two thirds of their life, of another authority, or lack a name that is asked for now.
    pub fn load_or_issue(
        &self,
        dir: &Path,
        file: &str,
        request: &Request,
    ) -> Result<Identity, PkiError> {
        let (cert_path, key_path) =
            (dir.join(format!("{file}.crt")), dir.join(format!("{file}.key")));
        if cert_path.exists() && key_path.exists() {
            let identity = Identity { cert_pem: read(&cert_path)?, key_pem: read(&key_path)? };
            if self.still_good(&identity, request, SystemTime::now()) {
                return Ok(identity);
            }
            tracing::info!(certificate = file, ca = self.name, "renewing certificate");
        }
        let identity = self.issue(request, self.leaf_lifetime)?;
        let written = write_private(&key_path, identity.key_pem.as_bytes())
            .and_then(|()| write_private(&cert_path, identity.cert_pem.as_bytes()));
        if let Err(error) = written {
            // The authority is there, so this one serves as well; a full disk keeps no one out.
            tracing::warn!(
                certificate = file,
                "failed to save the certificate; a new one will be issued at the next start: {error}"
            );
        }
        Ok(identity)
    }

    fn still_good(&self, identity: &Identity, request: &Request, now: SystemTime) -> bool {
        let facts = |pem: &str| Facts::read(pem).ok();
        let (Some(leaf), Some(ca)) = (facts(&identity.cert_pem), facts(&self.cert_pem)) else {
            return false;
        };
        let named = request.dns_names.iter().all(|name| leaf.dns_names.contains(name))
            && request.ips.iter().all(|ip| leaf.ips.contains(ip));
        // A renewal that was cut short leaves a key beside another key's certificate.
        let own = key::private_key(&identity.key_pem)
            .is_ok_and(|key| leaf.public_key == key.subject_public_key_info());
        own && leaf.issuer_key == ca.key && named && leaf.fresh_during().contains(&now)
    }
}

/// Puts another certificate, and another key if there is one, in the place of an authority's. After a power loss there
/// are those before or the new ones, never one of each.
pub fn exchange(dir: &Path, name: &str, cert_pem: &str, key_pem: &str) -> Result<(), PkiError> {
    if key_pem.is_empty() {
        return write_private(&dir.join(format!("{name}.crt")), cert_pem.as_bytes());
    }
    write_private(&dir.join(format!("{name}.next")), format!("{key_pem}{cert_pem}").as_bytes())?;
    finish_exchange(dir, name)
}

fn finish_exchange(dir: &Path, name: &str) -> Result<(), PkiError> {
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
    let next = dir.join(format!("{name}.next"));
    if !next.exists() {
        return Ok(());
    }
    let text = read(&next)?;
    let at = text
        .find(CERTIFICATE)
        .ok_or_else(|| fault(name, "the pending replacement file contains no certificate"))?;
    let (key_pem, cert_pem) = text.split_at(at);
    write_private(&dir.join(format!("{name}.key")), key_pem.as_bytes())?;
    write_private(&dir.join(format!("{name}.crt")), cert_pem.as_bytes())?;
    std::fs::remove_file(&next).map_err(|source| PkiError::Io {
        operation: "remove",
        path: next,
        source,
    })
}

/// Reads `<dir>/<name>.key`, or makes it at the first start: a key by itself, to sign with.
pub fn load_or_create_key(dir: &Path, name: &str) -> Result<String, PkiError> {
    let path = dir.join(format!("{name}.key"));
    if !path.exists() {
        let key = new_key(name)?;
        write_private(&path, key.serialize_pem().as_bytes())?;
    }
    read(&path)
}

/// What a certificate says, as far as renewal needs it.
struct Facts {
    not_before: SystemTime,
    not_after: SystemTime,
    key: Vec<u8>,
    public_key: Vec<u8>,
    issuer_key: Vec<u8>,
    dns_names: Vec<String>,
    ips: Vec<IpAddr>,
    server_auth: bool,
    generation: Option<u64>,
}

impl Facts {
    fn read(pem: &str) -> Result<Self, String> {
        let (_, block) =
            x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|e| e.to_string())?;
        Self::from_der(&block.contents)
    }

    fn from_der(der: &[u8]) -> Result<Self, String> {
        use x509_parser::prelude::{GeneralName, ParsedExtension};
        let (_, cert) = x509_parser::parse_x509_certificate(der).map_err(|e| e.to_string())?;
        let at = |t: x509_parser::time::ASN1Time| SystemTime::from(t.to_datetime());
        let mut facts = Self {
            not_before: at(cert.validity().not_before),
            not_after: at(cert.validity().not_after),
            key: Vec::new(),
            public_key: cert.public_key().raw.to_vec(),
            issuer_key: Vec::new(),
            dns_names: Vec::new(),
            ips: Vec::new(),
            server_auth: false,
            generation: generation::of_serial_number(cert.raw_serial()),
        };
        for extension in cert.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => facts.key = id.0.to_vec(),
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    facts.issuer_key =
                        id.key_identifier.as_ref().map(|k| k.0.to_vec()).unwrap_or_default();
                }
                ParsedExtension::ExtendedKeyUsage(usage) => facts.server_auth = usage.server_auth,
                ParsedExtension::SubjectAlternativeName(names) => {
                    for name in &names.general_names {
                        match name {
                            GeneralName::DNSName(dns) => facts.dns_names.push((*dns).to_owned()),
                            GeneralName::IPAddress(bytes) => {
                                facts.ips.extend(ip_from_octets(bytes))
                            }
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(facts)
    }

    fn renew_at(&self) -> SystemTime {
        // Life counts from the issue. With the backdating, a certificate of two minutes would be due at once.
        let issued = Some(self.not_before + BACKDATE).filter(|issued| *issued < self.not_after);
        let issued = issued.unwrap_or(self.not_before);
        issued + self.not_after.duration_since(issued).unwrap_or_default() * 2 / 3
    }

    fn fresh_during(&self) -> Range<SystemTime> {
        self.not_before..self.renew_at()
    }
}

/// A certificate of no authority, for these names; what it is for is still to be said.
fn leaf(request: &Request) -> Result<CertificateParams, PkiError> {
    let name = &request.common_name;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name.as_str());
    if let Some(organization) = &request.organization {
        params.distinguished_name.push(DnType::OrganizationName, organization.as_str());
    }
    for dns in &request.dns_names {
        let dns = dns.as_str().try_into().map_err(|e| fault(name, e))?;
        params.subject_alt_names.push(SanType::DnsName(dns));
    }
    params.subject_alt_names.extend(request.ips.iter().copied().map(SanType::IpAddress));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    Ok(params)
}

fn valid_for(params: &mut CertificateParams, lifetime: Duration, now: SystemTime) {
    params.use_authority_key_identifier_extension = true;
    params.not_before = OffsetDateTime::from(now - BACKDATE);
    params.not_after = OffsetDateTime::from(now + lifetime);
}

fn ip_from_octets(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

fn ca_params(name: &str, now: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("skiff {name}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    // A CA is not renewed, so it must be valid after a wrong clock is corrected in either direction.
    let earliest = SystemTime::UNIX_EPOCH + Duration::from_secs(EARLIEST_SECONDS);
    params.not_before = OffsetDateTime::from(earliest);
    params.not_after = OffsetDateTime::from(now.max(earliest) + CA_LIFETIME);
    params
}

fn fault(name: &str, why: impl std::fmt::Display) -> PkiError {
    PkiError::Certificate { name: name.into(), why: why.to_string() }
}

fn read(path: &Path) -> Result<String, PkiError> {
    std::fs::read_to_string(path).map_err(|source| PkiError::Io {
        operation: "read",
        path: path.into(),
        source,
    })
}

/// Writes a file that only its owner may read: temp, fsync, rename, fsync of the directory.
/// On Windows the file inherits the directory's permissions, and the directory is not synced.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), PkiError> {
    file::create_dir_all(file::parent(path))
        .and_then(|()| file::replace(path, content, 0o600, Survives::PowerCut))
        .map_err(|source| PkiError::Io { operation: "write", path: path.into(), source })
}

/// rcgen's default is P-384, which makes each handshake slower.
fn new_key(name: &str) -> Result<KeyPair, PkiError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|e| fault(name, e))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(ips: &[&str]) -> Request {
        Request {
            common_name: "node".into(),
            organization: Some("system:nodes".into()),
            dns_names: vec!["localhost".into()],
            ips: ips.iter().map(|ip| ip.parse().expect("an address")).collect(),
        }
    }

    #[test]
    fn keeps_a_certificate_until_it_no_longer_fits() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let first = ca.load_or_issue(dir.path(), "node", &request(&["10.0.0.1"])).expect("issues");
        let again = ca.load_or_issue(dir.path(), "node", &request(&["10.0.0.1"])).expect("loads");
        assert_eq!(first.cert_pem, again.cert_pem);
        let moved = ca.load_or_issue(dir.path(), "node", &request(&["10.0.0.2"])).expect("renews");
        assert_ne!(first.cert_pem, moved.cert_pem, "the new address is not in the old certificate");
    }

    #[test]
    fn renews_after_two_thirds_of_its_life_or_for_another_authority() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let identity = ca.issue(&request(&[]), LEAF_LIFETIME).expect("issues");
        let now = SystemTime::now();
        assert!(ca.still_good(&identity, &request(&[]), now + LEAF_LIFETIME * 6 / 10));
        assert!(!ca.still_good(&identity, &request(&[]), now + LEAF_LIFETIME * 7 / 10));
        let other = Ca::load_or_create(dir.path(), "other-ca").expect("a CA");
        assert!(!other.still_good(&identity, &request(&[]), now));
    }

    #[test]
    fn a_short_life_counts_from_the_issue_and_a_certificate_of_the_future_is_replaced() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let at = |seconds: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let life = Duration::from_secs(120);
        let identity = ca.issue_at(&request(&[]), life, at(10_000)).expect("issues");
        assert_eq!(fresh_during(&identity.cert_pem).expect("reads"), at(9_700)..at(10_080));
        assert!(ca.still_good(&identity, &request(&[]), at(10_000)));
        assert!(!ca.still_good(&identity, &request(&[]), at(9_000)), "the clock was set back");
    }

    #[test]
    fn one_that_cannot_be_kept_serves_and_half_a_renewal_is_renewed() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        // No file can be made in this place, as on a full disk.
        let blocked = dir.path().join(".node.key.tmp");
        std::fs::create_dir(&blocked).expect("a folder in the way");
        let served = ca.load_or_issue(dir.path(), "node", &request(&[])).expect("issues");
        assert!(ca.still_good(&served, &request(&[]), SystemTime::now()));
        std::fs::remove_dir(&blocked).expect("removed");
        let kept = ca.load_or_issue(dir.path(), "node", &request(&[])).expect("issues");
        // The key was written and the certificate was not.
        write_private(&dir.path().join("node.key"), served.key_pem.as_bytes()).expect("writes");
        let renewed = ca.load_or_issue(dir.path(), "node", &request(&[])).expect("renews");
        assert_ne!(renewed.cert_pem, kept.cert_pem);
    }

    /// Three years, day by day, with a machine that sleeps for weeks and an authority that gives way to another.
    #[test]
    fn for_three_years_no_client_meets_a_certificate_that_has_ended() {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        crate::tls::install_provider();
        let dir = tempfile::tempdir().expect("a folder");
        let first = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let first_pem = first.cert_pem.clone();
        let begin = SystemTime::now();
        for (lifetime, renewals) in [(LEAF_LIFETIME, 4..=6), (DAY * 30, 40..=56)] {
            let mut ca = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
            let mut shown = ca.issue_at(&request(&[]), lifetime, begin).expect("issues");
            let mut renewed = 0;
            for day in 0..3 * 365_u32 {
                let now = begin + DAY * day;
                if day == 500 {
                    let next =
                        ca.successor("cluster-ca of another time", now).expect("a successor");
                    let bundle = next.cert_pem + &next.cross_pem + &ca.cert_pem;
                    ca = Ca::from_pem("cluster-ca", bundle, &next.key_pem).expect("a CA");
                }
                // Every third week the machine is off.
                if day % 21 >= 7 && !ca.still_good(&shown, &request(&[]), now) {
                    shown = ca.issue_at(&request(&[]), lifetime, now).expect("issues");
                    renewed += 1;
                }
                for trusted in [&ca.cert_pem, &first_pem] {
                    let believed = crate::tls::believes(trusted, &shown, "localhost", now);
                    assert_eq!(believed, Ok(()), "day {day} of {lifetime:?}");
                }
            }
            assert!(renewals.contains(&renewed), "{renewed} renewals with {lifetime:?}");
        }
    }

    #[test]
    fn a_ca_that_was_created_with_a_wrong_clock_is_valid_after_the_correction() {
        let now = SystemTime::now();
        for wrong in [SystemTime::UNIX_EPOCH, now + LEAF_LIFETIME] {
            let CertificateParams { not_before, not_after, .. } = ca_params("ca", wrong);
            assert!((not_before..not_after).contains(&OffsetDateTime::from(now)), "{wrong:?}");
        }
    }

    #[test]
    fn a_successor_is_believed_by_who_knows_only_the_authority_before() {
        crate::tls::install_provider();
        let dir = tempfile::tempdir().expect("a folder");
        let old = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let now = SystemTime::now();
        let next = old.successor("cluster-ca of today", now).expect("a successor");
        let bundle = [&*next.cert_pem, &next.cross_pem, &old.cert_pem].concat();
        let new = Ca::from_pem("cluster-ca", bundle, &next.key_pem).expect("a CA");
        assert_eq!(new.cert_pem, format!("{}{}", next.cert_pem, old.cert_pem));
        let shown = new.issue(&request(&[]), LEAF_LIFETIME).expect("issues");
        for trusted in [&old.cert_pem, &next.cert_pem, &new.cert_pem] {
            assert_eq!(crate::tls::believes(trusted, &shown, "localhost", now), Ok(()));
        }
        let alone = Ca::from_pem("cluster-ca", next.cert_pem.clone(), &next.key_pem).expect("a CA");
        assert!(alone.still_good(&shown, &request(&[]), now), "nothing is issued anew at the end");
        let of_old = old.issue(&request(&[]), LEAF_LIFETIME).expect("issues");
        assert!(!new.still_good(&of_old, &request(&[]), now));
        assert!(crate::tls::believes(&next.cert_pem, &of_old, "localhost", now).is_err());
        assert!(Ca::from_pem("cluster-ca", old.cert_pem.clone(), &next.key_pem).is_err());
        // The power went after the key was written.
        let text = format!("{}{}", next.key_pem, next.cert_pem);
        write_private(&dir.path().join("cluster-ca.next"), text.as_bytes()).expect("writes");
        write_private(&dir.path().join("cluster-ca.key"), next.key_pem.as_bytes()).expect("writes");
        let taken_up = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        assert_eq!(taken_up.cert_pem, next.cert_pem);
        exchange(dir.path(), "cluster-ca", &new.cert_pem, "").expect("writes");
        let both = Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        assert_eq!(both.cert_pem, new.cert_pem);
    }

    #[test]
    fn keys_are_for_their_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("a folder");
        Ca::load_or_create(dir.path(), "cluster-ca").expect("a CA");
        let mode = std::fs::metadata(dir.path().join("cluster-ca.key"))
            .expect("is there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
