//! The names of the files, made of what was asked.

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use skiff_proto::{Resource, resource};

/// A longer name ends in a digest instead: file systems take 255 bytes.
const MAX_BYTES: usize = 200;

pub fn collection(resource: &Resource, namespace: &str, labels: &str, fields: &str) -> String {
    plain(&format!("{}.{}_{namespace}_{labels}_{fields}", resource.plural, resource.group))
}

/// Whether it is the name of the collection of this node's pods.
pub fn is_own_pods(name: &str) -> bool {
    name.starts_with(&collection(&resource::PODS, "", "", "spec.nodeName="))
}

/// True for the files of Secrets and tokens.
pub fn is_sensitive(name: &str) -> bool {
    name.starts_with("secrets._") || name.starts_with("token_")
}

pub fn object(resource: &Resource, namespace: &str, name: &str) -> String {
    collection(resource, namespace, "one", name)
}

pub fn token(pod_uid: &str, audiences: &str) -> String {
    plain(&format!("token_{pod_uid}_{audiences}"))
}

fn plain(whole: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-.=".contains(c) { c } else { '_' };
    let mut name: String = whole.chars().map(plain).take(MAX_BYTES).collect();
    if whole.len() > MAX_BYTES {
        HEXLOWER.encode_append(&digest(&SHA256, whole.as_bytes()).as_ref()[..16], &mut name);
    }
    name
}
