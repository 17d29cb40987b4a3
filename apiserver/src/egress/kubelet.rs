//! Logs, exec, attach and port-forward: the API server calls the kubelet of the pod's node and
//! passes the bytes on.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use futures_util::{Stream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use skiff_client::dial::Dialer;
use skiff_client::grpc::channel_over;
use skiff_client::{
    AttachOptions, ByteStream, ExecInputStream, ExecOptions, ExecOutputStream, LogOptions,
    PortInputStream, wire,
};
use skiff_kit::fair::{Slot, Slots};
use skiff_proto::grpc::node;
use skiff_proto::model::{ContainerStatus, Node, Pod};
use skiff_proto::phrases::apiserver::DIAL_FAILED;
use skiff_proto::resource::{NODES, PODS};
use skiff_proto::{Object, Status};
use tonic::transport::Channel;

use super::Egress;
use crate::storage::ObjectRef;
use crate::tunnels::Tunnels;

type NodeService = node::node_client::NodeClient<Channel>;

/// One connection a node; a cluster of more nodes than this makes new ones now and then.
const MAX_CONNECTIONS: usize = 1024;
/// Streams on the connections that all namespaces share. An unread stream takes up to 4 MiB of its
/// connection's window of 1 GiB, so 256 would stall every other call to that kubelet.
const MAX_SHARED_STREAMS: usize = 128;
/// What kubectl's users mark as the container that they mean.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// The kubelets, and the connections to them.
pub struct Nodes {
    client: Option<rustls::ClientConfig>,
    channels: Mutex<HashMap<String, Channel>>,
    shared_streams: Slots,
    /// For the further streams of a namespace. Each closes with its last stream.
    namespace_channels: Mutex<HashMap<String, Weak<Channel>>>,
    tunnels: Arc<Tunnels>,
}

/// The connection of one stream, which must hold it until it ends.
enum Lane {
    Shared { channel: Channel, _slot: Slot },
    Namespace(Arc<Channel>),
}

impl Lane {
    fn kubelet(&self) -> NodeService {
        match self {
            Self::Shared { channel, .. } => NodeService::new(channel.clone()),
            Self::Namespace(channel) => NodeService::new(Channel::clone(channel)),
        }
    }

    fn carry<S: Stream>(self, stream: S) -> impl Stream<Item = S::Item> {
        stream.inspect(move |_| _ = &self)
    }
}

/// A pod and the container that a request is about.
struct PodContainer {
    pod: Pod,
    uid: String,
    container: String,
}

impl Nodes {
    pub fn new(client: Option<rustls::ClientConfig>) -> Self {
        Self {
            client,
            channels: Mutex::default(),
            shared_streams: Slots::new(MAX_SHARED_STREAMS),
            namespace_channels: Mutex::default(),
            tunnels: Arc::default(),
        }
    }

    pub fn tunnels(&self) -> &Arc<Tunnels> {
        &self.tunnels
    }

    fn connect(&self, node: &str, address: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.lock();
        // Another node may have the address one day.
        let key = format!("{node}/{address}");
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let channel = self.new_channel(node, address)?;
        if channels.len() >= MAX_CONNECTIONS {
            channels.clear();
        }
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    fn lane(&self, node: &str, address: &str, namespace: &str) -> Result<Lane, Status> {
        if let Some(slot) = self.shared_streams.try_acquire(namespace) {
            return Ok(Lane::Shared { channel: self.connect(node, address)?, _slot: slot });
        }
        let mut channels = self.namespace_channels.lock();
        let key = format!("{node}/{address}/{namespace}");
        if let Some(channel) = channels.get(&key).and_then(Weak::upgrade) {
            return Ok(Lane::Namespace(channel));
        }
        channels.retain(|_, channel| channel.strong_count() > 0);
        let channel = Arc::new(self.new_channel(node, address)?);
        channels.insert(key, Arc::downgrade(&channel));
        Ok(Lane::Namespace(channel))
    }

    fn new_channel(&self, node: &str, address: &str) -> Result<Channel, Status> {
        let Some(client) = &self.client else {
            return Err(Status::unavailable(
                "this API server has no certificate for kubelets: logs and exec are unavailable",
            ));
        };
        let dialer = Dialer::new(&format!("https://{address}"), client.clone(), "")
            .map_err(|error| unreached(node, &error))?;
        let (tunnels, node) = (self.tunnels.clone(), node.to_owned());
        Ok(channel_over(move || {
            let (tunnels, node, dialer) = (tunnels.clone(), node.clone(), dialer.clone());
            async move { tunnels.dial(&node, &dialer).await }
        }))
    }
}

impl Egress {
    pub async fn logs(
        &self,
        namespace: &str,
        name: &str,
        options: &LogOptions,
    ) -> Result<ByteStream, Status> {
        let found = self.container(namespace, name, &options.container).await?;
        if found.pod.spec.node_name.is_empty() {
            // As upstream: a pod without a node has said nothing yet.
            return Ok(Box::pin(futures_util::stream::empty()));
        }
        let host = &found.pod.spec.node_name;
        let lane = self.lane(host, namespace).await?;
        let mut kubelet = lane.kubelet();
        let request = node::NodeLogsRequest {
            namespace: namespace.into(),
            pod: name.into(),
            uid: found.uid.clone(),
            container: found.container.clone(),
            options: Some(wire::log_options(options)),
        };
        let answer = kubelet.logs(request).await.map_err(|error| {
            let status = backend(host)(error);
            match waiting(&found, options.previous) {
                // The kubelet does not know the container yet: say what it waits for.
                Some(why) if status.is_not_found() => Status::bad_request(why),
                _ => status,
            }
        })?;
        Ok(Box::pin(lane.carry(wire::log_bytes(answer.into_inner()).map_err(backend(host)))))
    }

    pub async fn exec(
        &self,
        namespace: &str,
        name: &str,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream, Status> {
        if options.command.is_empty() {
            return Err(Status::bad_request(
                "you must specify at least one command for the container",
            ));
        }
        let found = self.running_container(namespace, name, &options.container).await?;
        let host = &found.pod.spec.node_name;
        let lane = self.lane(host, namespace).await?;
        let mut kubelet = lane.kubelet();
        let start = node::NodeExecStart {
            namespace: namespace.into(),
            pod: name.into(),
            uid: found.uid,
            container: found.container,
            command: options.command.clone(),
            stdin: options.stdin,
            tty: options.tty,
        };
        let answer = kubelet.exec(exec_input(start, input)).await.map_err(backend(host))?;
        Ok(Box::pin(lane.carry(wire::exec_output(answer.into_inner()).map_err(backend(host)))))
    }

    pub async fn attach(
        &self,
        namespace: &str,
        name: &str,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream, Status> {
        let found = self.running_container(namespace, name, &options.container).await?;
        let host = &found.pod.spec.node_name;
        let lane = self.lane(host, namespace).await?;
        let mut kubelet = lane.kubelet();
        let start = node::NodeExecStart {
            namespace: namespace.into(),
            pod: name.into(),
            uid: found.uid,
            container: found.container,
            command: Vec::new(),
            stdin: options.stdin,
            tty: options.tty,
        };
        let answer = kubelet.attach(exec_input(start, input)).await.map_err(backend(host))?;
        Ok(Box::pin(lane.carry(wire::exec_output(answer.into_inner()).map_err(backend(host)))))
    }

    /// To the first of the pod's `addresses` that answers; without any, to its localhost.
    pub async fn port_forward(
        &self,
        namespace: &str,
        name: &str,
        addresses: &[IpAddr],
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream, Status> {
        use node::node_port_forward_input::Input;
        let (pod, uid) = self.scheduled_pod(namespace, name).await?;
        let host = &pod.spec.node_name;
        let lane = self.lane(host, namespace).await?;
        let mut kubelet = lane.kubelet();
        let start = node::NodePortForwardStart {
            namespace: namespace.into(),
            pod: name.into(),
            uid,
            port: port.into(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        let input = wire::begun_with(Input::Start(start), input.map(Input::Data))
            .map(|input| node::NodePortForwardInput { input: Some(input) });
        let answer = kubelet.port_forward(input).await.map_err(backend(host))?;
        Ok(Box::pin(lane.carry(wire::port_bytes(answer.into_inner()).map_err(backend(host)))))
    }

    /// A pod that a node has, and its uid.
    pub async fn scheduled_pod(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<(Pod, String), Status> {
        let kind = &self.storage.kind(&PODS)?;
        let object = self.storage.read(ObjectRef { kind, namespace, name }).await?;
        let pod: Pod = object.object.parse().map_err(Status::internal)?;
        if pod.spec.node_name.is_empty() {
            return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
        }
        Ok((pod, object.object.uid().to_owned()))
    }

    /// A container that commands and clients can reach.
    async fn running_container(
        &self,
        namespace: &str,
        name: &str,
        container: &str,
    ) -> Result<PodContainer, Status> {
        let found = self.container(namespace, name, container).await?;
        if found.pod.spec.node_name.is_empty() {
            return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
        }
        if found.pod.status.has_ended() {
            return Err(Status::bad_request(format!(
                "cannot exec into a container in a completed pod; current phase is {}",
                found.pod.status.phase
            )));
        }
        Ok(found)
    }

    async fn container(
        &self,
        namespace: &str,
        name: &str,
        container: &str,
    ) -> Result<PodContainer, Status> {
        let kind = &self.storage.kind(&PODS)?;
        let object = self.storage.read(ObjectRef { kind, namespace, name }).await?;
        let object: &Object = &object.object;
        let pod: Pod = object.parse().map_err(Status::internal)?;
        let container = choose_container(&pod, name, container)?;
        Ok(PodContainer { pod, uid: object.uid().to_owned(), container })
    }

    pub async fn kubelet(&self, name: &str) -> Result<NodeService, Status> {
        self.connection(name).await.map(NodeService::new)
    }

    async fn lane(&self, node: &str, namespace: &str) -> Result<Lane, Status> {
        self.nodes.lane(node, &self.kubelet_address(node).await?, namespace)
    }

    /// To the kubelet of a node.
    pub async fn connection(&self, name: &str) -> Result<Channel, Status> {
        self.nodes.connect(name, &self.kubelet_address(name).await?)
    }

    /// Like `connection`, but not shared with other requests.
    pub async fn new_connection(&self, name: &str) -> Result<Channel, Status> {
        self.nodes.new_channel(name, &self.kubelet_address(name).await?)
    }

    async fn kubelet_address(&self, name: &str) -> Result<String, Status> {
        let entry = self.storage.lookup(&NODES, "", name).await?;
        let entry = entry.ok_or_else(|| Status::not_found(&NODES, name))?;
        let node: Node = entry.object.parse().map_err(Status::internal)?;
        node_address(&node).ok_or_else(|| {
            Status::internal(format!(
                "no preferred addresses found for node {name:?}; known addresses: []"
            ))
        })
    }
}

fn exec_input(
    start: node::NodeExecStart,
    input: ExecInputStream,
) -> impl Stream<Item = node::NodeExecInput> + Send + 'static {
    wire::begun_with(node::node_exec_input::Input::Start(start), input.map(Into::into))
        .map(|input| node::NodeExecInput { input: Some(input) })
}

/// Turns a failed call of this node's kubelet into what the client is told.
pub(super) fn backend<E: Into<Status>>(node: &str) -> impl Fn(E) -> Status + use<E> {
    let node = node.to_owned();
    move |error: E| {
        let status: Status = error.into();
        if status.code == 503 { unreached(&node, &status.message) } else { status }
    }
}

/// Begins with upstream's words.
fn unreached(node: &str, why: &str) -> Status {
    Status::internal(format!("{DIAL_FAILED}: the kubelet of node {node}: {why}"))
}

/// Where the node's kubelet listens.
fn node_address(node: &Node) -> Option<String> {
    let internal = node.status.addresses.iter().find(|a| a.type_ == "InternalIP")?;
    let ip: IpAddr = internal.address.parse().ok()?;
    Some(std::net::SocketAddr::new(ip, kubelet_port(node)).to_string())
}

pub(super) fn kubelet_port(node: &Node) -> u16 {
    const DEFAULT_PORT: u16 = 10250;
    let port = node.status.daemon_endpoints.kubelet_endpoint.port;
    if port == 0 { DEFAULT_PORT } else { port }
}

fn choose_container(pod: &Pod, name: &str, asked: &str) -> Result<String, Status> {
    let names = |list: &[skiff_proto::model::Container]| -> Vec<String> {
        list.iter().map(|c| c.name.clone()).collect()
    };
    let (containers, init) = (names(&pod.spec.containers), names(&pod.spec.init_containers));
    let ephemeral = names(&pod.spec.ephemeral_containers);
    let known =
        |wanted: &str| containers.iter().chain(&init).chain(&ephemeral).any(|c| c == wanted);
    if !asked.is_empty() {
        if known(asked) {
            return Ok(asked.to_owned());
        }
        return Err(Status::bad_request(format!("container {asked} is not valid for pod {name}")));
    }
    if let Some(marked) = pod.metadata.annotations.get(DEFAULT_CONTAINER).filter(|c| known(c)) {
        return Ok(marked.clone());
    }
    match containers.as_slice() {
        [only] => Ok(only.clone()),
        _ => {
            let mut message = format!(
                "a container name must be specified for pod {name}, choose one of: [{}]",
                containers.join(" ")
            );
            for (kind, names) in [("init", &init), ("ephemeral", &ephemeral)] {
                if !names.is_empty() {
                    message += &format!(" or one of the {kind} containers: [{}]", names.join(" "));
                }
            }
            Err(Status::bad_request(message))
        }
    }
}

/// Why a container has no log yet, by its status, in upstream's words.
fn waiting(found: &PodContainer, previous: bool) -> Option<String> {
    let (name, pod) = (&found.container, &found.pod.metadata.name);
    let status = &found.pod.status;
    let all = status.container_statuses.iter().chain(&status.init_container_statuses);
    let mut all = all.chain(&status.ephemeral_container_statuses);
    let container: Option<&ContainerStatus> = all.find(|c| c.name == *name);
    if previous {
        return Some(format!("previous terminated container {name:?} in pod {pod:?} not found"));
    }
    let reason = container.and_then(|c| c.state.waiting.as_ref()).map(|w| w.reason.as_str());
    let why = match (container, reason) {
        (Some(c), None) if c.state.running.is_some() => return None,
        (Some(c), None) if c.state.terminated.is_some() => {
            return Some(format!("container {name:?} in pod {pod:?} is terminated"));
        }
        (_, Some("ErrImagePull")) => "image can't be pulled",
        (_, Some("ImagePullBackOff")) => "trying and failing to pull image",
        (_, Some(reason)) => reason,
        (_, None) => "ContainerCreating",
    };
    Some(format!("container {name:?} in pod {pod:?} is waiting to start: {why}"))
}

#[cfg(test)]
mod tests {
    use skiff_kit::pki::Ca;
    use skiff_kit::tls::client_config;

    use super::*;

    #[tokio::test]
    async fn a_namespace_with_many_streams_gets_its_own_connection() {
        let directory = tempfile::tempdir().expect("a directory");
        let ca = Ca::load_or_create(directory.path(), "kubelet").expect("a CA");
        let nodes = Nodes::new(Some(client_config(&ca.cert_pem, None).expect("a configuration")));
        // A channel connects only for its first call.
        let lane = |namespace| nodes.lane("n1", "127.0.0.1:1", namespace).expect("a lane");
        let is_shared = |lane: &Lane| matches!(lane, Lane::Shared { .. });
        let open = |_| lane("shop").carry(futures_util::stream::pending::<()>());
        let streams: Vec<_> = (0..300).map(open).collect();
        let Lane::Namespace(own) = lane("shop") else { panic!("it is on the shared connection") };
        assert_eq!(Arc::strong_count(&own), 300 - MAX_SHARED_STREAMS / 2 + 1);
        assert!(is_shared(&lane("bank")));
        drop(streams);
        assert_eq!(Arc::strong_count(&own), 1);
        assert!(is_shared(&lane("shop")));
    }
}
