//! Copies an image that was imported on another node. The API server chooses that node and relays the
//! archive.

use std::sync::Arc;
use std::time::Duration;

use skiff_client::{Api, IMAGE_DIGEST_HEADER, IMAGE_SOURCE_HEADER};
use skiff_proto::Status;
use skiff_proto::status::reason;
use skiff_registry::reference::Reference;
use tokio::sync::Mutex;

use crate::host::upload::{Upload, forward};
use crate::ports::image_store::Archive;
use crate::ports::{Image, Runtime, RuntimeError};

/// Longer than the API server waits for the other nodes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("{}", .0.message)]
    Api(Status),
    #[error("the API server did not respond within {RESPONSE_TIMEOUT:?}")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Panicked(#[from] tokio::task::JoinError),
}

pub struct Peers {
    api: Arc<dyn Api>,
    node_name: String,
    /// Two downloads could fill the flow-control window of the connection that the watches use.
    downloading: Mutex<()>,
}

impl Peers {
    pub fn new(api: Arc<dyn Api>, node_name: String) -> Self {
        Self { api, node_name, downloading: Mutex::default() }
    }

    /// Returns the image and its source node, or `None` if no node shares it.
    pub async fn copy(
        &self,
        runtime: Arc<dyn Runtime>,
        name: &str,
    ) -> Result<Option<(Image, String)>, CopyError> {
        let reference = Reference::parse(name).map_err(RuntimeError::from)?;
        let name = reference.to_string();
        let downloading = self.downloading.lock().await;
        // A pod without credentials must not replace the private image of other pods.
        if runtime.image(&name).await?.is_some() {
            return Ok(None);
        }
        let response = self.api.shared_image(&self.node_name, &name);
        let (head, body) = match tokio::time::timeout(RESPONSE_TIMEOUT, response).await? {
            Ok(response) => response.into_parts(),
            // Servers of earlier releases do not allow the method.
            Err(status) if status.is_not_found() || status.is(reason::METHOD_NOT_ALLOWED) => {
                return Ok(None);
            }
            Err(status) => return Err(CopyError::Api(status)),
        };
        let header = |key: &str| head.headers.get(key)?.to_str().ok().map(str::to_owned);
        let source = header(IMAGE_SOURCE_HEADER).unwrap_or_default();
        let digest = reference.digest.or(header(IMAGE_DIGEST_HEADER)).unwrap_or_default();
        let (sender, content) = Upload::channel();
        let archive = Archive {
            path: format!("from node {source}").into(),
            content: Box::new(content),
            pin: false,
            copy_of: Some((name, digest)),
        };
        // A task of its own, so that it deletes the partial content if the pod is deleted.
        let import = skiff_kit::spawn(async move { runtime.import_archive(archive).await });
        forward(body, sender).await;
        drop(downloading);
        Ok(import.await??.pop().map(|image| (image, source)))
    }
}
