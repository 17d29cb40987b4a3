//! Certificates for who asks with a CertificateSigningRequest. Upstream has a controller that signs
//! what was approved; here the approval itself brings the certificate, since the API server has the
//! authority, and nothing has to watch for requests.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use skiff_kinds::builtin::certificates::certificate_signing_request::validate_approval;
use skiff_kinds::{FieldError, KindRef, keep_certificate_status};
use skiff_kit::pki::request::SigningRequest;
use skiff_kit::pki::signing::Usage;
use skiff_proto::value::texts;
use skiff_proto::{API_SERVER_NAME, Status};

use super::{Hooks, now};
use crate::admission::builtin::certificates::{USERS, signing_request};
use crate::egress::aggregated::AGGREGATOR;
use crate::join::revoked::Revoked;
use crate::join::{self, WITNESS};

/// Kubelets, towards the API.
const KUBELETS: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Kubelets, towards the API server that asks them.
const SERVING: &str = "kubernetes.io/kubelet-serving";

const NODES: &str = "system:nodes";
const NODE: &str = "system:node:";
const ENCIPHERMENT: &str = "key encipherment";

pub struct Signer {
    pub join: Option<Arc<join::Config>>,
    pub revoked: Arc<Revoked>,
}

impl Hooks for Signer {
    fn prepare_for_status_update(&self, new: &mut Value, old: &Value) {
        keep_certificate_status(new, old, false, now());
    }

    fn subresources(&self) -> &'static [&'static str] {
        &["approval"]
    }

    fn update_subresource(
        &self,
        kind: &KindRef,
        _: &str,
        new: &mut Value,
        old: &Value,
    ) -> Vec<FieldError> {
        kind.prepare_for_status_update(new, old);
        keep_certificate_status(new, old, true, now());
        validate_approval(new, old)
    }

    fn finish_update(&self, subresource: &str, new: &mut Value) -> Result<(), Status> {
        if subresource == "approval" { self.issue(new) } else { Ok(()) }
    }
}

impl Signer {
    /// Signs what is approved, if the signer is this server; what breaks the signer's rules fails
    /// for good, with the reason as a condition.
    fn issue(&self, object: &mut Value) -> Result<(), Status> {
        let Some(join) = &self.join else { return Ok(()) };
        let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let is = |kind: &str| conditions.iter().any(|condition| condition["type"] == kind);
        let signer = object["spec"]["signerName"].as_str().unwrap_or_default();
        let usage = match signer {
            USERS | KUBELETS => Usage::Client,
            SERVING => Usage::Server,
            _ => return Ok(()),
        };
        let is_open = object["status"]["certificate"].is_null() && !is("Failed");
        if !is("Approved") || !is_open {
            return Ok(());
        }
        let usages: Vec<&str> = texts(&object["spec"]["usages"]);
        let signed = signing_request(object).and_then(|asked| {
            let reserved = join.reserved();
            check(signer, &asked, &usages, &reserved)?;
            Ok(asked)
        });
        let mut asked = match signed {
            Ok(asked) => asked,
            Err(why) => {
                let now = now();
                let failed = json!({"type": "Failed", "status": "True", "message": why,
                    "reason": "SignerValidationFailure",
                    "lastUpdateTime": now, "lastTransitionTime": now});
                object["status"]["conditions"] = [conditions, vec![failed]].concat().into();
                return Ok(());
            }
        };
        asked.generation = self.revoked.generation(&asked.common_name);
        if asked.generation.is_none() {
            let why = format!("certificates of {} were revoked just now", asked.common_name);
            return Err(Status::unavailable(why));
        }
        let wanted = object["spec"]["expirationSeconds"].as_u64().map(Duration::from_secs);
        let lifetime = wanted.map_or(join.lifetime, |wanted| wanted.min(join.lifetime));
        let ca = join.ca.borrow().clone();
        // As in Kubernetes, the certificate ends with its CA at the latest.
        let ca_end = skiff_kit::pki::expires_at(&ca.cert_pem).map_err(Status::internal)?;
        let Ok(ca_left) = ca_end.duration_since(std::time::SystemTime::now()) else {
            let why = "the cluster CA has expired: run `skiff cert rotate-ca`, then approve again";
            return Err(Status::bad_request(why));
        };
        let lifetime = lifetime.min(ca_left);
        let encipherment = usages.contains(&ENCIPHERMENT);
        let pem = ca.sign_request(&asked, usage, encipherment, lifetime);
        let pem = pem.map_err(Status::internal)?;
        tracing::info!(user = asked.common_name, signer, "signed a certificate signing request");
        object["status"]["certificate"] = STANDARD.encode(pem).into();
        Ok(())
    }
}

/// Upstream's rules of each signer. `reserved`: what the API servers are called and where they are.
fn check(
    signer: &str,
    asked: &SigningRequest,
    usages: &[&str],
    reserved: &(Vec<String>, Vec<std::net::IpAddr>),
) -> Result<(), String> {
    let purpose = if signer == SERVING { "server auth" } else { "client auth" };
    let known = [purpose, "digital signature", ENCIPHERMENT];
    let fits = usages.contains(&purpose) && usages.iter().all(|usage| known.contains(usage));
    if !fits || signer != USERS && !usages.contains(&known[1]) {
        return Err(format!("usages did not match [{}]", known.join(" ")));
    }
    if signer == USERS {
        return match asked.common_name.as_str() {
            own @ (AGGREGATOR | API_SERVER_NAME) => {
                Err(format!("the name {own} is reserved for the API server"))
            }
            name if name.starts_with(WITNESS) => {
                Err(format!("the name {name} is reserved for store members"))
            }
            _ => Ok(()),
        };
    }
    if asked.organizations != [NODES] {
        return Err("subject organization is not system:nodes".to_owned());
    }
    if !asked.common_name.starts_with(NODE) {
        return Err("subject common name does not begin with system:node:".to_owned());
    }
    let is_named = !asked.dns_names.is_empty() || !asked.ips.is_empty();
    let refused = |what: &str| Err(format!("{what} subjectAltNames are not allowed"));
    match signer {
        _ if !asked.emails.is_empty() => refused("email"),
        _ if !asked.uris.is_empty() => refused("URI"),
        KUBELETS if is_named => refused("DNS and IP"),
        SERVING if !is_named => Err("DNS or IP subjectAltName is required".to_owned()),
        // Whoever calls an API server by that would reach the node.
        _ if asked.dns_names.iter().any(|name| reserved.0.contains(name))
            || asked.ips.iter().any(|ip| reserved.1.contains(ip)) =>
        {
            Err("a subjectAltName is reserved for the API server".to_owned())
        }
        _ => Ok(()),
    }
}
