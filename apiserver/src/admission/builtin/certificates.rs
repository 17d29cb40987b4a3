//! Who may ask for certificates, approve them and issue them: `approve` and `sign` are verbs on the
//! signer that a request names. Texts are upstream's.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use skiff_kit::pki::request::SigningRequest;
use skiff_proto::resource::CERTIFICATE_SIGNING_REQUESTS;
use skiff_proto::{Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};
use crate::authn::{MASTERS, SERVERS};
use crate::authz::{Attributes, Request};

static SIGNERS: Resource = Resource::new("certificates.k8s.io", "v1", "signers");

/// The signer of client certificates for users.
pub const USERS: &str = "kubernetes.io/kube-apiserver-client";

/// The signing request within an object.
pub fn signing_request(object: &Value) -> Result<SigningRequest, String> {
    let pem = STANDARD.decode(object["spec"]["request"].as_str().unwrap_or_default());
    SigningRequest::read(&pem.map_err(|e| e.to_string())?).map_err(|e| e.to_string())
}

pub struct Certificates;

impl BuiltinPlugin for Certificates {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        request.is_for(&CERTIFICATE_SIGNING_REQUESTS)
            && (phase == Phase::Validate || request.operation == Operation::Create)
    }

    /// Who asks is who speaks, whatever the request says.
    fn mutate(
        &self,
        _: &Env,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let Some(spec) = object["spec"].as_object_mut() else { return Ok(()) };
        let by = request.user();
        for (key, value, is_known) in [
            ("username", json!(by.name), !by.name.is_empty()),
            ("uid", json!(by.uid), !by.uid.is_empty()),
            ("groups", json!(by.groups), !by.groups.is_empty()),
            ("extra", json!(by.extra), !by.extra.is_empty()),
        ] {
            match is_known {
                true => drop(spec.insert(key.to_owned(), value)),
                false => drop(spec.remove(key)),
            }
        }
        Ok(())
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let signer = object["spec"]["signerName"].as_str().unwrap_or_default();
        let verb = match (request.operation, request.subresource) {
            (Operation::Create, "") => {
                let wanted = signing_request(object).map_err(|why| {
                    Status::bad_request(format!("spec.request of {:?}: {why}", request.name))
                })?;
                return no_master(request, signer, &wanted);
            }
            (Operation::Update, "approval") => "approve",
            // Changing only the metadata needs no permission to sign.
            (Operation::Update, "status")
                if request.old.is_none_or(|old| old["status"] != object["status"]) =>
            {
                "sign"
            }
            _ => return Ok(()),
        };
        if may(env, request, verb, signer) {
            return Ok(());
        }
        let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
        Err(request.forbidden(&why))
    }
}

/// Nobody becomes an administrator by a certificate that others approve.
fn no_master(
    request: &AdmissionRequest<'_>,
    signer: &str,
    wanted: &SigningRequest,
) -> Result<(), Status> {
    let is_master = |group: &&String| [MASTERS, SERVERS].contains(&group.as_str());
    match wanted.organizations.iter().find(is_master).filter(|_| signer == USERS) {
        None => Ok(()),
        Some(group) => {
            let why = format!("use of {USERS} signer with {group} group is not allowed");
            Err(request.forbidden(&why))
        }
    }
}

/// For this signer, or for all of its domain.
fn may(env: &Env, request: &AdmissionRequest<'_>, verb: &str, signer: &str) -> bool {
    let domain = signer.split('/').next().unwrap_or_default();
    let all = format!("{domain}/*");
    [signer, &all].into_iter().any(|name| {
        let attributes = Attributes { name, ..Attributes::of(verb, &SIGNERS) };
        env.cluster.authorize(request.user(), &Request::Resource(attributes)).allows()
    })
}
