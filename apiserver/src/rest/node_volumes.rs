//! `POST /api/v1/nodes/NAME/volumes`: backs up or restores a volume of that node. Reading is a POST
//! too, so that a role which may `get` everything does not get the data of volumes.

use http::Method;
use skiff_client::Target;
use skiff_proto::resource::NODES;
use tonic::body::Body;

use super::{Answer, Asked, method_not_allowed};

pub fn is_meant(target: &Target) -> bool {
    target.resource == NODES && target.namespace.is_empty() && target.subresource == "volumes"
}

pub async fn answer(asked: Asked, target: Target) -> Answer {
    let caller = asked.caller();
    let (head, body) = asked.request.into_parts();
    if head.method != Method::POST {
        return Err(method_not_allowed());
    }
    caller.node_volumes(&target, head.uri.query().unwrap_or_default(), Body::new(body)).await
}
