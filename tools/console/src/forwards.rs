//! Local ports that lead to pods. They stay open until they are stopped or the console exits.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::sync::Arc;

use serde::Serialize;
use serde_json::json;
use skiff_client::{Api, Target};
use skiff_inspect::fields::{is_ready, is_terminating, name};
use skiff_inspect::forward::{carry, pod_port};
use skiff_proto::Status;
use skiff_proto::resource::{PODS, SERVICES};
use skiff_proto::status::reason;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::{Address, Cluster, parse, pods_of};
use crate::rights;
use crate::socket::Socket;

const MAX_FORWARDS: usize = 20;
const MAX_CONNECTIONS: usize = 100;

/// By local port.
pub type Forwards = watch::Sender<BTreeMap<u16, Forward>>;

#[derive(Serialize)]
pub struct Forward {
    object: Address,
    port: NonZeroU16,
    /// Why the latest connection failed.
    error: Option<String>,
    /// Dropping it closes the port and its connections.
    #[serde(skip)]
    _task: JoinSet<()>,
}

/// A `local_port` of 0 picks a free one.
pub async fn start(
    cluster: &Cluster,
    object: Address,
    port: NonZeroU16,
    local_port: u16,
) -> Result<(), Status> {
    let remote = Remote { api: cluster.api.clone(), object: cluster.resolve(&object)?.1, port };
    let (pod, _) = remote.resolve().await?;
    if !rights::may(cluster, "create", &pod.subresource("portforward")).await? {
        return Err(Status::new(reason::FORBIDDEN, "you may not create pods/portforward"));
    }
    if cluster.forwards.borrow().len() >= MAX_FORWARDS {
        let message = format!("{MAX_FORWARDS} ports are already forwarded: stop one first");
        return Err(Status::bad_request(message));
    }
    let failed =
        |error| Status::bad_request(format!("cannot listen on 127.0.0.1:{local_port}: {error}"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local_port)).await.map_err(failed)?;
    let local_port = listener.local_addr().map_err(failed)?.port();
    let mut task = JoinSet::new();
    task.spawn(remote.serve(listener, local_port, cluster.forwards.clone()));
    let forward = Forward { object, port, error: None, _task: task };
    cluster.forwards.send_modify(|all| drop(all.insert(local_port, forward)));
    Ok(())
}

pub async fn send(forwards: &Forwards, socket: &mut Socket) -> Result<(), Status> {
    let mut forwards = forwards.subscribe();
    loop {
        let all = json!(*forwards.borrow_and_update());
        socket.send(all).await;
        forwards.changed().await.map_err(Status::internal)?;
    }
}

#[derive(Clone)]
struct Remote {
    api: Arc<dyn Api>,
    object: Target,
    port: NonZeroU16,
}

impl Remote {
    /// Each connection chooses its pod, so that a forward outlasts a rollout.
    async fn resolve(&self) -> Result<(Target, u16), Status> {
        let object = parse(&*self.api.get(&self.object).await?);
        let pods = pods_of(&*self.api, &object).await?;
        let running = pods.iter().filter(|pod| pod["status"]["phase"] == "Running");
        let pod = running.max_by_key(|pod| (!is_terminating(pod), is_ready(pod)));
        let pod =
            pod.ok_or_else(|| Status::bad_request("there is no running pod to forward to"))?;
        let service = (self.object.resource == SERVICES).then_some(&object);
        let port = pod_port(&self.port.to_string(), pod, service);
        let port = port.map_err(|error| Status::bad_request(error.to_string()))?;
        Ok((Target::one(&PODS, &self.object.namespace, name(pod)), port))
    }

    async fn connect(self, connection: TcpStream) -> Result<(), Status> {
        let (pod, port) = self.resolve().await?;
        let result = carry(&*self.api, &pod, connection, port).await;
        result.map_err(|error| Status::unavailable(error.to_string()))
    }

    async fn serve(self, listener: TcpListener, local_port: u16, forwards: Forwards) {
        skiff_kit::accept::serve("port forward", listener, MAX_CONNECTIONS, |connection, _| {
            let (connected, forwards) = (self.clone().connect(connection), forwards.clone());
            async move {
                let error = connected.await.err().map(|status| status.message);
                forwards.send_modify(|all| {
                    if let Some(forward) = all.get_mut(&local_port) {
                        forward.error = error;
                    }
                });
            }
        })
        .await;
    }
}
