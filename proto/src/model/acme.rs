//! What the ACME controller publishes for the ingresses of all nodes.

/// The ConfigMap with the pending challenges. Each key is a challenge's token, and its value is an
/// [`AcmeChallenge`] as JSON.
pub const CHALLENGES_NAMESPACE: &str = "kube-system";
pub const CHALLENGES_NAME: &str = "skiff-acme-challenges";

model! {
    /// The ingress answers it by HTTP-01 and by TLS-ALPN-01.
    AcmeChallenge { host: String, key_authorization: String }
}
