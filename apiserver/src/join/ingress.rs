//! Signs certificates for the ingress of an agent, which does not have the CA's key.

use std::time::Duration;

use skiff_client::{List, ListOptions, Target};
use skiff_kit::pki::Request as Names;
use skiff_kit::pki::signing::{Asked, Usage};
use skiff_proto::grpc::join::{IngressCertificateRequest, IngressCertificateResponse};
use skiff_proto::model::{INGRESS_TLS_LABEL, Ingress, ServedClasses, ends_ingress_tls};
use skiff_proto::reserved_names::ReservedNames;
use skiff_proto::status::reason;
use skiff_proto::{Resource, Status, resource};

use super::JoinHandler;
use crate::authn::{self, User};

/// Clients cannot check these certificates for revocation, so they expire sooner than others.
const MAX_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

impl JoinHandler {
    pub(super) async fn sign_for_ingress(
        &self,
        user: Option<&User>,
        request: &IngressCertificateRequest,
    ) -> Result<IngressCertificateResponse, Status> {
        let forbidden = |message: String| Status::new(reason::FORBIDDEN, message);
        let Some(node) = user.ok_or_else(authn::unauthorized)?.node() else {
            return Err(forbidden("only nodes can request certificates for the ingress".into()));
        };
        let (host, nodes) = (&request.host, self.nodes().await?);
        match nodes.items.iter().find(|object| object.name() == node) {
            Some(object) if ends_ingress_tls(object) => {}
            Some(_) => {
                return Err(forbidden(format!("node {node} is opted out by {INGRESS_TLS_LABEL}")));
            }
            None => return Err(forbidden(format!("node {node} does not exist"))),
        }
        let domain = self.config.settings.get("cluster-domain").map_or("cluster.local", |d| d);
        let mut reserved = ReservedNames::new(domain, &self.config.reserved().0);
        reserved.nodes.extend(nodes.items.iter().map(|object| object.name().to_owned()));
        if reserved.covers(host) {
            return Err(forbidden(format!(
                "{host:?} is reserved for the cluster's own components"
            )));
        }
        if !self.is_ingress_host(host).await? {
            return Err(forbidden(format!(
                "{host:?} is not a host of an Ingress that skiff serves"
            )));
        }
        let csr = Asked::read(&request.csr).map_err(|e| Status::bad_request(e.to_string()))?;
        let (common_name, dns_names) = ("skiff-ingress".into(), vec![host.clone()]);
        let names = Names { common_name, dns_names, ..Names::default() };
        let ca = self.config.ca.borrow().clone();
        let signed = ca.sign(&csr, &names, Usage::Server, self.config.lifetime.min(MAX_LIFETIME));
        let cert_pem = signed.map_err(Status::internal)?;
        tracing::info!(node, host, "issued an ingress certificate");
        Ok(IngressCertificateResponse { cert_pem })
    }

    async fn is_ingress_host(&self, host: &str) -> Result<bool, Status> {
        let classes = self.list(resource::INGRESS_CLASSES).await?;
        let classes: ServedClasses = classes.items.iter().filter_map(|c| c.parse().ok()).collect();
        let ingresses = self.list(resource::INGRESSES).await?;
        let candidates = ingresses.items.iter().filter(|object| object.contains_text(host));
        Ok(candidates
            .filter_map(|object| object.parse::<Ingress>().ok())
            .any(|ingress| classes.serves(&ingress) && ingress.hosts().any(|name| name == host)))
    }

    async fn list(&self, resource: Resource) -> Result<List, Status> {
        self.api.list(&Target::all(&resource, ""), &ListOptions::default()).await
    }
}
