//! Tokens of service accounts: signed by this cluster, read by everybody who knows its public
//! key. What a token says is checked here; whether what it is bound to is still there,
//! `Authenticators::token_user` sees.

pub mod jwt;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::impersonation::{account, account_groups, account_user};
use super::{AUTHENTICATED, User};
use jwt::Key;

/// Clocks of several servers may differ by so much.
const LEEWAY_SECONDS: i64 = 60;
/// Tokens whose signature is known to be good: a pod sends the same one with each request.
const MAX_VERIFIED: usize = 1024;

/// What a token says, in upstream's claims.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    #[serde(deserialize_with = "one_or_many")]
    pub aud: Vec<String>,
    /// Unix seconds, as all of its times.
    pub exp: i64,
    pub iat: i64,
    pub iss: String,
    #[serde(default)]
    pub jti: String,
    #[serde(rename = "kubernetes.io")]
    pub kubernetes: Bound,
    pub nbf: i64,
    pub sub: String,
}

/// What the token is good for, and no longer than that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bound {
    pub namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Reference>,
    pub serviceaccount: Reference,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub uid: String,
}

/// The authority that signs tokens, and knows its own.
pub struct Issuer {
    /// `https://kubernetes.default.svc.cluster.local`: the issuer, and the audience that the API
    /// itself is.
    pub url: String,
    key: Key,
    verified: Mutex<HashMap<Box<str>, Arc<Claims>>>,
}

impl Issuer {
    /// `key_pem`: of the curve P-256, as PKCS#8.
    pub fn new(url: String, key_pem: &str) -> Result<Self, String> {
        let key = Key::from_pem(key_pem)?;
        Ok(Self { url, key, verified: Mutex::default() })
    }

    pub fn sign(&self, claims: &Claims) -> Result<String, String> {
        self.key.sign(&serde_json::to_vec(claims).map_err(|e| e.to_string())?)
    }

    /// What the token says, if it is ours, of now, and for one of these audiences; with it those
    /// that it is for.
    pub fn read(
        &self,
        token: &str,
        audiences: &[String],
        now: i64,
    ) -> Result<(Arc<Claims>, Vec<String>), String> {
        let claims = self.verify(token)?;
        if claims.exp <= now - LEEWAY_SECONDS {
            return Err("service account token has expired".to_owned());
        }
        if claims.nbf > now + LEEWAY_SECONDS {
            return Err("service account token is not valid yet".to_owned());
        }
        let meant: Vec<String> =
            audiences.iter().filter(|wanted| claims.aud.contains(wanted)).cloned().collect();
        if meant.is_empty() {
            return Err(format!(
                "token audiences {:?} is invalid for the target audiences {audiences:?}",
                claims.aud
            ));
        }
        Ok((claims, meant))
    }

    fn verify(&self, token: &str) -> Result<Arc<Claims>, String> {
        let known = || self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(claims) = known().get(token) {
            return Ok(claims.clone());
        }
        let claims: Claims = serde_json::from_slice(&self.key.verify(token)?)
            .map_err(|why| format!("the claims cannot be read: {why}"))?;
        if claims.iss != self.url {
            return Err(format!("the token has an unexpected issuer, {:?}", claims.iss));
        }
        let claims = Arc::new(claims);
        let mut verified = known();
        if verified.len() >= MAX_VERIFIED {
            verified.clear();
        }
        verified.insert(token.into(), claims.clone());
        Ok(claims)
    }

    /// The public key, for who wants to check tokens without asking: `/openid/v1/jwks`.
    pub fn jwks(&self) -> Value {
        json!({"keys": [self.key.public_jwk()]})
    }

    /// `/.well-known/openid-configuration`; `server` is where this API is reached.
    pub fn configuration(&self, server: &str) -> Value {
        json!({
            "issuer": self.url,
            "jwks_uri": format!("{server}/openid/v1/jwks"),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [jwt::ALGORITHM],
        })
    }
}

impl Claims {
    /// Namespace and name of the account; an error if the claims do not agree about it.
    pub fn account(&self) -> Result<(&str, &str), String> {
        let Bound { namespace, serviceaccount, .. } = &self.kubernetes;
        match account(&self.sub) {
            Some(said) if said == (namespace.as_str(), serviceaccount.name.as_str()) => Ok(said),
            _ => Err("the subject of the token is not its service account".to_owned()),
        }
    }

    pub fn user(&self) -> User {
        let Bound { namespace, node, pod, serviceaccount, .. } = &self.kubernetes;
        let mut extra = BTreeMap::new();
        let mut tell = |key: &str, value: &str| {
            extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
        };
        if !self.jti.is_empty() {
            tell("credential-id", &format!("JTI={}", self.jti));
        }
        for (what, reference) in [("node", node), ("pod", pod)] {
            if let Some(Reference { name, uid }) = reference {
                tell(&format!("{what}-name"), name);
                tell(&format!("{what}-uid"), uid);
            }
        }
        let mut groups = account_groups(namespace);
        groups.push(AUTHENTICATED.to_owned());
        User {
            name: account_user(namespace, &serviceaccount.name),
            uid: serviceaccount.uid.clone(),
            groups,
            extra,
        }
    }
}

/// An audience may stand alone.
fn one_or_many<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audience {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Audience::deserialize(from)? {
        Audience::One(one) => vec![one],
        Audience::Many(many) => many,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issuer(url: &str) -> Issuer {
        Issuer::new(url.to_owned(), &jwt::tests::key()).expect("a key")
    }

    fn claims() -> Claims {
        let reference = |name: &str| Reference { name: name.into(), uid: format!("uid-{name}") };
        Claims {
            aud: vec!["api".into()],
            exp: 5000,
            iat: 1000,
            nbf: 1000,
            iss: "us".into(),
            jti: "j".into(),
            sub: "system:serviceaccount:web:bot".into(),
            kubernetes: Bound {
                namespace: "web".into(),
                pod: Some(reference("a")),
                serviceaccount: reference("bot"),
                ..Bound::default()
            },
        }
    }

    #[test]
    fn a_token_is_good_for_its_time_and_its_audience() {
        let us = issuer("us");
        let token = us.sign(&claims()).expect("signs");
        let read = |now, audience: &str| {
            us.read(&token, &["x".into(), audience.into()], now).map(|(_, meant)| meant)
        };
        assert_eq!(read(1000, "api"), Ok(vec!["api".to_owned()]));
        assert_eq!(read(5059, "api"), Ok(vec!["api".to_owned()]));
        assert!(read(5060, "api").expect_err("late").contains("expired"));
        assert!(read(900, "api").expect_err("early").contains("not valid yet"));
        assert!(read(1000, "vault").expect_err("not meant").contains("audiences"));
        // Another authority's, and one of ours that calls itself another.
        assert!(issuer("us").read(&token, &["api".into()], 1000).is_err());
        let lies = us.sign(&Claims { iss: "them".into(), ..claims() }).expect("signs");
        assert!(us.read(&lies, &["api".into()], 1000).expect_err("lies").contains("issuer"));
    }

    #[test]
    fn a_token_names_its_account_and_what_it_is_bound_to() {
        let user = claims().user();
        assert_eq!(user.name, "system:serviceaccount:web:bot");
        assert!(user.in_group("system:serviceaccounts:web") && user.in_group(AUTHENTICATED));
        assert_eq!(user.extra["authentication.kubernetes.io/pod-name"], ["a"]);
        assert_eq!(claims().account(), Ok(("web", "bot")));
        let other = Claims { sub: "system:serviceaccount:web:admin".into(), ..claims() };
        assert!(other.account().is_err());
    }
}
