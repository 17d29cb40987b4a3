//! A read-only CRI socket for `crictl` and node agents. It keeps no state: each request reads the
//! runtime.

mod containers;
mod images;
mod api {
    tonic::include_proto!("cri");
}

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use skiff_kit::backoff::Backoff;
use tokio::net::{UnixListener, UnixStream};
use tonic::Status;
use tonic::body::Body;

use crate::ports::{Network, Runtime, RuntimeError, RuntimeHealth};
use crate::worker::Workers;

const MAX_CONNECTIONS: usize = 64;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(300);

pub struct Cri {
    pub runtime: Arc<dyn Runtime>,
    pub network: Arc<dyn Network>,
    pub workers: Arc<Workers>,
    pub health: tokio::sync::watch::Receiver<RuntimeHealth>,
}

impl Cri {
    /// Runs until it is dropped.
    pub async fn serve(self: &Arc<Self>, socket: &Path) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        loop {
            let Err(error) = self.listen(socket).await;
            tracing::error!(%error, "failed to serve the CRI on {}; retrying", socket.display());
            tokio::time::sleep(backoff.next()).await;
        }
    }

    async fn listen(self: &Arc<Self>, socket: &Path) -> io::Result<Infallible> {
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket)?;
        fs::set_permissions(socket, Permissions::from_mode(0o600))?;
        let handle = |stream, _| self.clone().serve_connection(stream);
        Ok(skiff_kit::accept::serve("CRI", listener, MAX_CONNECTIONS, handle).await)
    }

    async fn serve_connection(self: Arc<Self>, stream: UnixStream) {
        // Another user may have connected before the mode was set.
        if stream.peer_cred().is_ok_and(|peer| peer.uid() == nix::unistd::geteuid().as_raw()) {
            let service = hyper::service::service_fn(move |call| self.clone().route(call));
            let builder = http2::Builder::new(TokioExecutor::new());
            let _ = builder.serve_connection(TokioIo::new(stream), service).await;
        }
    }

    async fn route(self: Arc<Self>, call: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let (path, runtime) = (call.uri().path(), &*self.runtime);
        let method = path.strip_prefix("/runtime.v1.RuntimeService/");
        Ok(match method.or(path.strip_prefix("/runtime.v1.ImageService/")).unwrap_or(path) {
            "Version" => unary(call, |()| self.version()).await,
            "Status" => unary(call, |()| self.status()).await,
            "ListPodSandbox" => unary(call, |r| self.list_sandboxes(r)).await,
            "PodSandboxStatus" => unary(call, |r| self.sandbox_status(r)).await,
            "ListContainers" => unary(call, |r| self.list_containers(r)).await,
            "ContainerStatus" => unary(call, |r| self.container_status(r)).await,
            "ListContainerStats" => unary(call, |r| self.list_stats(r)).await,
            "ListImages" => unary(call, |r| images::list(runtime, r)).await,
            "ImageStatus" => unary(call, |r| images::status(runtime, r)).await,
            // Clients call this to test their connection.
            "ImageFsInfo" => unary(call, |()| async { Ok(()) }).await,
            method => {
                let error = format!(
                    "skiff's CRI socket is read-only and does not support {method}; \
                     use kubectl for pods and `skiff image` for images"
                );
                // Reads the request first, so that no stream reset hides the error.
                unary(call, |()| std::future::ready(Err::<(), _>(Status::unimplemented(&error))))
                    .await
            }
        })
    }

    async fn version(&self) -> Result<api::VersionResponse, Status> {
        let version = self.runtime.version().await?;
        let (name, version) = version.split_once("://").unwrap_or((&version, ""));
        Ok(api::VersionResponse {
            version: "0.1.0".into(),
            runtime_name: name.into(),
            runtime_version: version.into(),
            runtime_api_version: "v1".into(),
        })
    }

    async fn status(&self) -> Result<api::StatusResponse, Status> {
        let condition = |name: &str, reason: &str, error: Option<String>| api::RuntimeCondition {
            r#type: name.into(),
            status: error.is_none(),
            reason: error.as_ref().map_or("", |_| reason).into(),
            message: error.unwrap_or_default(),
        };
        let runtime_error = self.runtime.version().await.err().map(|error| error.to_string());
        let health = self.health.borrow().clone().unwrap_or(Err("not checked yet".into()));
        let conditions = vec![
            condition("RuntimeReady", "RuntimeNotReady", runtime_error.or(health.err())),
            condition("NetworkReady", "NetworkPluginNotReady", self.network.not_ready()),
        ];
        Ok(api::StatusResponse { status: Some(api::RuntimeStatus { conditions }) })
    }
}

async fn unary<Q, R, F>(call: Request<Incoming>, handle: impl Fn(Q) -> F) -> Response<Body>
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    F: Future<Output = Result<R, Status>>,
{
    let service = tower::service_fn(|request: tonic::Request<Q>| {
        futures_util::TryFutureExt::map_ok(handle(request.into_inner()), tonic::Response::new)
    });
    tonic::server::Grpc::new(tonic_prost::ProstCodec::<R, Q>::default()).unary(service, call).await
}

/// The only match of an ID prefix.
fn unique<T>(prefix: &str, mut matches: Vec<T>) -> Result<Option<T>, Status> {
    if prefix.is_empty() || matches.len() > 1 {
        return Err(Status::invalid_argument(format!("{prefix:?} is ambiguous; use a longer ID")));
    }
    Ok(matches.pop())
}

impl From<RuntimeError> for Status {
    fn from(error: RuntimeError) -> Self {
        match error {
            RuntimeError::NotFound { .. } => Self::not_found(error.to_string()),
            RuntimeError::Unavailable { .. } => Self::unavailable(error.to_string()),
            _ => Self::internal(error.to_string()),
        }
    }
}
