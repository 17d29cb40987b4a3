//! Read-only sockets for `crictl` and node agents: the CRI, and the PodResources API. They keep no
//! state: each request reads the runtime.

mod containerd;
mod containers;
mod images;
mod oci;
mod pod_resources;
mod stats;
mod api {
    tonic::include_proto!("cri");
}

use std::fs::{self, Permissions};
use std::future::ready;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skiff_kit::backoff::Backoff;
use tokio::net::{UnixListener, UnixStream};
use tonic::Status;

pub use self::pod_resources::PodResources;
use crate::config::Config;
use crate::host::rpc_server::{self, Call, Reply, unary};
use crate::ports::{Network, Runtime, RuntimeError, RuntimeHealth};
use crate::worker::Workers;

const MAX_CONNECTIONS: usize = 64;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(300);

pub struct Cri {
    pub config: Arc<Config>,
    pub runtime: Arc<dyn Runtime>,
    pub network: Arc<dyn Network>,
    pub workers: Arc<Workers>,
    pub health: tokio::sync::watch::Receiver<RuntimeHealth>,
}

impl Cri {
    pub async fn route(self: Arc<Self>, call: Call) -> Reply {
        let (uri, runtime) = (call.uri().clone(), &*self.runtime);
        let (package, name) = uri.path().split_once(".v1.").unwrap_or_default();
        let (service, method) = name.split_once('/').unwrap_or(("", uri.path()));
        match method {
            _ if package != "/runtime" => self.containerd(call, service, method).await,
            "Version" => unary(call, |()| self.version()).await,
            "Status" => unary(call, |()| self.status()).await,
            "ListPodSandbox" => unary(call, |r| self.list_sandboxes(r)).await,
            "PodSandboxStatus" => unary(call, |r| self.sandbox_status(r)).await,
            "ListContainers" => unary(call, |r| self.list_containers(r)).await,
            "ContainerStatus" => unary(call, |r| self.container_status(r)).await,
            "ListContainerStats" => unary(call, |r| self.list_stats(r)).await,
            "ListImages" => unary(call, |r| images::list(runtime, r)).await,
            "ImageStatus" => unary(call, |r| images::status(runtime, r)).await,
            "ImageFsInfo" => unary(call, |()| self.image_fs_info()).await,
            "ContainerStats" => unary(call, |r| self.container_stats(r)).await,
            "GetContainerEvents" => self.container_events(call).await,
            "RuntimeConfig" => {
                let cgroup_driver = api::CgroupDriver::Cgroupfs.into();
                let linux = Some(api::LinuxRuntimeConfig { cgroup_driver });
                unary(call, |()| ready(Ok(api::RuntimeConfigResponse { linux }))).await
            }
            _ => unsupported(call, method).await,
        }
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
        let features = Some(api::RuntimeFeatures { supplemental_groups_policy: true });
        Ok(api::StatusResponse { status: Some(api::RuntimeStatus { conditions }), features })
    }
}

/// Runs until it is dropped.
pub async fn serve<T, F>(service: Arc<T>, socket: PathBuf, route: fn(Arc<T>, Call) -> F)
where
    T: Send + Sync + 'static,
    F: Future<Output = Reply> + Send + 'static,
{
    let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
    let listener = loop {
        match listen(&socket) {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::error!(%error, "failed to serve {}; retrying", socket.display())
            }
        }
        tokio::time::sleep(backoff.next()).await;
    };
    let handle = |stream: UnixStream, _| {
        let service = service.clone();
        async move {
            // Another user may have connected before the mode was set.
            if stream.peer_cred().is_ok_and(|peer| peer.uid() == nix::unistd::geteuid().as_raw()) {
                rpc_server::serve(stream, move |call| route(service.clone(), call)).await;
            }
        }
    };
    skiff_kit::accept::serve("CRI", listener, MAX_CONNECTIONS, handle).await;
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    let _ = fs::remove_file(socket);
    let listener = UnixListener::bind(socket).or_else(|_| {
        // A socket's path is limited to 107 bytes.
        let dir = fs::File::open(skiff_host::file::parent(socket))?;
        let name = socket.file_name().unwrap_or_default().display();
        UnixListener::bind(format!("/proc/self/fd/{}/{name}", dir.as_raw_fd()))
    })?;
    fs::set_permissions(socket, Permissions::from_mode(0o600)).and(Ok(listener))
}

async fn unsupported(call: Call, method: &str) -> Reply {
    let error = format!(
        "skiff's CRI socket is read-only and does not support {method}; \
         use kubectl for pods and `skiff image` for images"
    );
    // Reads the request first, so that no stream reset hides the error.
    unary(call, |()| ready(Err::<(), _>(Status::unimplemented(&error)))).await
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
