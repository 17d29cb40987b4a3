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

use super::Core;
use super::authenticators::Credentials;
use crate::authn::impersonation::Impersonation;
use crate::authn::{self, User};
use crate::authz::{self, Decision, Request};

/// What is told to who shows no identity.
const OPEN: &[&str] = &["/healthz", "/livez", "/readyz", "/version"];

impl Core {
    /// The one identity of a request. `certificate` is that of its connection; the headers may
    /// name somebody else, for whom the user must be allowed to act.
    pub async fn identify(
        &self,
        certificate: Option<&Arc<User>>,
        headers: &HeaderMap,
    ) -> Result<Arc<User>, Status> {
        let shown = Credentials { certificate, bearer_token: bearer(headers), audiences: &[] };
        let speaker = match self.authenticate(shown).await {
            Ok(Some(found)) => found.user,
            Ok(None) => Arc::new(User::anonymous()),
            Err(why) => {
                tracing::debug!("authentication failed: {why}");
                return Err(authn::unauthorized());
            }
        };
        let Some(wanted) = Impersonation::read(headers)? else { return Ok(speaker) };
        for permission in wanted.permissions() {
            self.authorize(&speaker, &Request::Resource(permission)).await?;
        }
        Ok(Arc::new(wanted.into_user()))
    }

    /// `Forbidden`, or `Unauthorized` for nobody, unless the user may do it.
    pub async fn authorize(&self, user: &User, request: &Request<'_>) -> Result<(), Status> {
        if user.is_anonymous() && !(self.config.anonymous_auth && is_open(request)) {
            return Err(authn::unauthorized());
        }
        match self.decide(user, request).await? {
            Decision::Allow(_) => Ok(()),
            Decision::Deny(why) | Decision::NoOpinion(why) => {
                Err(authz::forbidden(user, request, &why.to_string()))
            }
        }
    }

    /// What was granted a moment ago counts: a refusal is one only in the newest state.
    pub(super) async fn decide(
        &self,
        user: &User,
        request: &Request<'_>,
    ) -> Result<Decision, Status> {
        let decision = self.authorizers.decide(user, request);
        if decision.allows() {
            return Ok(decision);
        }
        self.hub.fresh().await?;
        Ok(self.authorizers.decide(user, request))
    }
}

/// The token of `Authorization: Bearer TOKEN`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim()).filter(|token| !token.is_empty())
}

fn is_open(request: &Request<'_>) -> bool {
    matches!(request, Request::Path { path, .. } if OPEN.contains(&path.trim_end_matches('/')))
}
