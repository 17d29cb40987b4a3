//! Bearer tokens of external OpenID Connect issuers.

use std::sync::Arc;

use super::{Answer, Authenticated, Authenticator, Authenticators, Credentials};

pub struct OidcToken;

impl Authenticator for OidcToken {
    fn authenticate<'a>(&self, state: &'a Authenticators, shown: Credentials<'a>) -> Answer<'a> {
        let (Some(oidc), Some(token)) = (&state.oidc, shown.bearer_token) else {
            return Answer::NoOpinion;
        };
        // These tokens are valid for the API server only, whatever their `aud` claim says.
        let audience = state.issuer.as_ref().map(|issuer| &issuer.url);
        if !shown.audiences.is_empty() && audience.is_none_or(|own| !shown.audiences.contains(own))
        {
            return Answer::NoOpinion;
        }
        let Some(issuer) = oidc.issuer_of(token) else { return Answer::NoOpinion };
        Answer::Check(Box::pin(async move {
            let user = issuer.authenticate(token).await.map_err(|e| format!("oidc: {e}"))?;
            let audiences = audience.into_iter().cloned().collect();
            Ok(Authenticated { user: Arc::new(user), audiences })
        }))
    }
}
