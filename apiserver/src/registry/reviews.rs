//! Answers to what is asked by creating an object: whose token is this, may they do that, who am
//! I, what may I do?

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_client::{FieldValidation, WriteOptions};
use skiff_kinds::reviews::{
    BINDING, LOCAL_SUBJECT_ACCESS_REVIEW, Review, SELF_SUBJECT_ACCESS_REVIEW, SELF_SUBJECT_REVIEW,
    SELF_SUBJECT_RULES_REVIEW, TOKEN_REVIEW,
};
use skiff_proto::resource::PODS;
use skiff_proto::selector::FieldTerm;
use skiff_proto::{CLIENT_CERTIFICATE_EXTRA, FieldSelector, Object, Status};

use super::Registry;
use super::tokens::answer;
use crate::admission::{AdmissionRequest, ObjectKind, Operation, Options};
use crate::authn::User;
use crate::authn::authenticators::{Authenticated, Credentials};
use crate::authz::{Attributes, Decision, Request};
use crate::context::RequestContext;
use crate::join::revoked::Shown;
use crate::meta;
use crate::storage::ObjectRef;

/// `UserInfo`
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
struct Who {
    #[serde(alias = "user", skip_serializing_if = "String::is_empty")]
    username: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    uid: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra: BTreeMap<String, Vec<String>>,
}

impl From<User> for Who {
    fn from(User { name: username, uid, groups, extra }: User) -> Self {
        Self { username, uid, groups, extra }
    }
}

impl From<Who> for User {
    fn from(Who { username: name, uid, groups, extra }: Who) -> Self {
        Self { name, uid, groups, extra }
    }
}

/// The terms of an access review's field selector. A term can only widen what is allowed, so one
/// that cannot be understood is left out.
fn field_terms(selector: &Value) -> Vec<FieldTerm> {
    if let Some(raw) = selector["rawSelector"].as_str().filter(|raw| !raw.is_empty()) {
        return FieldSelector::parse(raw).map(|parsed| parsed.terms).unwrap_or_default();
    }
    let term = |requirement: &Value| {
        let [value] = requirement["values"].as_array()?.as_slice() else { return None };
        let negated = match requirement["operator"].as_str()? {
            "In" => false,
            "NotIn" => true,
            _ => return None,
        };
        let path = requirement["key"].as_str()?.to_owned();
        Some(FieldTerm { path, value: value.as_str()?.to_owned(), negated })
    };
    selector["requirements"].as_array().into_iter().flatten().filter_map(term).collect()
}

impl Registry {
    pub(super) async fn review(
        &self,
        context: &RequestContext,
        review: &'static Review,
        namespace: &str,
        json: &[u8],
        options: &WriteOptions,
    ) -> Result<Arc<Object>, Status> {
        let admission = AdmissionRequest {
            context,
            operation: Operation::Create,
            resource: &review.resource,
            subresource: "",
            namespace: if review.namespaced { namespace } else { "" },
            name: "",
            kind: ObjectKind::Review(review),
            old: None,
            parent: None,
            options: Options::Write(options),
        };
        let decoded = review.decode(json, options.field_validation)?;
        if std::ptr::eq(review, &BINDING) {
            return self.create_binding(admission, decoded, options.dry_run).await;
        }
        let mut object = self.mutate_body(&admission, decoded).await?;
        self.admission.chain.validate(&admission, &object).await?;
        let by: &User = &context.user;
        let spec = &object["spec"];
        let is = |other: &Review| std::ptr::eq(review, other);
        let status = if is(&TOKEN_REVIEW) {
            self.review_token(spec).await?
        } else if is(&SELF_SUBJECT_REVIEW) {
            json!({"userInfo": Who::from(by.clone())})
        } else if is(&SELF_SUBJECT_RULES_REVIEW) {
            self.review_rules(by, spec)?
        } else if is(&SELF_SUBJECT_ACCESS_REVIEW) {
            self.review_access(by, spec).await?
        } else {
            if is(&LOCAL_SUBJECT_ACCESS_REVIEW)
                && spec["resourceAttributes"]["namespace"].as_str() != Some(namespace)
            {
                let why =
                    format!("spec.resourceAttributes.namespace must match namespace: {namespace}");
                return Err(Status::bad_request(why));
            }
            let who: Who = serde_json::from_value(spec.clone())
                .map_err(|why| Status::bad_request(format!("spec: {why}")))?;
            if who.username.is_empty() && who.groups.is_empty() {
                return Err(Status::bad_request(
                    "spec.user: Invalid value: \"\": at least one of user or group must be specified",
                ));
            }
            let user = User::from(who);
            match self.check_certificates(&user).await {
                Ok(()) => self.review_access(&user, spec).await?,
                Err(why) => json!({"allowed": false, "denied": true, "reason": why.message}),
            }
        };
        object["status"] = status;
        // Decoding drops the empty fields of the status.
        answer(&review.decode(object.to_string().as_bytes(), FieldValidation::Ignore)?.0)
    }

    /// `namespaces/NAMESPACE/bindings`, where the Binding names the pod. Returns the Binding,
    /// because the caller may have no permission to read the pod.
    async fn create_binding(
        &self,
        admission: AdmissionRequest<'_>,
        decoded: (Value, Vec<String>),
        dry_run: bool,
    ) -> Result<Arc<Object>, Status> {
        let (name, namespace) = (meta::text(&decoded.0, "name").to_owned(), admission.namespace);
        if name.is_empty() || namespace.is_empty() {
            return Err(Status::bad_request("a Binding needs the name and namespace of its pod"));
        }
        let admission = AdmissionRequest { name: &name, kind: ObjectKind::Binding, ..admission };
        let body = self.mutate_body(&admission, decoded).await?;
        let pod = ObjectRef { kind: &self.storage.kind(&PODS)?, namespace, name: &name };
        self.bind_pod(pod, admission, &body, dry_run).await?;
        answer(&body)
    }

    /// A kubelet does not know which certificates are revoked, so it sends its client's with the
    /// review. That can only turn the result into a denial.
    async fn check_certificates(&self, user: &User) -> Result<(), Status> {
        let invalid =
            || Status::bad_request(format!("{CLIENT_CERTIFICATE_EXTRA} is not a certificate"));
        for encoded in user.extra.get(CLIENT_CERTIFICATE_EXTRA).into_iter().flatten() {
            let der = CertificateDer::from(STANDARD.decode(encoded).map_err(|_| invalid())?);
            let certificate = Shown::read(&der).map_err(|_| invalid())?;
            self.revoked.check(&certificate)?;
            if let Some(node) = user.node() {
                self.gate.authenticators.check_node_key(node, &certificate.leaf).await?;
            }
        }
        Ok(())
    }

    async fn review_token(&self, spec: &Value) -> Result<Value, Status> {
        let token = spec["token"].as_str().unwrap_or("");
        if token.is_empty() {
            return Err(Status::bad_request("token is required for TokenReview in authentication"));
        }
        let audiences: Vec<String> =
            serde_json::from_value(spec["audiences"].clone()).unwrap_or_default();
        let shown =
            Credentials { certificate: None, bearer_token: Some(token), audiences: &audiences };
        Ok(match self.gate.authenticators.authenticate(shown).await {
            Ok(Some(Authenticated { user, audiences, .. })) => {
                let user = Who::from(Arc::unwrap_or_clone(user));
                json!({"authenticated": true, "user": user, "audiences": audiences})
            }
            Ok(None) => json!({"error": "invalid bearer token", "user": {}}),
            Err(why) => json!({"error": format!("[invalid bearer token, {why}]"), "user": {}}),
        })
    }

    async fn review_access(&self, user: &User, spec: &Value) -> Result<Value, Status> {
        let text = |of: &str, key: &str| spec[of][key].as_str().unwrap_or("").to_owned();
        let (resource, path) = ("resourceAttributes", "nonResourceAttributes");
        if spec[resource].is_object() == spec[path].is_object() {
            return Err(Status::bad_request(
                "spec.resourceAttributes: Invalid value: \"null\": exactly one of nonResourceAttributes or resourceAttributes must be specified",
            ));
        }
        let asked = ["verb", "group", "resource", "subresource", "namespace", "name"]
            .map(|key| text(resource, key));
        let (verb, path) = (text(path, "verb"), text(path, "path"));
        let fields = field_terms(&spec[resource]["fieldSelector"]);
        let request = if spec[resource].is_object() {
            let [verb, group, resource, subresource, namespace, name] = &asked;
            Request::Resource(Attributes {
                verb,
                group,
                resource,
                subresource,
                namespace,
                name,
                fields: &fields,
            })
        } else {
            Request::Path { verb: &verb, path: &path }
        };
        Ok(match self.gate.decide(user, &request).await? {
            Decision::Allow(why) => json!({"allowed": true, "reason": why.to_string()}),
            Decision::Deny(why) => {
                json!({"allowed": false, "denied": true, "reason": why.to_string()})
            }
            Decision::NoOpinion(why) => json!({"allowed": false, "reason": why.to_string()}),
        })
    }

    fn review_rules(&self, user: &User, spec: &Value) -> Result<Value, Status> {
        let namespace = spec["namespace"].as_str().unwrap_or("");
        if namespace.is_empty() {
            return Err(Status::bad_request("no namespace on request"));
        }
        let rules = self.gate.rbac.read().rules_of(user, namespace);
        let (paths, resources): (Vec<_>, Vec<_>) =
            rules.into_iter().partition(|rule| !rule.non_resource_urls.is_empty());
        let mut status = json!({
            "resourceRules": resources, "nonResourceRules": paths, "incomplete": false,
        });
        if user.node().is_some() {
            status["incomplete"] = json!(true);
            status["evaluationError"] =
                json!("node authorizer does not support user rule resolution");
        }
        Ok(status)
    }
}
