//! The gate: who speaks, and whether they may. Every face comes through here, with each request.
//!
//! ```text
//! identify:  authenticators in order, else nobody  ->  impersonation  ->  User
//! authorize: nobody? only health and version  ->  masters | authorizers in order  ->  Forbidden
//! ```

use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use skiff_proto::Status;
use skiff_proto::resource::SERVICE_ACCOUNTS;

use super::denials::Denials;
use super::node::ingress::IngressRead;
use super::rbac::Rbac;
use super::{Authorizers, Decision, Reason, Request, forbidden};
use crate::authn::authenticators::{Authenticated, Authenticators, Credentials};
use crate::authn::impersonation::{Impersonation, account};
use crate::authn::{self, User};
use crate::context::RequestContext;
use crate::storage::{Storage, key};

/// The audit annotations of authorization.
const DECISION: &str = "authorization.k8s.io/decision";
const REASON: &str = "authorization.k8s.io/reason";

/// Authenticates and authorizes requests.
pub struct Gate {
    pub authenticators: Authenticators,
    pub authorizers: Arc<Authorizers>,
    pub rbac: Arc<Rbac>,
    pub storage: Arc<Storage>,
    pub anonymous_paths: Vec<&'static str>,
    pub denials: Denials,
}

impl Gate {
    /// The one identity of a request. `certificate` is that of its connection; the headers may
    /// name somebody else, for whom the user must be allowed to act.
    pub async fn identify(
        &self,
        certificate: Option<&Arc<User>>,
        headers: &HeaderMap,
    ) -> Result<Arc<User>, Status> {
        self.impersonate(self.authenticate(certificate, headers).await?.user, headers).await
    }

    /// The user that the credentials prove, or the anonymous user if there are none.
    pub async fn authenticate(
        &self,
        certificate: Option<&Arc<User>>,
        headers: &HeaderMap,
    ) -> Result<Authenticated, Status> {
        let shown = Credentials { certificate, bearer_token: bearer(headers), audiences: &[] };
        match self.authenticators.authenticate(shown).await {
            Ok(Some(found)) => Ok(found),
            Ok(None) => Ok(Arc::new(User::anonymous()).into()),
            Err(why) => {
                tracing::debug!("authentication failed: {why}");
                Err(authn::unauthorized())
            }
        }
    }

    /// The user that the headers name, or `speaker` itself if they name none.
    pub async fn impersonate(
        &self,
        speaker: Arc<User>,
        headers: &HeaderMap,
    ) -> Result<Arc<User>, Status> {
        let Some(wanted) = Impersonation::read(headers)? else { return Ok(speaker) };
        for permission in wanted.permissions() {
            self.authorize(&speaker, &Request::Resource(permission), None).await?;
        }
        Ok(Arc::new(wanted.into_user()))
    }

    /// `Forbidden`, or `Unauthorized` for nobody, unless the user may do it.
    pub async fn authorize(
        &self,
        user: &User,
        request: &Request<'_>,
        context: Option<&RequestContext>,
    ) -> Result<(), Status> {
        if user.is_anonymous() && !self.allows_anonymous(request) {
            return Err(authn::unauthorized());
        }
        let decision = self.decide(user, request).await?;
        let (Decision::Allow(why) | Decision::Deny(why) | Decision::NoOpinion(why)) = &decision;
        if let Some(context) = context {
            context
                .annotate(DECISION, || if decision.allows() { "allow" } else { "forbid" }.into());
            context.annotate(REASON, || why.to_string());
        }
        if decision.allows() {
            return Ok(());
        }
        if let Some(uid) = self.account_uid(user) {
            self.denials.record(user, &uid, request);
        }
        Err(forbidden(user, request, &why.to_string()))
    }

    /// `None` unless the user is a service account that exists.
    fn account_uid(&self, user: &User) -> Option<String> {
        let (namespace, name) = account(&user.name)?;
        // A user who impersonates the account has no UID, or one of their choice.
        let accounts = self.storage.hub().filled(&SERVICE_ACCOUNTS)?;
        let entry = accounts.get(&key::path(namespace, name))?;
        Some(entry.object.uid().to_owned())
    }

    fn allows_anonymous(&self, request: &Request<'_>) -> bool {
        let Request::Path { path, .. } = request else { return false };
        self.anonymous_paths.contains(&path.trim_end_matches('/'))
            && self.authenticators.oidc.as_ref().is_none_or(|oidc| oidc.allows_anonymous(path))
    }

    /// What was granted a moment ago counts: a refusal is one only in the newest state.
    pub async fn decide(&self, user: &User, request: &Request<'_>) -> Result<Decision, Status> {
        let decision = self.authorizers.decide(user, request);
        if decision.allows() {
            return Ok(decision);
        }
        self.storage.hub().fresh().await?;
        let decision = self.authorizers.decide(user, request);
        if let Decision::NoOpinion(_) = decision
            && let Some(read) = IngressRead::of(&self.storage, user, request)
            // Boxed to keep the future of every other request small.
            && Box::pin(read.is_allowed()).await?
        {
            return Ok(Decision::Allow(Reason::Fixed("the node's ingress uses this object")));
        }
        Ok(decision)
    }

    /// The filter for the results of an authorized read, if only the node's ingress justifies it.
    pub fn ingress_filter(&self, user: &User, request: &Request<'_>) -> Option<IngressRead> {
        let read = IngressRead::of(&self.storage, user, request)?;
        (!self.authorizers.decide(user, request).allows()).then_some(read)
    }
}

/// The token of `Authorization: Bearer TOKEN`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}
