//! What would become of a request, asked of the ingress as it serves now: for `skiff trace`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::SystemTime;

use http::header::LOCATION;
use http::{Response, Uri};
use skiff_proto::model::TracedIngress;

use crate::annotations::Protocol;
use crate::certificates::Certificates;
use crate::metrics::Metrics;
use crate::proxy::body::ResponseBody;
use crate::proxy::headers::Client;
use crate::proxy::stopped;
use crate::route::Route;
use crate::routes::Routes;
use crate::server::Server;

/// Says nothing until an ingress serves that was given a clone of it.
#[derive(Clone, Default)]
pub struct Inspector(Arc<RwLock<Option<Serving>>>);

impl fmt::Debug for Inspector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inspector")
    }
}

#[derive(Clone)]
struct Serving {
    routes: Arc<Routes>,
    metrics: Arc<Metrics>,
    certificates: Option<Arc<Certificates>>,
    ports: Vec<u16>,
    tls_ports: Vec<u16>,
}

impl Inspector {
    pub fn attach(&self, server: &Server, routes: &Arc<Routes>, metrics: &Arc<Metrics>) {
        let ports = |addrs: &[SocketAddr]| addrs.iter().map(SocketAddr::port).collect();
        let serving = Serving {
            routes: routes.clone(),
            metrics: metrics.clone(),
            certificates: server.certificates(),
            ports: ports(server.local_addrs()),
            tls_ports: ports(server.tls_addrs()),
        };
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(serving);
    }

    /// The text of the ingress's `/metrics`, or `None` if no ingress is running.
    pub fn metrics(&self) -> Option<String> {
        let serving = self.0.read().unwrap_or_else(PoisonError::into_inner).clone()?;
        Some(serving.metrics.render())
    }

    /// None: no ingress serves the port of the URL by its scheme.
    pub fn ask(&self, url: &str, client: IpAddr) -> Option<TracedIngress> {
        let serving = self.0.read().unwrap_or_else(PoisonError::into_inner).clone()?;
        let uri: Uri = url.parse().ok()?;
        let is_https = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let ports = if is_https { &serving.tls_ports } else { &serving.ports };
        ports.contains(&port).then(|| serving.tell(&uri, &Client::new(client, port, is_https)))
    }
}

impl Serving {
    fn tell(&self, uri: &Uri, client: &Client) -> TracedIngress {
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let mut told = TracedIngress::default();
        if let Some(known) = self.certificates.as_ref().filter(|_| client.is_secure()) {
            let name = uri.host().unwrap_or_default();
            told.certificate = known.whose(name).into();
            told.certificate_fault = known.fault(name, SystemTime::now()).unwrap_or_default();
        }
        let (_, table) = self.routes.load();
        let Some(route) = table.find(host, uri.path()) else { return told };
        told.ingress = route.ingress.to_string();
        let mut led_to: &Route = route;
        if let Some(canary) = &route.canary {
            told.canary = canary.route.ingress.to_string();
            told.canary_service.clone_from(&canary.route.target.service);
            told.canary_port = canary.route.target.port();
            told.canary_percent = canary.percent();
            if told.canary_percent == 100 {
                led_to = &canary.route;
            }
        }
        told.service.clone_from(&led_to.target.service);
        told.port = led_to.target.port();
        told.protocol = match led_to.protocol(&led_to.target.backing(), client) {
            Protocol::Http => "",
            Protocol::Https => "HTTPS",
            Protocol::H2c => "HTTP/2 without TLS",
            Protocol::H2 => "HTTP/2 over TLS",
        }
        .into();
        told.checks_client = route.policy.allowed.is_some() || !route.policy.denied.is_empty();
        let stopped = stopped(self.tls_ports.first().copied(), client, host, route, uri, 0);
        told.answer = stopped.map_or(String::new(), |answer| in_words(route, client, &answer));
        told
    }
}

fn in_words(route: &Route, client: &Client, response: &Response<ResponseBody>) -> String {
    let status = response.status();
    let url = response.headers().get(LOCATION).and_then(|url| url.to_str().ok());
    match (url, route.policy.closed) {
        (Some(url), _) => format!("{status}, to {url}"),
        (None, Some(why)) => format!("{status}, because {why}"),
        (None, None) if !route.policy.admits(client.ip) => {
            format!("{status}, because client address {} is not allowed", client.ip)
        }
        (None, None) => status.to_string(),
    }
}
