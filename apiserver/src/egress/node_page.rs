//! Passes on a page that a kubelet serves beside its service.

use http::{Request, Response};
use skiff_client::Target;
use skiff_proto::Status;
use skiff_proto::model::Node;
use skiff_proto::resource::NODES;
use tonic::body::Body;
use tower::ServiceExt;

use super::Egress;
use super::backend::Asked;
use super::kubelet::kubelet_port;

impl Egress {
    /// `target`: the subresource `proxy` of a node. `page`: `/stats/summary`, with its query.
    pub async fn node_page(&self, target: &Target, page: &str) -> Result<Response<Body>, Status> {
        let request = Request::get(page).body(Body::empty());
        let request = request.map_err(|why| Status::bad_request(why.to_string()))?;
        let connection = self.connection(self.node_name(&target.name).await?).await?;
        let answer = connection.oneshot(request).await;
        answer.map_err(|why| Status::unavailable(format!("error trying to reach service: {why}")))
    }

    /// The name in `[SCHEME:]NAME[:PORT]`. The port must be the kubelet's, and the scheme is ignored.
    async fn node_name<'a>(&self, text: &'a str) -> Result<&'a str, Status> {
        let invalid = || Status::bad_request(format!("invalid node request {text:?}"));
        let Asked { name, port, .. } = Asked::parse(text).ok_or_else(invalid)?;
        if port.is_empty() {
            return Ok(name);
        }
        let entry = self.storage.lookup(&NODES, "", name).await?;
        let entry = entry.ok_or_else(|| Status::not_found(&NODES, name))?;
        let node: Node = entry.object.parse().map_err(Status::internal)?;
        let kubelet_port = kubelet_port(&node);
        if port != kubelet_port.to_string() {
            return Err(Status::bad_request(format!(
                "cannot proxy to port {port} of node {name}: only the kubelet's port {kubelet_port} is supported"
            )));
        }
        Ok(name)
    }
}
