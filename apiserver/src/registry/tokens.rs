//! `serviceaccounts/NAME/token` gives a token of a service account, which
//! `authenticators/service_account.rs` checks. Texts are upstream's.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_kinds::reviews::TOKEN_REQUEST;
use skiff_proto::model::Pod;
use skiff_proto::resource::{NODES, PODS, SECRETS};
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{Object, Resource, Status, Timestamp};

use super::Registry;
use super::request::WriteRequest;
use crate::admission::{ObjectKind, Operation};
use crate::authn::token::{Bound, Claims, MAX_SECONDS, Reference};
use crate::storage::ObjectRef;
use crate::storage::cache::Entry;

/// A conflict names the kind of the request, because it has no resource of its own.
const TOKEN_REQUEST_KIND: Resource = Resource::new("authentication.k8s.io", "v1", "TokenRequest");
const MIN_SECONDS: i64 = 600;
const DEFAULT_SECONDS: i64 = 3600;

impl Registry {
    /// `serviceaccounts/NAME/token`: answers with the request and the token in its status.
    pub(super) async fn create_token(
        &self,
        write: WriteRequest<'_>,
        json: &[u8],
    ) -> Result<Arc<Object>, Status> {
        let (target, issuer) = (write.target, self.gate.authenticators.issuer()?);
        let decoded = TOKEN_REQUEST.decode(json, write.options.field_validation)?;
        check_identity(target, &decoded.0)?;
        let account = self.storage.read(target).await?;
        let admission = write.admission(Operation::Create, ObjectKind::Review(&TOKEN_REQUEST));
        let mut request = self.mutate_body(&admission, decoded).await?;
        let wanted = crate::meta::text(&request, "uid");
        let uid = account.object.uid();
        if !wanted.is_empty() && wanted != uid {
            let why = format!(
                "the UID in the token request ({wanted}) does not match the UID of the service account ({uid})"
            );
            return Err(Status::conflict(&TOKEN_REQUEST_KIND, target.name, &why));
        }
        let seconds = request["spec"]["expirationSeconds"].as_i64().unwrap_or(DEFAULT_SECONDS);
        check_seconds(target.name, seconds)?;
        self.admission.chain.validate(&admission, &request).await?;
        let mut audiences: Vec<String> =
            serde_json::from_value(request["spec"]["audiences"].take()).unwrap_or_default();
        if audiences.is_empty() {
            audiences.clone_from(&issuer.default_audiences);
        }
        let mut bound = Bound {
            namespace: target.namespace.into(),
            serviceaccount: reference(&account),
            ..Bound::default()
        };
        let to = request["spec"].get("boundObjectRef").filter(|to| to.is_object());
        if let Some(to) = to {
            self.bind_token(target, to, &mut bound).await?;
        }
        let now = Timestamp::seconds(SystemTime::now()).unix();
        let claims = Claims {
            aud: audiences.clone(),
            exp: now + seconds,
            iat: now,
            nbf: now,
            iss: String::new(),
            jti: uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string(),
            kubernetes: bound,
            sub: crate::authn::impersonation::account_user(target.namespace, target.name),
        };
        let id = || format!("JTI={}", claims.jti);
        admission.context.annotate("authentication.kubernetes.io/issued-credential-id", id);
        let token = issuer.sign(claims).map_err(Status::internal)?;
        let at = |seconds| Timestamp::from_unix(seconds).map(|at| at.to_string());
        request["metadata"] = json!({"name": target.name, "namespace": target.namespace,
                                     "uid": uid, "creationTimestamp": at(now)});
        request["spec"]["audiences"] = json!(audiences);
        request["spec"]["expirationSeconds"] = json!(seconds);
        // Also for an extended token, so that the kubelet replaces it within the hour.
        request["status"] = json!({"token": token, "expirationTimestamp": at(now + seconds)});
        answer(&request)
    }

    /// Whatever the token is bound to: it ends with it.
    async fn bind_token(
        &self,
        target: ObjectRef<'_>,
        to: &Value,
        bound: &mut Bound,
    ) -> Result<(), Status> {
        let text = |key: &str| to[key].as_str().unwrap_or("");
        let (kind, name, uid) = (text("kind"), text("name"), text("uid"));
        let resource = match (text("apiVersion"), kind) {
            ("v1", "Pod") => PODS,
            ("v1", "Secret") => SECRETS,
            ("v1", "Node") => NODES,
            (version, kind) => {
                let why = format!("cannot bind token to object of type {version}, Kind={kind}");
                return Err(Status::bad_request(why));
            }
        };
        let namespace = if resource == NODES { "" } else { target.namespace };
        let entry = self.storage.lookup(&resource, namespace, name).await?;
        let entry = entry.ok_or_else(|| Status::not_found(&resource, name))?;
        if !uid.is_empty() && uid != entry.object.uid() {
            let why = format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
            );
            return Err(Status::conflict(&resource, name, &why));
        }
        let reference = Some(reference(&entry));
        match kind {
            "Node" => bound.node = reference,
            "Secret" => bound.secret = reference,
            _ => {
                let pod: Pod = entry.object.parse().map_err(Status::internal)?;
                if pod.spec.service_account_name != target.name {
                    return Err(Status::bad_request(format!(
                        "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                        target.name
                    )));
                }
                bound.pod = reference;
                let node = &pod.spec.node_name;
                if !node.is_empty() {
                    let known = self.storage.lookup(&NODES, "", node).await?;
                    let uid = known.map(|node| node.object.uid().to_owned()).unwrap_or_default();
                    bound.node = Some(Reference { name: node.clone(), uid });
                }
            }
        }
        Ok(())
    }
}

fn reference(entry: &Entry) -> Reference {
    Reference { name: entry.name().to_owned(), uid: entry.object.uid().to_owned() }
}

/// An answer that is no stored object.
pub(super) fn answer(object: &Value) -> Result<Arc<Object>, Status> {
    let json = Bytes::from(object.to_string());
    Object::from_json(json).map(Arc::new).map_err(Status::internal)
}

/// A request that names an account must name the one in its URL.
fn check_identity(target: ObjectRef<'_>, request: &Value) -> Result<(), Status> {
    let name = crate::meta::text(request, "name");
    if !name.is_empty() && name != target.name {
        let why = format!("metadata.name {name:?} must match the service account name");
        return Err(Status::bad_request(why));
    }
    let namespace = crate::meta::text(request, "namespace");
    if !namespace.is_empty() && namespace != target.namespace {
        let why =
            format!("metadata.namespace {namespace:?} does not match the namespace of the URL");
        return Err(Status::bad_request(why));
    }
    Ok(())
}

fn check_seconds(name: &str, seconds: i64) -> Result<(), Status> {
    let why = match seconds {
        ..MIN_SECONDS => "may not specify a duration less than 10 minutes",
        MIN_SECONDS..=MAX_SECONDS => return Ok(()),
        _ => "may not specify a duration larger than 2^32 seconds",
    };
    let (field, message) = ("spec.expirationSeconds", format!("Invalid value: {seconds}: {why}"));
    let text =
        format!("TokenRequest.authentication.k8s.io {name:?} is invalid: {field}: {message}");
    let cause = Cause { reason: "FieldValueInvalid".into(), message, field: field.into() };
    let details = Details {
        name: name.into(),
        group: "authentication.k8s.io".into(),
        kind: "TokenRequest".into(),
        causes: vec![cause],
        ..Details::default()
    };
    Err(Status { details: Some(Box::new(details)), ..Status::new(reason::INVALID, text) })
}
