//! Tells load balancers whether this node has endpoints of a Service that is served only where it has some, at the
//! Service's `healthCheckNodePort`. Status, headers and body are kube-proxy's.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Response, StatusCode};
use skiff_client::Cache;
use skiff_client::event::Recorder;
use skiff_kit::backoff::Backoff;
use skiff_kit::health;
use skiff_proto::ObjectKey;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::model::ServiceInfo;
use crate::model::table::HealthChecks;

/// Before a port that somebody else has is tried again.
const LISTEN_AGAIN_FIRST: Duration = Duration::from_millis(100);
const LISTEN_AGAIN_LAST: Duration = Duration::from_secs(30);

pub struct HealthCheckServer {
    recorder: Recorder,
    services: Arc<Cache<ServiceInfo>>,
    /// Whether the rules are as they should be.
    healthy: Arc<AtomicBool>,
    open: HashMap<u16, Open>,
}

struct Open {
    check: Arc<Check>,
    task: JoinHandle<()>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl HealthCheckServer {
    pub fn new(recorder: Recorder, services: Arc<Cache<ServiceInfo>>) -> HealthCheckServer {
        let healthy = Arc::new(AtomicBool::new(true));
        HealthCheckServer { recorder, services, healthy, open: HashMap::new() }
    }

    /// Tells this from now on. Must be called within a tokio runtime.
    pub fn follow(&mut self, wanted: HealthChecks, healthy: bool) {
        self.healthy.store(healthy, Ordering::Relaxed);
        let is_wanted = |port: &u16, open: &mut Open| {
            wanted.get(port).is_some_and(|(service, _)| *service == open.check.service)
        };
        self.open.retain(is_wanted);
        for (port, (service, endpoints)) in wanted {
            if let Some(open) = self.open.get(&port) {
                open.check.endpoints.store(endpoints, Ordering::Relaxed);
                continue;
            }
            let (endpoints, healthy) = (AtomicUsize::new(endpoints), self.healthy.clone());
            let check = Arc::new(Check { service, endpoints, healthy });
            let task = skiff_kit::spawn(serve(port, check.clone(), self.teller(&check.service)));
            self.open.insert(port, Open { check, task });
        }
    }

    fn teller(&self, service: &ObjectKey) -> impl Fn(String) + Send + 'static {
        let (recorder, services, key) =
            (self.recorder.clone(), self.services.clone(), service.clone());
        move |why| {
            if let Some(entry) = services.get_key(&key) {
                let about = entry.value.reference(&key);
                recorder.warning(&about, "FailedToStartServiceHealthcheck", why);
            }
        }
    }
}

/// What is told of one Service.
struct Check {
    service: ObjectKey,
    endpoints: AtomicUsize,
    healthy: Arc<AtomicBool>,
}

impl Check {
    fn answer(&self) -> Response<String> {
        let (endpoints, healthy) =
            (self.endpoints.load(Ordering::Relaxed), self.healthy.load(Ordering::Relaxed));
        let ObjectKey { namespace, name } = &self.service;
        let body = format!(
            "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\
             \t\"localEndpoints\": {endpoints},\n\t\"serviceProxyHealthy\": {healthy}\n}}"
        );
        let status = match healthy && endpoints > 0 {
            true => StatusCode::OK,
            false => StatusCode::SERVICE_UNAVAILABLE,
        };
        let mut response = health::text(status, body);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert("x-load-balancing-endpoint-weight", endpoints.into());
        response
    }
}

/// Answers until its task is aborted.
async fn serve(port: u16, check: Arc<Check>, tell: impl Fn(String)) {
    let (mut backoff, mut failures) = (Backoff::new(LISTEN_AGAIN_FIRST, LISTEN_AGAIN_LAST), 0);
    let listener = loop {
        match listen(port).await {
            Ok(listener) => break listener,
            Err(error) => {
                failures += 1;
                // At first it may be the Service before this one, which is letting go.
                if failures == 2 {
                    tell(format!("cannot listen on healthCheckNodePort {port}: {error}"));
                }
            }
        }
        sleep(backoff.next()).await;
    };
    health::serve("healthCheckNodePort", listener, move |_, _| check.answer()).await;
}

/// At every address of the node, of both families where the kernel has both.
async fn listen(port: u16) -> io::Result<TcpListener> {
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_endpoints_is_not_to_be_used() {
        let check = |endpoints, healthy| Check {
            service: ObjectKey::new("shop", "web"),
            endpoints: AtomicUsize::new(endpoints),
            healthy: Arc::new(AtomicBool::new(healthy)),
        };
        for (endpoints, healthy, status) in [(2, true, "200"), (0, true, "503"), (2, false, "503")]
        {
            let answer = check(endpoints, healthy).answer();
            assert_eq!(answer.status().as_str(), status);
            let told: serde_json::Value = serde_json::from_str(answer.body()).unwrap();
            assert_eq!(told["service"]["name"], "web");
            assert_eq!(told["localEndpoints"], endpoints);
            assert_eq!(told["serviceProxyHealthy"], healthy);
        }
    }
}
