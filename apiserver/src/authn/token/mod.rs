//! Tokens of service accounts: signed by this cluster, read by everybody who knows its public
//! key. What a token says is checked here; whether what it is bound to is still there,
//! `Authenticators::token_user` sees.

mod issuer;
pub mod jwt;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::issuer::{Issuer, Options};
use super::impersonation::{account, account_groups, account_user};
use super::{AUTHENTICATED, User};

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
    /// When an extended token would have expired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub uid: String,
}

/// The longest lifetime of a token, which the controller requests for Secrets.
pub const MAX_SECONDS: i64 = 1 << 32;

impl Claims {
    pub fn is_lasting(&self) -> bool {
        self.exp.saturating_sub(self.iat) >= MAX_SECONDS
    }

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
                // A pod can be bound to a node that does not exist.
                if !uid.is_empty() {
                    tell(&format!("{what}-uid"), uid);
                }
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
