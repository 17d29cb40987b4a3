//! The hops inside a node's ingress: the Gateway, TLS, the Ingress rule or route, and authentication.

use std::net::IpAddr;

use skiff_proto::model::{Ingress, TracedIngress};

use super::backends::{self, Behind, not_forwarded, owner, share};
use super::gateway;
use super::ingress::{Found, host_mismatch};
use super::story::{Hop, Story};
use super::target::Url;
use super::world::World;

/// What the Ingress objects suggest. The node's ingress may decide otherwise.
#[derive(Default)]
pub struct Expected<'a> {
    pub ingresses: &'a [Ingress],
    pub found: Option<Found<'a>>,
    /// Why each of the other rules does not match.
    pub others: Vec<String>,
    /// The main backend, if it has been traced already.
    pub behind: Option<Behind>,
}

/// Traces a request that the ingress of `node` has accepted.
pub async fn trace(
    world: &World,
    url: &Url,
    node: &str,
    live: &TracedIngress,
    expected: Expected<'_>,
    story: &mut Story,
) {
    let Expected { ingresses, found, others, behind } = expected;
    let object = gateway::get(world, live).await;
    let secret = match live.gateway.is_empty() {
        true => secret(ingresses, &url.host),
        false => gateway::secrets(&object, gateway::listener_name(live)),
    };
    if !gateway::enter(url, live, &object, story) || !handshake(url, live, secret, story) {
        return;
    }
    if live.ingress.is_empty() {
        return gateway::unmatched(url, live, &gateway::routes(world).await, others, story);
    }
    let is_served = |found: &Found<'_>| {
        let metadata = &found.ingress.metadata;
        live.kind.is_empty() && live.ingress == format!("{}/{}", metadata.namespace, metadata.name)
    };
    let found = found.filter(|found| is_served(found) && !live.passthrough);
    story.push(rule(url, live, found, others));
    if !live.answer.is_empty() {
        return story.fail(not_forwarded(live, &live.answer));
    }
    let credentials = live.credentials.join(" and ");
    if !credentials.is_empty() {
        story.push(Hop::new("authentication", "Authentication", format!("needs {credentials}")));
    }
    backends::trace(world, node, live, behind, story).await;
    if !story.reached {
        return;
    }
    if !credentials.is_empty() {
        story.conclusion += &format!("; the request needs {credentials}");
    }
    if url.is_https && live.passthrough {
        story.conclusion += "; TLS is passed through, so the pod must terminate it";
    }
    if live.certificate == "node" && url.host.parse::<IpAddr>().is_err() {
        story.conclusion += &format!(
            "; the certificate is not valid for {}, so clients that verify it reject it",
            url.host
        );
    }
}

/// Adds the hop of TLS. False if the trace ends there.
fn handshake(url: &Url, live: &TracedIngress, secret: Option<String>, story: &mut Story) -> bool {
    if url.is_https {
        story.push(certificate(&url.host, live, secret));
    }
    let fault = &live.certificate_fault;
    if !fault.is_empty() {
        story.fail(format!("The certificate for {} {fault}: clients reject it", url.host));
    }
    fault.is_empty()
}

/// The Secret that an Ingress names for a host.
fn secret(ingresses: &[Ingress], host: &str) -> Option<String> {
    let covers = |known: &String| match known.strip_prefix("*.") {
        Some(rest) => host.split_once('.').is_some_and(|(_, of)| of == rest),
        None => known == host,
    };
    ingresses.iter().find_map(|ingress| {
        let tls = ingress.spec.tls.iter().find(|tls| tls.hosts.iter().any(covers))?;
        let secret = Some(&tls.secret_name).filter(|secret| !secret.is_empty())?;
        Some(format!("Secret {}/{secret}", ingress.metadata.namespace))
    })
}

/// Says which certificate the client gets, and why that is not the one in `secret`.
fn certificate(host: &str, live: &TracedIngress, secret: Option<String>) -> Hop {
    let hop = |object: &str, says: String| Hop::new("certificate", object, says);
    let hop = match &*live.certificate {
        _ if live.passthrough => {
            return hop("TLS passthrough", "the pod presents its own certificate".to_owned());
        }
        "Secret" => {
            let comma = if live.certificate_fault.is_empty() { "" } else { ", " };
            let says = format!("for {host}{comma}{}", live.certificate_fault);
            return hop(secret.as_deref().unwrap_or("TLS Secret"), says);
        }
        "cluster" => hop("Default certificate", format!("issued for {host} by the cluster CA")),
        _ => hop("Node certificate", format!("not valid for {host}")),
    };
    hop.with(secret.map(|secret| {
        format!("{secret} is referenced but not used: see the Events for the reason")
    }))
}

/// The hop of the Ingress rule or the route that matches.
fn rule(url: &Url, live: &TracedIngress, found: Option<Found<'_>>, others: Vec<String>) -> Hop {
    // The reasons for skipping the other rules only hold if the expected one matches.
    let (says, others) = match found {
        Some(found) => (found.rule, others),
        None => (format!("matches {}{}", url.host, url.path), Vec::new()),
    };
    let other_host = host_mismatch(&url.host);
    let others = others.iter().filter(|other| !other.ends_with(&other_host));
    let canary = Some(&live.canary).filter(|other| !other.is_empty());
    let canary_share = match live.canary_percent {
        0 => "only requests with its header or cookie".to_owned(),
        percent => format!("{percent}% of the requests"),
    };
    let stage = if live.kind.is_empty() { "ingress" } else { "gateway-route" };
    Hop::new(stage, owner(live), says)
        .with(live.backends.iter().map(|to| format!("{} (weight {})", share(live, to), to.weight)))
        .with(canary.map(|other| format!("the canary {other} gets {canary_share}")))
        .with(others.map(|other| format!("skipped {other}")))
}

#[cfg(test)]
mod tests {
    use skiff_proto::model::TracedBackend;

    use super::*;

    fn url() -> Url {
        Url { is_https: true, host: "a.test".into(), port: 443, path: "/".into() }
    }

    #[test]
    fn an_expired_certificate_ends_the_trace() {
        let (certificate, certificate_fault) = ("Secret".into(), "expired at noon".into());
        let live = TracedIngress { certificate, certificate_fault, ..TracedIngress::default() };
        let mut story = Story::default();
        assert!(!handshake(&url(), &live, None, &mut story) && !story.hops[0].passes);
        assert_eq!(
            story.conclusion,
            "The certificate for a.test expired at noon: clients reject it"
        );
    }

    #[test]
    fn a_route_lists_the_share_of_each_backend() {
        let backend = |(service, weight): (&str, u32)| TracedBackend {
            service: service.into(),
            port: "80".into(),
            weight,
            ..TracedBackend::default()
        };
        let live = TracedIngress {
            ingress: "shop/web".into(),
            kind: "HTTPRoute".into(),
            backends: [("shop/old", 750), ("shop/new", 249), ("", 1)].map(backend).into(),
            ..TracedIngress::default()
        };
        let hop = rule(&url(), &live, None, Vec::new());
        assert_eq!((&*hop.object, &*hop.says), ("HTTPRoute web", "matches a.test/"));
        assert_eq!(
            hop.details,
            [
                "Service old port 80 gets 75% of the requests (weight 750)",
                "Service new port 80 gets 25% of the requests (weight 249)",
                "an invalid backend gets under 1% of the requests (weight 1)",
            ]
        );
    }
}
