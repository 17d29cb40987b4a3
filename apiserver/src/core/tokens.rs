//! `serviceaccounts/NAME/token` gives a token of a service account, which
//! `authenticators/service_account.rs` checks. Texts are upstream's.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::{WriteOptions, Written};
use skiff_kinds::reviews::TOKEN_REQUEST;
use skiff_proto::model::Pod;
use skiff_proto::resource::{NODES, PODS, SECRETS};
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{Object, Status, Timestamp};

use super::Core;
use super::admission::{Asked, Operation};
use super::stored::ObjectRef;
use crate::authn::User;
use crate::authn::token::{Bound, Claims, Issuer, Reference};
use crate::cache::Entry;

const MIN_SECONDS: i64 = 600;
const MAX_SECONDS: i64 = 1 << 32;
const DEFAULT_SECONDS: i64 = 3600;

impl Core {
    pub fn issuer(&self) -> Result<&Arc<Issuer>, Status> {
        self.config.tokens.as_ref().ok_or_else(|| {
            Status::unavailable(
                "this API server has no service account key, so it cannot sign or verify tokens",
            )
        })
    }

    /// `serviceaccounts/NAME/token`: answers with the request and the token in its status.
    pub(super) async fn create_token(
        &self,
        by: &User,
        target: ObjectRef<'_>,
        json: &[u8],
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let issuer = self.issuer()?;
        let (mut request, warnings) = TOKEN_REQUEST.decode(json, options.field_validation)?;
        let account = self.read(target).await?;
        let asked =
            Asked { operation: Operation::Create, target, subresource: "token", by, old: None };
        self.ready_to_admit(target.kind).await?;
        self.admit(&asked, &request).await?;
        let seconds = request["spec"]["expirationSeconds"].as_i64().unwrap_or(DEFAULT_SECONDS);
        check_seconds(target.name, seconds)?;
        let mut audiences: Vec<String> =
            serde_json::from_value(request["spec"]["audiences"].take()).unwrap_or_default();
        if audiences.is_empty() {
            audiences.push(issuer.url.clone());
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
            iss: issuer.url.clone(),
            jti: uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string(),
            kubernetes: bound,
            sub: crate::authn::impersonation::account_user(target.namespace, target.name),
        };
        let token = issuer.sign(&claims).map_err(Status::internal)?;
        let at = |seconds| Timestamp::from_unix(seconds).map(|at| at.to_string());
        request["metadata"] = json!({"name": target.name, "namespace": target.namespace,
                                     "creationTimestamp": at(now)});
        request["spec"]["audiences"] = json!(audiences);
        request["spec"]["expirationSeconds"] = json!(seconds);
        request["status"] = json!({"token": token, "expirationTimestamp": at(now + seconds)});
        Ok(Written { object: answer(&request)?, warnings, created: true })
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
        let entry = self.lookup(&resource, namespace, name).await?;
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
                    bound.node = self.lookup(&NODES, "", node).await?.map(|n| self::reference(&n));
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
