//! What becomes of all claims to one host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skiff_proto::ObjectKey;

use super::{Claim, Role};
use crate::annotations::Policy;
use crate::matcher::{Path, Paths, of_key};
use crate::route::Route;
use crate::told::Told;

/// Its routes, if it has any, and what is wrong. `claims` are in the order of who comes first.
pub(super) fn settle<'c>(
    key: &str,
    claims: impl Iterator<Item = &'c Claim>,
) -> (Option<Paths<Arc<Route>>>, Vec<Told>) {
    let (mut mains, mut canaries, mut twin, mut told) =
        (Vec::new(), BTreeMap::new(), None, Vec::new());
    let mut aliases = Vec::new();
    for claim in claims {
        match &claim.role {
            Role::Main | Role::AppRoot => mains.push(claim),
            Role::Alias(host) => aliases.push((host, &claim.route)),
            Role::Twin => twin = twin.or(Some(claim)),
            Role::Canary => {
                let first = canaries.entry(text(&claim.path)).or_insert(claim);
                if !std::ptr::eq(*first, claim) {
                    told.push(taken(key, &claim.path, &claim.route, &first.route));
                }
            }
        }
    }
    let alias_of = aliases.first().filter(|_| mains.is_empty()).map(|(host, _)| Arc::clone(host));
    for (_, route) in aliases.iter().filter(|(host, _)| alias_of.as_ref() != Some(*host)) {
        let message = format!("server-alias: host {:?} is already in use", of_key(key));
        told.push(event(route, "AnnotationsNotServed", message));
    }
    if mains.is_empty() && alias_of.is_none() {
        mains.extend(twin);
    }
    let has_patterns = mains.iter().any(|claim| matches!(claim.path, Path::Regex(..)));
    let closed = HostClosure::find(key, &mains);
    let routes = mains.iter().enumerate().map(|(index, claim)| {
        let canary = match claim.role {
            Role::Main if !canaries.is_empty() => canaries.remove(text(&claim.path)),
            _ => None,
        };
        let route = match (closed.as_ref().filter(|c| c.covers(index, &claim.route)), canary) {
            (Some(closed), _) => {
                told.push(event(&claim.route, "HostClosed", closed.message.clone()));
                let policy = closed.policy.clone();
                Arc::new(Route { policy, ..claim.route.same_for(&claim.route) })
            }
            (None, Some(canary)) if canary.route.policy.is_enforced_by(&claim.route.policy) => {
                Arc::new(claim.route.with_canary(&canary.route))
            }
            (None, Some(canary)) => {
                let message = "canary: gets no requests, because it has an access restriction \
                               that its main Ingress does not have";
                told.push(event(&canary.route, "AnnotationsNotServed", message.to_owned()));
                claim.route.clone()
            }
            (None, None) => claim.route.clone(),
        };
        match has_patterns {
            true => (claim.path.as_pattern(route.pattern.as_ref()), route),
            false => (claim.path.clone(), route),
        }
    });
    let routes: Vec<_> = routes.collect();
    let is_routed = !routes.is_empty();
    let paths = Paths::new(routes, |path, route, first| told.push(taken(key, path, route, first)));
    told.extend(canaries.into_values().map(|canary| {
        let message = "canary: no other Ingress has all of its hosts and paths".to_owned();
        Told { ingress: ObjectKey::clone(&canary.route.ingress), reason: "CanaryAlone", message }
    }));
    (alias_of.map(Paths::alias_of).or(is_routed.then_some(paths)), told)
}

/// An unsupported restriction on a whole host, such as a client certificate check. It closes the
/// host's other Ingresses, except older ones in other namespaces: a tenant must not be able to take
/// down a host that another tenant had first.
struct HostClosure<'c> {
    /// The position of the oldest claim with such a restriction.
    first: usize,
    namespaces: BTreeSet<&'c str>,
    policy: Arc<Policy>,
    message: String,
}

impl<'c> HostClosure<'c> {
    fn find(key: &str, claims: &[&'c Claim]) -> Option<Self> {
        // A default backend also claims all other hosts, which its annotations are not about.
        let closes = |claim: &Claim| {
            claim.route.policy.closes_host && !(key.is_empty() && matches!(claim.path, Path::Rest))
        };
        let first = claims.iter().position(|claim| closes(claim))?;
        let closing = claims.iter().copied().filter(|claim| closes(claim));
        Some(Self {
            first,
            namespaces: closing.map(|claim| &*claim.route.ingress.namespace).collect(),
            policy: Arc::new(Policy::closed("the host has an unsupported access restriction")),
            message: format!(
                "host {:?} is closed: Ingress {} has an unsupported annotation that may restrict \
                 access to the whole host",
                of_key(key),
                claims[first].route.ingress
            ),
        })
    }

    fn covers(&self, index: usize, route: &Route) -> bool {
        route.policy.closed.is_none()
            && (index > self.first || self.namespaces.contains(&*route.ingress.namespace))
    }
}

fn event(route: &Route, reason: &'static str, message: String) -> Told {
    Told { ingress: ObjectKey::clone(&route.ingress), reason, message }
}

/// A canary finds its path by the text: only one of the two may call it an expression.
fn text(path: &Path) -> &str {
    match path {
        Path::Plain(_, path) | Path::Regex(path, _) => path.trim_end_matches('/'),
        Path::Rest => "*",
    }
}

fn taken(key: &str, path: &Path, route: &Route, first: &Route) -> Told {
    let by = &first.ingress;
    let words = match route.ingress == *by {
        true => "already used by another rule of this Ingress".to_owned(),
        false => format!("already used by the older Ingress {by}"),
    };
    let message = format!("host {:?} path {path:?}: {words}", of_key(key));
    Told { ingress: ObjectKey::clone(&route.ingress), reason: "PathTaken", message }
}
