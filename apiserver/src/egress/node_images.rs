//! `nodes/NAME/images`: streams an image archive to a node's kubelet, which imports it.

use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use skiff_client::Target;
use skiff_proto::Status;
use skiff_proto::status::{reason, with_causes};
use tonic::body::Body;
use tower::ServiceExt;

use super::Egress;
use super::kubelet::backend;

const MAX_RESPONSE_BYTES: usize = 4 << 20;

impl Egress {
    /// Returns the kubelet's list of imported images, as JSON. The kubelet validates `query`.
    pub async fn import_images(
        &self,
        target: &Target,
        query: &str,
        length: Option<HeaderValue>,
        archive: Body,
    ) -> Result<Bytes, Status> {
        let node = &target.name;
        let request = Request::post(format!("/images?{query}")).body(archive);
        let mut request = request.map_err(|error| Status::bad_request(error.to_string()))?;
        request.headers_mut().extend(length.map(|length| (header::CONTENT_LENGTH, length)));
        let connection = self.connection(node).await?;
        let unreachable = |why: String| backend::<Status>(node)(Status::unavailable(why));
        let response = connection.oneshot(request).await;
        let response =
            response.map_err(|error| unreachable(with_causes(&error.to_string(), Some(&error))))?;
        let code = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| unreachable(error.to_string()))?.to_bytes();
        if !code.is_success() {
            return Err(kubelet_error(code, String::from_utf8_lossy(&body).trim()));
        }
        Ok(body)
    }
}

fn kubelet_error(code: StatusCode, message: &str) -> Status {
    match code {
        StatusCode::BAD_REQUEST => Status::bad_request(message),
        StatusCode::PAYLOAD_TOO_LARGE => Status::new(reason::REQUEST_ENTITY_TOO_LARGE, message),
        StatusCode::TOO_MANY_REQUESTS => Status::new(reason::TOO_MANY_REQUESTS, message),
        StatusCode::METHOD_NOT_ALLOWED => Status::bad_request(
            "the node's release cannot receive images: upgrade it, or import the archive on the node",
        ),
        _ => Status::internal(message),
    }
}
