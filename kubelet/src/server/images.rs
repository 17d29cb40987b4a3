//! `POST /images` imports the archive in the request body, and `GET /images/NAME` exports an imported
//! image for another node. `POST /images?action=` lists or removes images, or finds blobs.
//! Only the API server may call them, after it has authorized the request.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::TryStreamExt;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Frame;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use skiff_client::IMAGE_DIGEST_HEADER;
use skiff_kit::edge;
use tokio::sync::Semaphore;
use tonic::body::Body;

use super::pages::{JSON, failure, not_found, page};
use crate::host::upload::{Upload, forward};
use crate::image::gc::ImageGc;
use crate::image::manage;
use crate::ports::image_store::{Archive, Export};
use crate::ports::{Image, Runtime, RuntimeError};

/// More are rejected, not queued: an unread body would stall the API server's connection.
const MAX_IMPORTS: usize = 4;
const FILE_NAME_MAX_BYTES: usize = 255;
const ARGUMENTS_MAX_BYTES: usize = 256 << 10;

static IMPORTS: Semaphore = Semaphore::const_new(MAX_IMPORTS);

pub fn is_import<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST && request.uri().path() == "/images"
}

pub async fn import(
    runtime: Arc<dyn Runtime>,
    image_gc: Arc<ImageGc>,
    request: Request<Body>,
) -> Response<Body> {
    let action = request.uri().query().and_then(|query| query.strip_prefix("action="));
    let result = match action.map(str::to_owned) {
        Some(action) => act(&*runtime, &action, request.into_body()).await,
        None => receive(runtime, image_gc, request).await.map(|images| {
            let describe = |image: &Image| json!({"name": image.reference, "id": image.id});
            ("images", images.iter().map(describe).collect())
        }),
    };
    match result {
        Ok((key, value)) => {
            let body = json!({"apiVersion": "skiff.dev/v1", "kind": "NodeImages", key: value});
            page(JSON, body.to_string())
        }
        Err(error) => failure(error.status_code(), error),
    }
}

/// Returns a key of the response and its value.
async fn act(
    runtime: &dyn Runtime,
    action: &str,
    body: Body,
) -> Result<(&'static str, Value), ImportError> {
    let key = match action {
        "list" => return Ok(("images", json!(manage::list(runtime).await?))),
        "remove" => "removed",
        "findBlobs" => "blobs",
        _ => return Err(ImportError::Action(action.chars().take(80).collect())),
    };
    let body = Limited::new(body, ARGUMENTS_MAX_BYTES).collect().await;
    let body = body.map_err(|_| ImportError::Arguments)?.to_bytes();
    let names: Vec<String> = serde_json::from_slice(&body).map_err(|_| ImportError::Arguments)?;
    let mut found = Vec::new();
    for name in names {
        let is_found = match action {
            "remove" => manage::remove(runtime, &name).await?,
            _ => runtime.has_blob(&name).await,
        };
        found.extend(is_found.then_some(name));
    }
    Ok((key, json!(found)))
}

#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error("invalid query parameter {0:?}: expected fileName=NAME, pin=true or pin=false")]
    Query(String),
    #[error("invalid action {0:?}: expected list, remove or findBlobs")]
    Action(String),
    #[error("the body must be a JSON list of strings, of at most {ARGUMENTS_MAX_BYTES} bytes")]
    Arguments,
    #[error("the node is already importing {MAX_IMPORTS} archives: try again later")]
    Busy,
    #[error("the archive has {size_bytes} bytes, but the node has only {available_bytes} free")]
    NoSpace { size_bytes: u64, available_bytes: u64 },
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("{0}")]
    Panicked(String),
}

impl ImportError {
    fn status_code(&self) -> StatusCode {
        match self {
            Self::Busy => StatusCode::TOO_MANY_REQUESTS,
            Self::NoSpace { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Runtime(RuntimeError::Unavailable { .. }) | Self::Panicked(_) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            Self::Query(_) | Self::Action(_) | Self::Arguments | Self::Runtime(_) => {
                StatusCode::BAD_REQUEST
            }
        }
    }
}

async fn receive(
    runtime: Arc<dyn Runtime>,
    image_gc: Arc<ImageGc>,
    request: Request<Body>,
) -> Result<Vec<Image>, ImportError> {
    let (head, body) = request.into_parts();
    let (path, pin) = parse_query(head.uri.query().unwrap_or_default())?;
    let permit = IMPORTS.try_acquire().map_err(|_| ImportError::Busy)?;
    let length = head.headers.get(header::CONTENT_LENGTH);
    let size_bytes = length.and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0);
    let available_bytes = runtime.image_disk_space().await?.available_bytes;
    if size_bytes > available_bytes {
        return Err(ImportError::NoSpace { size_bytes, available_bytes });
    }

    let (sender, content) = Upload::channel();
    let content = Box::new(content);
    let name = path.display().to_string();
    // A task of its own, so that it deletes the partial content if the client disconnects.
    let task = skiff_kit::spawn(async move {
        let _permit = permit;
        let imported = runtime.import_archive(Archive { path, content, pin, copy_of: None });
        let imported = edge::caught("kubelet-import", &name, imported).await;
        let images = imported.map_err(|panic| ImportError::Panicked(panic.to_string()))??;
        let names: Vec<_> = images.iter().map(|image| &image.reference).collect();
        tracing::info!(archive = name, images = ?names, pin, "imported images");
        image_gc.wake();
        Ok::<_, ImportError>(images)
    });
    forward(body, sender).await;
    task.await.map_err(|error| ImportError::Panicked(error.to_string()))?
}

/// Returns the archive's file name, and whether to pin its images.
fn parse_query(query: &str) -> Result<(PathBuf, bool), ImportError> {
    let (mut path, mut pin) = (PathBuf::new(), true);
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let decoded = percent_decode_str(pair).decode_utf8_lossy();
        match decoded.split_once('=') {
            Some(("fileName", name)) if name.len() <= FILE_NAME_MAX_BYTES => path = name.into(),
            Some(("pin", "true")) => pin = true,
            Some(("pin", "false")) => pin = false,
            _ => return Err(ImportError::Query(decoded.chars().take(80).collect())),
        }
    }
    Ok((path, pin))
}

/// The image that a `GET` or `HEAD` of `/images/NAME` requests.
pub fn exported_name(head: &Parts) -> Option<String> {
    let name = percent_decode_str(head.uri.path().strip_prefix("/images/")?);
    matches!(head.method, Method::GET | Method::HEAD).then(|| name.decode_utf8_lossy().into())
}

pub async fn export(runtime: &dyn Runtime, name: &str) -> Response<Body> {
    match runtime.export_image(name).await {
        Ok(Some(Export { digest, archive })) => Response::builder()
            .header(IMAGE_DIGEST_HEADER, digest)
            .body(Body::new(StreamBody::new(archive.map_ok(Frame::data))))
            .unwrap_or_else(|error| failure(StatusCode::INTERNAL_SERVER_ERROR, error)),
        Ok(None) | Err(RuntimeError::InvalidImageName { .. }) => not_found(),
        Err(error) => {
            tracing::warn!(%error, "cannot share an image with another node");
            failure(StatusCode::INTERNAL_SERVER_ERROR, error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_query_parameters_are_rejected() {
        assert_eq!(parse_query("").expect("valid"), (PathBuf::new(), true));
        let parsed = parse_query("fileName=a%26b%3D.tar&pin=false").expect("valid");
        assert_eq!(parsed, ("a&b=.tar".into(), false));
        for query in ["dryRun=All", "pin=no", "pin", &format!("fileName={}", "a".repeat(256))] {
            assert!(parse_query(query).is_err(), "{query}");
        }
    }
}
