//! The endpoints of the OCI distribution specification.

use std::io::{self, Seek, SeekFrom};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::request::Parts;
use http::response::Builder;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use serde_json::{Value, json};
use skiff_registry::client::CLUSTER_REGISTRY_HEADER;
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

use super::error::Error;
use super::request::{self, Digest, Repository, Route, Version, parameter, text};
use super::storage::{Manifest, Storage};
use super::upload::{STALL_TIMEOUT, Upload, Uploads};

const DIGEST_HEADER: &str = "docker-content-digest";
/// The same as containerd's limit.
const MANIFEST_MAX_BYTES: usize = 4 << 20;
const CHUNK_BYTES: usize = 256 << 10;
const COMMON_HEADERS: [(&str, &str); 3] = [
    ("docker-distribution-api-version", "registry/2.0"),
    ("x-content-type-options", "nosniff"),
    (CLUSTER_REGISTRY_HEADER, "true"),
];

type Body = UnsyncBoxBody<Bytes, io::Error>;
type Reply = Result<(Builder, Body), Error>;

pub struct Api {
    storage: Arc<Storage>,
    uploads: Uploads,
}

impl Api {
    pub fn new(storage: Storage) -> Self {
        Self { storage: Arc::new(storage), uploads: Uploads::default() }
    }

    pub async fn respond(&self, request: Request<Incoming>) -> http::Result<Response<Body>> {
        let (head, mut body) = request.into_parts();
        let (response, body) = self.route(&head, &mut body).await.unwrap_or_else(|error| {
            let (code, name) = error.status_and_code();
            let errors = json!({"errors": [{"code": name, "message": error.to_string()}]});
            with_json(status(code), &errors)
        });
        let mut response = response.body(body)?;
        for (name, value) in COMMON_HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Ok(response)
    }

    async fn route(&self, head: &Parts, body: &mut Incoming) -> Reply {
        request::check_sender(&head.headers)?;
        // hyper omits the body of a response to HEAD.
        let method = if head.method == Method::HEAD { Method::GET } else { head.method.clone() };
        match (method, Route::parse(head.uri.path())?) {
            (Method::GET, Route::Base) => Ok(with_json(status(StatusCode::OK), &json!({}))),
            (Method::GET, Route::Catalog) => {
                let all = self.on_disk(|storage| Ok(storage.repositories()?)).await?;
                let (response, names) =
                    page(&head.uri, all.iter().map(ToString::to_string).collect());
                Ok(with_json(response, &json!({"repositories": names})))
            }
            (Method::GET, Route::Tags(repository)) => {
                let name = repository.to_string();
                let tags =
                    self.on_disk(move |storage| match storage.has_manifests(&repository)? {
                        true => Ok(storage.tags(&repository)?),
                        false => Err(Error::UnknownName),
                    });
                let (response, tags) = page(&head.uri, tags.await?);
                Ok(with_json(response, &json!({"name": name, "tags": tags})))
            }
            (Method::GET, Route::Manifest(repository, version)) => {
                let Manifest { digest, media_type, bytes } =
                    self.on_disk(move |storage| storage.manifest(&repository, &version)).await?;
                let response = status(StatusCode::OK).header(DIGEST_HEADER, digest.as_str());
                Ok(with_bytes(response, &media_type, bytes))
            }
            (Method::PUT, Route::Manifest(repository, version)) => {
                self.put_manifest(repository, version, head, body).await
            }
            (Method::DELETE, Route::Manifest(repository, version)) => {
                self.on_disk(move |storage| storage.delete(&repository, &version)).await?;
                Ok((status(StatusCode::ACCEPTED), Body::default()))
            }
            (Method::GET, Route::Blob(digest)) => self.get_blob(digest, head).await,
            (Method::POST, Route::NewUpload(repository)) => {
                self.start_upload(&repository, &head.uri, body).await
            }
            (Method::GET, Route::Upload(repository, id)) => Ok(progress(
                StatusCode::NO_CONTENT,
                &repository,
                &id,
                self.uploads.size_bytes(&id)?,
            )),
            (Method::PATCH, Route::Upload(repository, id)) => {
                let upload = self.resume(&id, head)?.append(body).await?;
                self.suspend(&repository, id, upload)
            }
            (Method::PUT, Route::Upload(repository, id)) => {
                let digest = Digest::parse(&parameter(&head.uri, "digest").unwrap_or_default())?;
                self.finish(&repository, digest, self.resume(&id, head)?.append(body).await?).await
            }
            (Method::DELETE, Route::Upload(_, id)) => {
                self.uploads.take(&id).map(|_| (status(StatusCode::NO_CONTENT), Body::default()))
            }
            _ => Err(Error::Method),
        }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Storage) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let storage = self.storage.clone();
        super::blocking(move || work(&storage)).await
    }

    async fn put_manifest(
        &self,
        repository: Repository,
        version: Version,
        head: &Parts,
        body: &mut Incoming,
    ) -> Reply {
        let read = Limited::new(body, MANIFEST_MAX_BYTES).collect();
        let bytes = match tokio::time::timeout(STALL_TIMEOUT, read).await {
            Ok(Ok(whole)) => whole.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => {
                return Err(Error::TooLarge(MANIFEST_MAX_BYTES as u64));
            }
            _ => return Err(Error::Incomplete),
        };
        let kind = text(&head.headers, header::CONTENT_TYPE).map(str::to_owned);
        let target = repository.clone();
        let put = move |to: &Storage| to.put_manifest(&target, &version, kind.as_deref(), &bytes);
        Ok(created(&repository, "manifests", &self.on_disk(put).await?))
    }

    async fn get_blob(&self, digest: Digest, head: &Parts) -> Reply {
        let mut response = status(StatusCode::OK)
            .header(DIGEST_HEADER, digest.as_str())
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header(header::ACCEPT_RANGES, "bytes");
        let (mut file, size) = self.on_disk(move |storage| storage.open_blob(&digest)).await?;
        let range = text(&head.headers, header::RANGE);
        let range = range.and_then(|range| request::byte_range(range, size)).transpose()?;
        if let Some(range) = &range {
            let value = format!("bytes {}-{}/{size}", range.start, range.end - 1);
            response =
                response.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, value);
        }
        let range = range.unwrap_or(0..size);
        file.seek(SeekFrom::Start(range.start))?;
        let content = tokio::fs::File::from_std(file).take(range.end - range.start);
        let frames = ReaderStream::with_capacity(content, CHUNK_BYTES).map_ok(Frame::data);
        let response = response.header(header::CONTENT_LENGTH, range.end - range.start);
        Ok((response, StreamBody::new(frames).boxed_unsync()))
    }

    async fn start_upload(&self, repository: &Repository, uri: &Uri, body: &mut Incoming) -> Reply {
        if let Some(Ok(digest)) = parameter(uri, "mount").map(|digest| Digest::parse(&digest)) {
            let reply = created(repository, "blobs", &digest);
            if self.on_disk(move |storage| storage.open_blob(&digest)).await.is_ok() {
                return Ok(reply);
            }
        }
        let digest = parameter(uri, "digest").map(|digest| Digest::parse(&digest)).transpose()?;
        let upload = self.on_disk(|storage| Ok(Upload::new(&storage.scratch_dir)?)).await?;
        match digest {
            Some(digest) => self.finish(repository, digest, upload.append(body).await?).await,
            None => self.suspend(repository, uuid::Uuid::new_v4().to_string(), upload),
        }
    }

    fn suspend(&self, repository: &Repository, id: String, upload: Upload) -> Reply {
        let reply = progress(StatusCode::ACCEPTED, repository, &id, upload.size_bytes);
        self.uploads.put(id, upload).map(|()| reply)
    }

    /// A chunk that does not continue the upload leaves it as it is.
    fn resume(&self, id: &str, head: &Parts) -> Result<Upload, Error> {
        if let Some(range) = text(&head.headers, header::CONTENT_RANGE) {
            let start = range.trim_start_matches("bytes ").split_once('-');
            if start.and_then(|(start, _)| start.parse().ok()) != Some(self.uploads.size_bytes(id)?)
            {
                return Err(Error::Range);
            }
        }
        self.uploads.take(id)
    }

    async fn finish(&self, repository: &Repository, digest: Digest, upload: Upload) -> Reply {
        let reply = created(repository, "blobs", &digest);
        self.on_disk(move |storage| Ok(storage.add_blob(&digest, upload.verify(&digest)?)?))
            .await?;
        Ok(reply)
    }
}

fn status(code: StatusCode) -> Builder {
    Response::builder().status(code)
}

fn with_bytes(response: Builder, kind: &str, bytes: Vec<u8>) -> (Builder, Body) {
    let response =
        response.header(header::CONTENT_TYPE, kind).header(header::CONTENT_LENGTH, bytes.len());
    (response, Full::from(bytes).map_err(|never| match never {}).boxed_unsync())
}

fn with_json(response: Builder, value: &Value) -> (Builder, Body) {
    with_bytes(response, "application/json", value.to_string().into())
}

fn created(repository: &Repository, kind: &str, digest: &Digest) -> (Builder, Body) {
    let response = status(StatusCode::CREATED)
        .header(header::LOCATION, format!("/v2/{repository}/{kind}/{}", digest.as_str()))
        .header(DIGEST_HEADER, digest.as_str());
    (response, Body::default())
}

fn progress(code: StatusCode, repository: &Repository, id: &str, size: u64) -> (Builder, Body) {
    let response = status(code)
        .header(header::LOCATION, format!("/v2/{repository}/blobs/uploads/{id}"))
        .header(header::RANGE, format!("0-{}", size.saturating_sub(1)))
        .header("docker-upload-uuid", id);
    (response, Body::default())
}

/// Sorts the names, applies the parameters `last` and `n`, and links to the next page.
fn page(uri: &Uri, mut names: Vec<String>) -> (Builder, Vec<String>) {
    let last = parameter(uri, "last").unwrap_or_default();
    let count = parameter(uri, "n").and_then(|n| n.parse().ok()).unwrap_or(usize::MAX);
    names.retain(|name| *name > last);
    names.sort();
    let (mut response, has_more) = (status(StatusCode::OK), names.len() > count);
    names.truncate(count);
    if let Some(last) = names.last().filter(|_| has_more) {
        let link = format!("<{}?n={count}&last={last}>; rel=\"next\"", uri.path());
        response = response.header(header::LINK, link);
    }
    (response, names)
}
