//! The latest requests of service accounts that were denied, for `skiff why`. They are only in this
//! server's memory.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_proto::model::DeniedRequest;

use super::{Attributes, Authorizers, Request};
use crate::authn::impersonation::{account, account_groups, account_user};
use crate::authn::{AUTHENTICATED, User};

const MAX_DENIALS: usize = 256;
const MAX_PER_ACCOUNT: usize = 8;
const MAX_FIELD_BYTES: usize = 400;
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";

/// Each has the user's name. The latest is first.
#[derive(Default)]
pub struct Denials(Mutex<VecDeque<(String, DeniedRequest, Instant)>>);

impl Denials {
    pub fn record(&self, user: &User, request: &Request<'_>) {
        let (Some(_), Request::Resource(of)) = (account(&user.name), request) else { return };
        let pod = user.extra.get(POD_UID).and_then(|uids| uids.first()).map_or("", |uid| uid);
        let fields = [of.verb, of.group, of.resource, of.subresource, of.namespace, of.name, pod];
        if fields.iter().chain([&&*user.name]).any(|field| field.len() > MAX_FIELD_BYTES) {
            return;
        }
        let [verb, group, resource, subresource, namespace, name, pod] = fields.map(str::to_owned);
        let denied = DeniedRequest {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name,
            pod,
            age_seconds: 0,
        };
        let (mut all, mut own) = (self.0.lock(), 0);
        all.retain(|(name, known, _)| {
            own += usize::from(*name == user.name && *known != denied);
            *name != user.name || (*known != denied && own < MAX_PER_ACCOUNT)
        });
        all.truncate(MAX_DENIALS - 1);
        all.push_front((user.name.clone(), denied, Instant::now()));
    }

    /// The subresource `denials` of a service account. It omits what has been allowed since.
    pub fn of(&self, authorizers: &Authorizers, namespace: &str, name: &str) -> Value {
        let groups = [account_groups(namespace), vec![AUTHENTICATED.to_owned()]].concat();
        let user = User { name: account_user(namespace, name), groups, ..User::default() };
        let is_denied = |denied: &DeniedRequest| {
            let DeniedRequest { verb, group, resource, subresource, namespace, name, .. } = denied;
            let of =
                Attributes { verb, group, resource, subresource, namespace, name, fields: &[] };
            !authorizers.decide(&user, &Request::Resource(of)).allows()
        };
        let all = self.0.lock();
        let own = all.iter().filter(|(name, denied, _)| *name == user.name && is_denied(denied));
        let requests = own.map(|(_, denied, at)| DeniedRequest {
            age_seconds: at.elapsed().as_secs(),
            ..denied.clone()
        });
        json!({
            "apiVersion": "skiff.dev/v1",
            "kind": "Denials",
            "metadata": {"namespace": namespace, "name": name},
            "requests": requests.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_account_cannot_displace_the_others() {
        let denials = Denials::default();
        let deny = |account: &str, name: &str| {
            let request = Request::Resource(Attributes { name, ..Attributes::default() });
            denials.record(&User::new(&account_user("shop", account), &[]), &request);
        };
        let count = |account| {
            denials.of(&Authorizers(Vec::new()), "shop", account)["requests"]
                .as_array()
                .map(Vec::len)
        };
        (0..2).for_each(|_| deny("quiet", "a"));
        (0..1000).for_each(|number| deny("noisy", &number.to_string()));
        assert_eq!((count("quiet"), count("noisy")), (Some(1), Some(MAX_PER_ACCOUNT)));
        (0..MAX_DENIALS).for_each(|number| deny(&number.to_string(), "a"));
        assert_eq!(count("quiet"), Some(0));
    }
}
