//! IPAddress objects are stored at the keys that allocate cluster IPs, so one compare in the store
//! keeps a Service and an IPAddress from taking the same address.
//!
//! A Service stores only `NAMESPACE/NAME` at such a key. It becomes an IPAddress when it is read.

use ring::digest::{SHA256, digest};
use serde_json::json;

/// The label, and its value, that mark the IPAddress of a Service.
pub const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
pub const ALLOCATOR: &str = "ipallocator.k8s.io";

/// The IPAddress for a key that a Service holds. `None` if the value is anything else.
pub fn of_service(ip: &str, value: &[u8], revision: i64) -> Option<Vec<u8>> {
    let owner = std::str::from_utf8(value).ok().filter(|text| !text.starts_with('{'))?;
    let (namespace, name) = owner.split_once('/')?;
    // The key is written once, so every server derives the same UID each time.
    let hash = digest(&SHA256, format!("{ip} {revision}").as_bytes());
    let uid = uuid::Builder::from_random_bytes(*hash.as_ref().first_chunk()?).into_uuid();
    let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
    let labels = json!({"ipaddress.kubernetes.io/ip-family": family, MANAGED_BY: ALLOCATOR});
    let object = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
        "metadata": {"labels": labels, "name": ip, "uid": uid.to_string()},
        "spec": {"parentRef": {"name": name, "namespace": namespace, "resource": "services"}},
    });
    Some(object.to_string().into_bytes())
}
