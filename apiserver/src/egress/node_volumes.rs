//! `nodes/NAME/volumes`: passes a request of `skiff backup` to a node's kubelet, and streams both bodies.

use futures_util::StreamExt;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, BodyStream, Limited, StreamBody};
use skiff_proto::Status;
use skiff_proto::node::volumes::{self, KUBELET_PATH, Relay};
use skiff_proto::status::with_causes;
use tokio::sync::oneshot;
use tonic::body::Body;
use tower::ServiceExt;

use super::Egress;
use super::kubelet::backend;

const MAX_ERROR_BYTES: usize = 64 << 10;

impl Egress {
    /// The kubelet validates `query`.
    pub async fn node_volumes(
        &self,
        node: &str,
        query: &str,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let request = Request::post(format!("{KUBELET_PATH}?{query}")).body(body);
        let request = request.map_err(|error| Status::bad_request(error.to_string()))?;
        let unreachable = |why: String| backend::<Status>(node)(Status::unavailable(why));
        let response = self.connection(node).await?.oneshot(request).await;
        let response =
            response.map_err(|error| unreachable(with_causes(&error.to_string(), Some(&error))))?;
        let (code, body) = (response.status(), response.into_body());
        if code == StatusCode::METHOD_NOT_ALLOWED {
            let message = "the node's release cannot back up or restore volumes: upgrade it";
            return Err(Status::bad_request(message));
        }
        if !code.is_success() {
            let message = Limited::new(body, MAX_ERROR_BYTES).collect().await;
            let message = message.map_err(|error| unreachable(error.to_string()))?.to_bytes();
            return Err(Status::bad_request(String::from_utf8_lossy(&message).trim()));
        }
        // The node's headers are dropped, so that it cannot serve a page from this origin.
        let response = Response::builder().status(code);
        let response = response.header(http::header::CONTENT_TYPE, "application/octet-stream");
        response.body(body).map_err(Status::internal)
    }

    /// Sends the archive of a volume on another node to `target`, until the response is dropped.
    pub async fn relay_volume(
        &self,
        Relay { source_node, volume, query }: Relay<'_>,
        target: &str,
    ) -> Result<Response<Body>, Status> {
        let read = volumes::Request::Read { volume }.to_string();
        let archive = self.node_volumes(source_node, &read, Body::empty()).await?;
        let (client, disconnected) = oneshot::channel::<()>();
        let frames = BodyStream::new(archive.into_body()).take_until(disconnected);
        let response = self.node_volumes(target, query, Body::new(StreamBody::new(frames))).await?;
        let keep_relaying = move |frame| {
            let _client = &client;
            frame
        };
        Ok(response.map(|body| Body::new(body.map_frame(keep_relaying))))
    }
}
