//! Reads the certificates to watch. A file that cannot be read is skipped: the component that uses
//! it reports that.

use std::path::Path;

use skiff_kit::pki::signing::key_hash;
use skiff_kit::pki::{Validity, certificates};
use skiff_proto::expiry::Remedy;

use super::Certificate;
use crate::settings::ServerSettings;

/// A server's own CAs. With an external datastore, nothing depends on the store CA.
pub fn own_cas(settings: &ServerSettings) -> Vec<Certificate> {
    let load = |name: &str, title: &str| {
        let file = read(&settings.tls_dir().join(format!("{name}.crt")));
        own_ca(name, title, &file.unwrap_or_default())
    };
    let mut found = load("cluster-ca", "cluster CA");
    if !settings.external_datastore {
        found.extend(load("store-ca", "store CA"));
    }
    found
}

/// The first certificate signs. During a rotation, the file also has the same key signed by the
/// previous CA, and then that CA. Any other certificate is an issuer of a CA that the user supplied.
fn own_ca(name: &str, title: &str, pem: &str) -> Vec<Certificate> {
    let Ok(own_key) = key_hash(pem) else { return Vec::new() };
    let all: Vec<String> = certificates(pem).collect();
    let is_rotating = all.get(1).is_some_and(|next| key_hash(next).is_ok_and(|key| key == own_key));
    let (current, previous) = all.split_at(if is_rotating { 1 } else { all.len() });
    let current = first_to_expire(&current.concat()).map(|validity| Certificate {
        name: name.to_owned(),
        subject: format!("The {title}"),
        validity,
        remedy: Remedy::RotateCa,
    });
    let previous = first_to_expire(&previous.concat()).map(|validity| Certificate {
        name: format!("previous-{name}"),
        subject: format!("The previous {title}"),
        validity,
        remedy: Remedy::FinishRotation,
    });
    current.into_iter().chain(previous).collect()
}

/// A bundle of trusted CAs counts until the last one expires, because bundles keep old CAs.
pub fn ca_bundle(setting: &str, path: &Path, pem: &str) -> Option<Certificate> {
    let validity = Validity::of_each(pem).max_by_key(|validity| validity.not_after)?;
    Some(supplied("CA", setting, path, validity))
}

pub fn ca_file(setting: &str, path: &Path) -> Option<Certificate> {
    ca_bundle(setting, path, &read(path)?)
}

/// A certificate with its intermediates.
pub fn certificate_file(setting: &str, path: &Path) -> Option<Certificate> {
    let validity = first_to_expire(&read(path)?)?;
    Some(supplied("certificate", setting, path, validity))
}

/// The client certificate of a standalone component.
pub fn kubeconfig(cert_pem: &str) -> Option<Certificate> {
    Some(Certificate {
        name: "kubeconfig".into(),
        subject: "The client certificate in this component's kubeconfig".into(),
        validity: Validity::of(cert_pem).ok()?,
        remedy: Remedy::ReplaceKubeconfig,
    })
}

/// Reads only a regular file. A pipe would block, or lose its contents.
pub fn read(path: &Path) -> Option<String> {
    if !path.is_file() {
        return None;
    }
    std::fs::read_to_string(path).ok()
}

fn first_to_expire(pem: &str) -> Option<Validity> {
    Validity::of_each(pem).min_by_key(|validity| validity.not_after)
}

fn supplied(kind: &str, setting: &str, path: &Path, validity: Validity) -> Certificate {
    Certificate {
        name: setting.to_owned(),
        subject: format!("The {kind} in {} ({setting})", path.display()),
        validity,
        remedy: Remedy::ReplaceFile,
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use skiff_kit::pki::{Ca, Request};

    use super::*;

    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    #[test]
    fn a_rotation_moves_the_warning_to_the_previous_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let old = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let new = old.successor("new", SystemTime::now() + 9 * YEAR).expect("a successor");
        let validity = |pem: &str| Validity::of(pem).expect("a certificate");
        let found = |file: &[&str]| -> Vec<_> {
            let all = own_ca("ca", "CA", &file.concat()).into_iter();
            all.map(|found| (found.remedy, found.validity)).collect()
        };
        let old_end = validity(&old.cert_pem);
        assert_eq!(found(&[&old.cert_pem]), [(Remedy::RotateCa, old_end)]);
        assert_eq!(
            found(&[&new.cert_pem, &new.cross_pem, &old.cert_pem]),
            [(Remedy::RotateCa, validity(&new.cert_pem)), (Remedy::FinishRotation, old_end)]
        );
        // An intermediate CA ends with its issuer.
        assert_eq!(found(&[&new.cross_pem, &old.cert_pem]), [(Remedy::RotateCa, old_end)]);
    }

    #[test]
    fn a_chain_ends_with_its_first_certificate_and_a_bundle_with_its_last() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let leaf = ca.issue(&Request::default(), YEAR).expect("a certificate");
        let path = dir.path().join("both.crt");
        std::fs::write(&path, [&*leaf.cert_pem, &ca.cert_pem].concat()).expect("writes");
        let validity = |found: Option<Certificate>| found.map(|found| found.validity);
        assert_eq!(validity(certificate_file("flag", &path)), Validity::of(&leaf.cert_pem).ok());
        assert_eq!(validity(ca_file("flag", &path)), Validity::of(&ca.cert_pem).ok());
    }
}
