//! `POST /api/v1/nodes/NAME/images`: imports the image archive in the request body on that node.
//! `GET` with `?image=` returns the archive of an image that another node shares with it.

use http::{Method, StatusCode, header};
use skiff_client::{Api, Target};
use skiff_proto::Status;
use skiff_proto::resource::NODES;
use tonic::body::Body;

use super::query::Query;
use super::{Answer, Asked, method_not_allowed, reply};

pub fn is_meant(target: &Target) -> bool {
    target.resource == NODES && target.namespace.is_empty() && target.subresource == "images"
}

pub async fn answer(asked: Asked, target: Target) -> Answer {
    let caller = asked.caller();
    let (mut head, archive) = asked.request.into_parts();
    if head.method == Method::GET {
        return match Query::parse(head.uri.query()).text("image") {
            "" => Err(Status::bad_request("the query parameter image is required")),
            image => caller.shared_image(&target.name, image).await,
        };
    }
    if head.method != Method::POST {
        return Err(method_not_allowed());
    }
    let length = head.headers.remove(header::CONTENT_LENGTH);
    let query = head.uri.query().unwrap_or_default();
    let images = caller.import_images(&target, query, length, Body::new(archive)).await?;
    Ok(reply::json(StatusCode::CREATED, images))
}
