//! The registry client: resolves an image's name to its manifests, trying each endpoint in order.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http::{HeaderMap, Method};
use skiff_kit::tls::phrases::TlsFailure;
use tonic::Status;

use crate::config::Registries;
use crate::endpoint::{Client, Fetch};
use crate::error::HttpError;
use crate::keyring::RegistryAuth;
use crate::manifest::{self, DOCUMENT_MAX_BYTES, Descriptor, Document, DocumentError};
use crate::options::PullOptions;
use crate::reference::Reference;
use crate::retry;

/// The registry of a local cluster sends it, because its tags mean nothing to other clusters.
pub const CLUSTER_REGISTRY_HEADER: &str = "skiff-cluster-registry";
const DIGEST_HEADER: &str = "docker-content-digest";
const ACCEPTED: [&str; 4] =
    [manifest::OCI_INDEX, manifest::DOCKER_LIST, manifest::OCI_MANIFEST, manifest::DOCKER_MANIFEST];
/// An index within an index, and then the manifest.
const MAX_DOCUMENTS: usize = 3;

/// The messages match containerd's where it has one, because users search for them.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("{0}: not found")]
    NotFound(String),
    #[error("pull access denied, repository does not exist or may require authorization: {0}")]
    Denied(HttpError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("failed to resolve reference \"{reference}\": {why}")]
    Resolve { reference: String, why: Failures },
    #[error("no match for platform in manifest: linux/{}: not found", manifest::architecture())]
    Platform,
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error("the manifest contains an invalid digest")]
    InvalidDigest,
    #[error("the image configuration exceeds {DOCUMENT_MAX_BYTES} bytes")]
    ConfigTooLarge,
    #[error("the manifest should have the digest {expected}, but has the digest {actual}")]
    OtherDigest { expected: String, actual: String },
    #[error("the registry sends {sent} bytes, but the manifest declares {declared}")]
    OtherSize { sent: u64, declared: u64 },
    #[error("the registry sends another range than the requested one")]
    OtherRange,
    #[error("{}", .0.message())]
    Corrupt(Status),
    /// A failure on this node, for which another endpoint does not help.
    #[error("failed to write {digest}: {}", .why.message())]
    Store { digest: String, why: Status },
    #[error("failed to copy {digest}: {why}")]
    Copy { digest: String, why: Failures },
}

impl RegistryError {
    /// True if no endpoint has responded to the request for the manifest.
    pub fn is_unreachable(&self) -> bool {
        let Self::Resolve { why: Failures(all), .. } = self else { return false };
        all.iter().all(|(_, error)| matches!(error, Self::Http(error) if error.is_unreachable()))
    }

    /// True if the last endpoint does not have the image, or denies access to it.
    pub fn is_rejected(&self) -> bool {
        let Self::Resolve { why: Failures(all), .. } = self else { return false };
        matches!(all.last(), Some((_, Self::NotFound(_) | Self::Denied(_))))
    }
}

/// The error of each endpoint that was tried. The last one alone would hide why a mirror failed.
#[derive(Debug, Default)]
pub struct Failures(Vec<(String, RegistryError)>);

impl std::fmt::Display for Failures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let [(_, only)] = self.0.as_slice() {
            return write!(f, "{only}");
        }
        let all = self.0.iter().map(|(endpoint, error)| format!("endpoint {endpoint}: {error}"));
        f.write_str(&all.collect::<Vec<_>>().join("; "))
    }
}

impl Failures {
    pub fn add(&mut self, client: &Client<'_>, error: RegistryError) {
        self.push(client.endpoint.base.to_string(), error);
    }

    fn push(&mut self, endpoint: String, error: RegistryError) {
        // Do not advise plain HTTP if it is configured and has just been tried.
        let plain = endpoint.replacen("https://", "http://", 1);
        let was_tried = self.0.iter().any(|(earlier, _)| *earlier == plain);
        if !(was_tried && TlsFailure::find(&error.to_string()) == Some(TlsFailure::NotTls)) {
            self.0.push((endpoint, error));
        }
    }

    /// A later endpoint has succeeded, so the log is the only sign of a broken mirror.
    pub fn log(&self, image: &Reference) {
        for (endpoint, error) in &self.0 {
            if !matches!(error, RegistryError::NotFound(_)) {
                tracing::warn!(%image, endpoint, %error, "a registry mirror failed");
            }
        }
    }
}

/// The documents of an image for this platform.
pub struct Manifests {
    /// What the image's name refers to.
    pub target: Descriptor,
    pub config: Descriptor,
    /// Each document, with the labels that protect its children from garbage collection.
    pub documents: Vec<(Bytes, HashMap<String, String>)>,
    /// The index of the endpoint that served them.
    pub endpoint: usize,
}

/// The endpoints of one image.
pub struct Registry<'a> {
    pub reference: &'a Reference,
    pub options: &'a PullOptions,
    pub clients: Vec<Client<'a>>,
    is_cluster_registry: AtomicBool,
}

impl<'a> Registry<'a> {
    pub fn new(
        reference: &'a Reference,
        registries: &'a Registries,
        options: &'a PullOptions,
        auth: Option<&RegistryAuth>,
    ) -> Self {
        let endpoints = registries.endpoints(reference, options.default_endpoint).into_iter();
        let clients = endpoints.map(|endpoint| Client::new(endpoint, registries, options, auth));
        Self { reference, options, clients: clients.collect(), is_cluster_registry: false.into() }
    }

    /// The registry in the image's name, whichever mirror serves it.
    pub fn domain(&self) -> &str {
        &self.reference.domain
    }

    /// Identifies the credentials for all endpoints. Empty if there are none.
    pub fn credentials(&self) -> String {
        self.clients.iter().map(Client::credentials).collect()
    }

    /// The image's name, and the endpoints that resolve it.
    pub fn cache_name(&self) -> String {
        let urls = self.clients.iter().map(|client| client.endpoint.url(""));
        urls.chain([self.reference.to_string()]).collect::<Vec<_>>().join(" ")
    }

    /// False if the content has needed more than `credentials`.
    pub fn may_cache_content(&self) -> bool {
        !self.clients.iter().any(|client| client.used_other_login.load(Ordering::Relaxed))
    }

    /// False if the name belongs to one cluster.
    pub fn may_cache_name(&self) -> bool {
        self.may_cache_content() && !self.is_cluster_registry.load(Ordering::Relaxed)
    }

    /// Returns `None` if the name still refers to `known_digest`. That takes only a HEAD request,
    /// which Docker Hub does not count as a pull.
    pub async fn resolve(
        &self,
        known_digest: Option<&str>,
    ) -> Result<Option<Manifests>, RegistryError> {
        let mut failures = Failures::default();
        for (index, client) in self.clients.iter().enumerate() {
            match self.resolve_at(index, known_digest).await {
                Ok(manifests) => {
                    failures.log(self.reference);
                    return Ok(manifests);
                }
                Err(error) => failures.add(client, error),
            }
        }
        Err(RegistryError::Resolve { reference: self.reference.to_string(), why: failures })
    }

    async fn resolve_at(
        &self,
        endpoint: usize,
        known_digest: Option<&str>,
    ) -> Result<Option<Manifests>, RegistryError> {
        let tag = self.reference.tag.as_deref().unwrap_or("latest");
        let name = self.reference.digest.as_deref().unwrap_or(tag);
        if known_digest.is_some() && self.head(endpoint, name).await?.as_deref() == known_digest {
            return Ok(None);
        }
        let (target, mut bytes, mut document) = self.get(endpoint, name).await?;
        if Some(target.digest.as_str()) == known_digest {
            return Ok(None);
        }
        let mut documents = Vec::new();
        loop {
            documents.push((bytes, document.gc_labels()));
            let Some(children) = &document.manifests else { break };
            let child = manifest::choose(children, manifest::architecture());
            let child = child.filter(|_| documents.len() < MAX_DOCUMENTS);
            let digest = child.ok_or(RegistryError::Platform)?.digest.clone();
            check_digest(&digest)?;
            (_, bytes, document) = self.get(endpoint, &digest).await?;
        }
        let config = document.config.ok_or(DocumentError::Neither)?;
        for blob in document.layers.iter().flatten().chain([&config]) {
            check_digest(&blob.digest)?;
        }
        if config.size > DOCUMENT_MAX_BYTES {
            return Err(RegistryError::ConfigTooLarge);
        }
        Ok(Some(Manifests { target, config, documents, endpoint }))
    }

    /// The digest that a name refers to, or `None` if only a GET can tell.
    async fn head(&self, endpoint: usize, name: &str) -> Result<Option<String>, RegistryError> {
        match self.request_manifest(endpoint, Method::HEAD, name).await {
            Ok(response) => Ok(expected_digest(name, response.headers())),
            // Some registries do not implement HEAD, and only a GET has the reason for a 403.
            Err(error) if error.status().is_some_and(|s| matches!(s.as_u16(), 400 | 403 | 405)) => {
                Ok(None)
            }
            Err(error) => Err(self.explain(error)),
        }
    }

    /// A manifest or an index, verified against its digest.
    async fn get(
        &self,
        endpoint: usize,
        name: &str,
    ) -> Result<(Descriptor, Bytes, Document), RegistryError> {
        let client = &self.clients[endpoint];
        let response = self.request_manifest(endpoint, Method::GET, name).await;
        let (head, body) = response.map_err(|error| self.explain(error))?.into_parts();
        let url = client.endpoint.url(&format!("manifests/{name}"));
        let bytes = client.read_document(&url, body).await?;
        let document = Document::parse(&bytes)?;
        let actual = manifest::sha256(&bytes);
        if let Some(expected) = expected_digest(name, &head.headers).filter(|one| *one != actual) {
            return Err(RegistryError::OtherDigest { expected, actual });
        }
        let descriptor = Descriptor {
            media_type: document.kind().to_owned(),
            digest: actual,
            size: bytes.len() as i64,
            ..Descriptor::default()
        };
        Ok((descriptor, bytes, document))
    }

    async fn request_manifest(
        &self,
        endpoint: usize,
        method: Method,
        name: &str,
    ) -> Result<http::Response<hyper::body::Incoming>, HttpError> {
        let is_last = endpoint + 1 == self.clients.len();
        let max_attempts = if is_last { retry::MAX_ATTEMPTS } else { retry::MAX_MIRROR_ATTEMPTS };
        let (path, accept) = (format!("manifests/{name}"), ACCEPTED.join(", "));
        let fetch = Fetch { method, path: &path, accept: &accept, offset: 0, max_attempts };
        let response = self.clients[endpoint].fetch(&fetch).await?;
        let has_header = response.headers().contains_key(CLUSTER_REGISTRY_HEADER);
        self.is_cluster_registry.fetch_or(has_header, Ordering::Relaxed);
        Ok(response)
    }

    pub fn explain(&self, error: HttpError) -> RegistryError {
        match error.status().map(|status| status.as_u16()) {
            Some(404) => RegistryError::NotFound(self.reference.to_string()),
            Some(401 | 403) => RegistryError::Denied(error),
            _ => RegistryError::Http(error),
        }
    }
}

/// The requested digest, or the one that the registry reports for a tag.
fn expected_digest(name: &str, headers: &HeaderMap) -> Option<String> {
    let reported = || headers.get(DIGEST_HEADER)?.to_str().ok().filter(|d| check_digest(d).is_ok());
    Some(name).filter(|name| name.contains(':')).or_else(reported).map(str::to_owned)
}

/// A digest from the registry becomes part of a URL and of an ingest's name.
fn check_digest(digest: &str) -> Result<(), RegistryError> {
    Reference::parse(&format!("image@{digest}")).map(drop).map_err(|_| RegistryError::InvalidDigest)
}
