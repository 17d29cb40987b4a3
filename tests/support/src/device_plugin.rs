//! A small device plugin for tests. Each of its devices is the host's `/dev/zero`, and it prefers
//! the devices with the highest IDs.

use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use skiff_proto::grpc::deviceplugin::device_plugin_server::{DevicePlugin, DevicePluginServer};
use skiff_proto::grpc::deviceplugin::registration_client::RegistrationClient;
use skiff_proto::grpc::deviceplugin::*;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tokio_stream::{Stream, StreamExt};
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};

pub const RESOURCE: &str = "example.com/widget";
const SOCKET: &str = "widget.sock";

/// Dropping it ends ListAndWatch, which the kubelet sees as a disconnect.
pub struct Plugin {
    devices: watch::Sender<Vec<Device>>,
    calls: Arc<Mutex<Vec<String>>>,
    server: tokio::task::JoinHandle<()>,
}

struct Service {
    devices: watch::Receiver<Vec<Device>>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Plugin {
    /// Serves healthy devices with these IDs, and registers with the kubelet that listens in `dir`.
    pub async fn start(dir: &Path, ids: &[&str]) -> Self {
        // The kubelet removes all sockets before it listens.
        let listening = async {
            while tokio::net::UnixStream::connect(dir.join("kubelet.sock")).await.is_err() {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        let listening = tokio::time::timeout(std::time::Duration::from_secs(60), listening);
        listening.await.expect("the kubelet listens");
        let healthy = |id: &&str| Device { id: (*id).to_owned(), health: "Healthy".into() };
        let (devices, listed) = watch::channel(ids.iter().map(healthy).collect());
        let calls = Arc::<Mutex<Vec<String>>>::default();
        let _ = std::fs::remove_file(dir.join(SOCKET));
        let listener = UnixListener::bind(dir.join(SOCKET)).expect("a socket");
        let service = DevicePluginServer::new(Service { devices: listed, calls: calls.clone() });
        let server = tokio::spawn(async move {
            let incoming = UnixListenerStream::new(listener);
            Server::builder().serve_with_incoming(service, incoming).await.expect("serves");
        });
        register(dir, "v1beta1", RESOURCE, SOCKET).await.expect("registers");
        Self { devices, calls, server }
    }

    pub fn fail(&self, id: &str) {
        self.devices.send_modify(|devices| {
            let device = devices.iter_mut().find(|device| device.id == id).expect("the device");
            device.health = "Unhealthy".into();
        });
    }

    /// The Allocate and PreStartContainer calls so far, with their device IDs.
    pub fn calls(&self) -> Vec<String> {
        self.calls.lock().expect("lock").clone()
    }
}

impl Drop for Plugin {
    fn drop(&mut self) {
        self.server.abort();
    }
}

pub async fn register(
    dir: &Path,
    version: &str,
    resource: &str,
    endpoint: &str,
) -> Result<(), Status> {
    let address = format!("unix://{}", dir.join("kubelet.sock").display());
    let channel = Endpoint::from_shared(address).expect("an address").connect().await;
    let request = RegisterRequest {
        version: version.into(),
        endpoint: endpoint.into(),
        resource_name: resource.into(),
        options: None,
    };
    RegistrationClient::new(channel.expect("connects")).register(request).await.map(drop)
}

impl Service {
    fn record(&self, method: &str, ids: &[String]) {
        self.calls.lock().expect("lock").push(format!("{method} {}", ids.join(",")));
    }
}

#[tonic::async_trait]
impl DevicePlugin for Service {
    type ListAndWatchStream =
        Pin<Box<dyn Stream<Item = Result<ListAndWatchResponse, Status>> + Send>>;

    async fn get_device_plugin_options(
        &self,
        _: Request<Empty>,
    ) -> Result<Response<DevicePluginOptions>, Status> {
        Ok(Response::new(DevicePluginOptions {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(
        &self,
        _: Request<Empty>,
    ) -> Result<Response<Self::ListAndWatchStream>, Status> {
        let lists = WatchStream::new(self.devices.clone());
        Ok(Response::new(Box::pin(lists.map(|devices| ListAndWatchResponse { devices }).map(Ok))))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<PreferredAllocationRequest>,
    ) -> Result<Response<PreferredAllocationResponse>, Status> {
        let wanted = request.into_inner().container_requests.remove(0);
        let highest = wanted.available_ids.into_iter().rev();
        let ids = highest.take(wanted.allocation_size as usize).collect();
        let container_responses = vec![ContainerPreferredAllocationResponse { ids }];
        Ok(Response::new(PreferredAllocationResponse { container_responses }))
    }

    async fn allocate(
        &self,
        request: Request<AllocateRequest>,
    ) -> Result<Response<AllocateResponse>, Status> {
        let ids = request.into_inner().container_requests.remove(0).ids;
        self.record("Allocate", &ids);
        let node = |id: &String| DeviceSpec {
            container_path: format!("/dev/widget-{id}"),
            host_path: "/dev/zero".into(),
            permissions: "rw".into(),
        };
        let response = ContainerAllocateResponse {
            envs: [("WIDGETS".to_owned(), ids.join(","))].into(),
            devices: ids.iter().map(node).collect(),
            mounts: vec![Mount {
                container_path: "/widget".into(),
                host_path: "/var/lib/kubelet/device-plugins".into(),
                read_only: true,
            }],
            ..Default::default()
        };
        Ok(Response::new(AllocateResponse { container_responses: vec![response] }))
    }

    async fn pre_start_container(
        &self,
        request: Request<PreStartContainerRequest>,
    ) -> Result<Response<PreStartContainerResponse>, Status> {
        self.record("PreStartContainer", &request.into_inner().ids);
        Ok(Response::new(PreStartContainerResponse {}))
    }
}
