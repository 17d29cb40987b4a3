//! Acting as somebody else: what the headers `Impersonate-*` ask for, what the user must be
//! allowed for it, and who comes of it. Names and meaning are upstream's. Pure.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use skiff_proto::Status;
use skiff_proto::status::reason;
use tonic::metadata::MetadataMap;

use super::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, User};
use crate::attributes::Attributes;

const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA: &str = "impersonate-extra-";
const ACCOUNT: &str = "system:serviceaccount:";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// Who is asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Impersonation {
    user: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
}

impl Impersonation {
    /// `None`: the request speaks for its own user.
    pub fn read(headers: &HeaderMap) -> Result<Option<Self>, Status> {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let one = |name| headers.get(name).map(text).unwrap_or_default();
        let groups = headers.get_all(GROUP).iter().map(text).collect();
        let mut wanted = Self { user: one(USER), uid: one(UID), groups, extra: BTreeMap::new() };
        // Nearly every request: none of it is there, and the other headers need no look.
        if headers.len() > 1 {
            for (name, value) in headers {
                if let Some(key) = name.as_str().strip_prefix(EXTRA) {
                    let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
                    wanted.extra.entry(key).or_default().push(text(value));
                }
            }
        }
        if wanted == Self::default() {
            return Ok(None);
        }
        if wanted.user.is_empty() {
            let why = "requested groups, a uid or extras without impersonating a user";
            return Err(Status::bad_request(why));
        }
        Ok(Some(wanted))
    }

    /// What the speaker must be allowed, each by itself.
    pub fn permissions(&self) -> Vec<Attributes<'_>> {
        let verb = "impersonate";
        let core = |resource, name| Attributes { verb, resource, name, ..Attributes::default() };
        let beside = |resource, subresource, name| Attributes {
            group: AUTHENTICATION,
            subresource,
            ..core(resource, name)
        };
        let mut needed = vec![match account(&self.user) {
            Some((namespace, name)) => Attributes { namespace, ..core("serviceaccounts", name) },
            None => core("users", &self.user),
        }];
        if !self.uid.is_empty() {
            needed.push(beside("uids", "", &self.uid));
        }
        needed.extend(self.groups.iter().map(|group| core("groups", group)));
        for (key, values) in &self.extra {
            needed.extend(values.iter().map(|value| beside("userextras", key, value)));
        }
        needed
    }

    /// Who speaks from now on.
    pub fn into_user(self) -> User {
        let Self { user: name, uid, mut groups, extra } = self;
        if groups.is_empty()
            && let Some((namespace, _)) = account(&name)
        {
            groups = account_groups(namespace);
        }
        let known = |groups: &[String], group: &str| groups.iter().any(|g| g == group);
        let everybody = if name == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
        if !known(&groups, AUTHENTICATED) && !known(&groups, UNAUTHENTICATED) {
            groups.push(everybody.to_owned());
        }
        User { name, uid, groups, extra }
    }
}

/// Rejects impersonation for a gRPC call whose effect outlasts the permission to impersonate, such
/// as issuing a certificate.
pub fn reject(metadata: &MetadataMap, action: &str) -> Result<(), Status> {
    if !metadata.contains_key(USER) {
        return Ok(());
    }
    Err(Status::new(reason::FORBIDDEN, format!("an impersonated user cannot {action}")))
}

/// Namespace and name of a service account, by its user's name.
pub fn account(user: &str) -> Option<(&str, &str)> {
    user.strip_prefix(ACCOUNT)?
        .split_once(':')
        .filter(|(ns, name)| !ns.is_empty() && !name.is_empty() && !name.contains(':'))
}

/// `system:serviceaccount:default:builder`
pub fn account_user(namespace: &str, name: &str) -> String {
    format!("{ACCOUNT}{namespace}:{name}")
}

/// The groups that every service account of a namespace is in.
pub fn account_groups(namespace: &str) -> Vec<String> {
    vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in list {
            headers.append(*name, HeaderValue::from_str(value).expect("a value"));
        }
        headers
    }

    fn check(list: &[(&'static str, &str)], needs: &[&str], groups: &[&str]) {
        let wanted = Impersonation::read(&headers(list)).expect("reads").expect("somebody");
        let shown = |a: &Attributes<'_>| {
            [a.group, a.resource, a.subresource, a.namespace, a.name].join("|")
        };
        assert_eq!(wanted.permissions().iter().map(shown).collect::<Vec<_>>(), needs);
        assert_eq!(wanted.into_user().groups, groups);
    }

    #[test]
    fn each_part_of_an_identity_needs_its_own_permission() {
        check(&[(USER, "jane")], &["|users|||jane"], &[AUTHENTICATED]);
        check(
            &[(USER, "jane"), (GROUP, "dev"), (GROUP, "ops"), (UID, "7")],
            &["|users|||jane", "authentication.k8s.io|uids|||7", "|groups|||dev", "|groups|||ops"],
            &["dev", "ops", AUTHENTICATED],
        );
        check(
            &[(USER, "system:serviceaccount:web:bot"), ("impersonate-extra-a%2fb", "x")],
            &["|serviceaccounts||web|bot", "authentication.k8s.io|userextras|a/b||x"],
            &["system:serviceaccounts", "system:serviceaccounts:web", AUTHENTICATED],
        );
        check(&[(USER, ANONYMOUS)], &["|users|||system:anonymous"], &[UNAUTHENTICATED]);
    }

    #[test]
    fn nobody_is_asked_for_or_half_of_somebody() {
        let plain = headers(&[("user-agent", "x"), ("accept", "y")]);
        assert_eq!(Impersonation::read(&plain), Ok(None));
        let half = Impersonation::read(&headers(&[(GROUP, "system:masters")]));
        assert_eq!(half.expect_err("refused").code, 400);
    }
}
