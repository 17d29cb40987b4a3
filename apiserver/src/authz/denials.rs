//! The latest requests of service accounts that were denied, for `skiff why`. They are only in this
//! server's memory.

use std::time::Instant;

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_kit::fair;
use skiff_proto::model::DeniedRequest;

use super::{Attributes, Authorizers, Request};
use crate::authn::impersonation::{account, account_groups, account_user};
use crate::authn::{AUTHENTICATED, User};

const MAX_DENIALS: usize = 256;
const MAX_PER_ACCOUNT: usize = 8;
const MAX_FIELD_BYTES: usize = 400;
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";

struct Denial {
    namespace: String,
    /// It differs for an account that was created again.
    account_uid: String,
    request: DeniedRequest,
    at: Instant,
}

/// The latest is last.
#[derive(Default)]
pub struct Denials(Mutex<Vec<Denial>>);

impl Denials {
    pub fn record(&self, user: &User, account_uid: &str, request: &Request<'_>) {
        let (Some((home, _)), Request::Resource(of)) = (account(&user.name), request) else {
            return;
        };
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
        let mut all = self.0.lock();
        let is_own = |known: &Denial| known.account_uid == account_uid;
        all.retain(|known| !is_own(known) || known.request != denied);
        if all.iter().filter(|known| is_own(known)).count() >= MAX_PER_ACCOUNT
            && let Some(oldest) = all.iter().position(is_own)
        {
            all.remove(oldest);
        }
        all.push(Denial {
            namespace: home.to_owned(),
            account_uid: account_uid.to_owned(),
            request: denied,
            at: Instant::now(),
        });
        let records = all.iter().map(|known| fair::Record {
            tenant: &known.namespace,
            source: &known.account_uid,
            bytes: 1,
        });
        let excess = fair::excess(&Vec::from_iter(records), MAX_DENIALS);
        if let Some(position) = excess.first() {
            all.remove(*position);
        }
    }

    /// The subresource `denials` of a service account. It omits what has been allowed since.
    pub fn of(&self, authorizers: &Authorizers, namespace: &str, name: &str, uid: &str) -> Value {
        let groups = [account_groups(namespace), vec![AUTHENTICATED.to_owned()]].concat();
        let user = User { name: account_user(namespace, name), groups, ..User::default() };
        let is_denied = |denied: &DeniedRequest| {
            let DeniedRequest { verb, group, resource, subresource, namespace, name, .. } = denied;
            let of =
                Attributes { verb, group, resource, subresource, namespace, name, fields: &[] };
            !authorizers.decide(&user, &Request::Resource(of)).allows()
        };
        let all = self.0.lock();
        let own = all.iter().rev().filter(|known| known.account_uid == uid);
        let requests = own.filter(|known| is_denied(&known.request)).map(|known| DeniedRequest {
            age_seconds: known.at.elapsed().as_secs(),
            ..known.request.clone()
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
    fn neither_an_account_nor_a_namespace_displaces_the_others() {
        let denials = Denials::default();
        let deny = |namespace: &str, account: &str, name: &str| {
            let request = Request::Resource(Attributes { name, ..Attributes::default() });
            denials.record(&User::new(&account_user(namespace, account), &[]), account, &request);
        };
        let count = |account| {
            let found = denials.of(&Authorizers(Vec::new()), "shop", account, account);
            found["requests"].as_array().map(Vec::len)
        };
        (0..2).for_each(|_| deny("shop", "quiet", "a"));
        (0..1000).for_each(|number| deny("shop", "noisy", &number.to_string()));
        (0..2 * MAX_DENIALS).for_each(|number| deny("bank", &number.to_string(), "a"));
        assert_eq!((count("quiet"), count("noisy")), (Some(1), Some(MAX_PER_ACCOUNT)));
        assert_eq!(denials.0.lock().len(), MAX_DENIALS);
    }
}
