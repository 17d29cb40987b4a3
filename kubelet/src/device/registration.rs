//! Serves `kubelet.sock`, on which plugins register, and follows the devices of each plugin.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skiff_kit::backoff::Backoff;
use skiff_proto::grpc::deviceplugin::RegisterRequest;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::plan::is_extended_resource;
use super::plugin::Plugin;
use super::{DeviceError, Devices};
use crate::host::rpc::DriverError;
use crate::host::rpc_server::{self, unary};

const VERSION: &str = "v1beta1";
const SOCKET: &str = "kubelet.sock";
const MAX_CONNECTIONS: usize = 64;
const CONNECTION_LIFETIME: Duration = Duration::from_secs(120);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(300);
/// Some plugins register a moment before they listen.
const CONNECT_ATTEMPTS: u32 = 100;
const CONNECT_RETRY: Duration = Duration::from_millis(100);

/// Runs until the kubelet stops.
pub async fn serve(devices: &Arc<Devices>, shutdown: &CancellationToken, dir: &Path) {
    let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
    loop {
        let Err(why) = listen(devices, shutdown, dir).await;
        tracing::error!("device plugins cannot register in {}; retrying: {why}", dir.display());
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn listen(
    devices: &Arc<Devices>,
    shutdown: &CancellationToken,
    dir: &Path,
) -> io::Result<Infallible> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
    // A socket's path is limited to 107 bytes, and plugins choose names that fit only into
    // upstream's directory. A path through the open directory is shorter than that.
    let opened = File::open(dir)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    if UnixStream::connect(short.join(SOCKET)).await.is_ok() {
        let why = "another kubelet is using this directory";
        return Err(io::Error::new(io::ErrorKind::AddrInUse, why));
    }
    // Plugins register again when their socket disappears, or when ours is created.
    for entry in fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            let _ = fs::remove_file(entry.path());
        }
    }
    let listener = UnixListener::bind(short.join(SOCKET))?;
    let serve =
        |stream, _| serve_connection(devices.clone(), shutdown.clone(), short.clone(), stream);
    skiff_kit::accept::serve("device plugins", listener, MAX_CONNECTIONS, serve).await
}

async fn serve_connection(
    devices: Arc<Devices>,
    shutdown: CancellationToken,
    dir: PathBuf,
    connection: UnixStream,
) {
    let served = rpc_server::serve(connection, move |call| {
        let (devices, shutdown, dir) = (devices.clone(), shutdown.clone(), dir.clone());
        async move { unary(call, |request| handle(&devices, &shutdown, &dir, request)).await }
    });
    let _ = tokio::time::timeout(CONNECTION_LIFETIME, served).await;
}

async fn handle(
    devices: &Arc<Devices>,
    shutdown: &CancellationToken,
    dir: &Path,
    request: RegisterRequest,
) -> Result<(), Status> {
    let endpoint = Path::new(request.endpoint.trim_start_matches('/'));
    let registered = if endpoint.components().all(|part| matches!(part, Component::Normal(_))) {
        register(devices, shutdown, &request.resource_name, &[request.version], &dir.join(endpoint))
            .await
    } else {
        Err(DeviceError::Endpoint(request.endpoint.clone()))
    };
    registered.map_err(|why| {
        tracing::warn!(resource = request.resource_name, "rejected a device plugin: {why}");
        Status::unknown(why.to_string())
    })
}

/// Connects to a plugin and follows its devices. It replaces an earlier plugin of the resource.
pub async fn register(
    devices: &Arc<Devices>,
    shutdown: &CancellationToken,
    resource: &str,
    versions: &[String],
    socket: &Path,
) -> Result<(), DeviceError> {
    if !versions.iter().any(|version| version == VERSION) {
        return Err(DeviceError::Version(versions.join(", ")));
    }
    if !is_extended_resource(resource) {
        return Err(DeviceError::ResourceName(resource.to_owned()));
    }
    let mut attempts = 1;
    let plugin = loop {
        match Plugin::connect(socket, shutdown.child_token()).await {
            Err(DeviceError::Rpc(DriverError::Connect { .. })) if attempts < CONNECT_ATTEMPTS => {
                attempts += 1;
                tokio::time::sleep(CONNECT_RETRY).await;
            }
            connected => break Arc::new(connected?),
        }
    };
    devices.connected(resource, plugin.clone())?;
    tracing::info!(resource, "device plugin registered");
    let (devices, resource) = (devices.clone(), resource.to_owned());
    skiff_kit::spawn(async move {
        let follow = async {
            let mut lists = plugin.list_and_watch().await?;
            while let Some(list) = lists.message().await? {
                devices.listed(&resource, &plugin, list.devices);
            }
            Ok::<_, Status>(())
        };
        if let Some(ended) = plugin.replaced.run_until_cancelled(follow).await {
            let why = ended.err().map_or("the stream ended".into(), |why| why.message().to_owned());
            tracing::warn!(
                resource,
                "device plugin disconnected; its devices are unhealthy: {why}"
            );
            devices.disconnected(&resource, &plugin);
        }
    });
    Ok(())
}
