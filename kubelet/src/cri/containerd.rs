//! containerd's own API on the CRI socket, because agents expect both on one socket. Only calls
//! that read are forwarded, and skiff's namespace has the name that Kubernetes uses.

use std::future::ready;
use std::sync::Arc;

use containerd_client::services::v1::events_client::EventsClient;
use containerd_client::services::v1::{GetNamespaceResponse, Namespace, SubscribeRequest};
use containerd_client::types::Envelope;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use prost::Message;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tower::{ServiceExt, service_fn};

use super::{Cri, api, unsupported};
use crate::host::rpc;
use crate::host::rpc_server::{Call, Reply, grpc, unary};

const NAMESPACE: &str = "k8s.io";
/// In the order of the CRI's `ContainerEventType`.
const TOPICS: [&str; 4] = ["/tasks/create", "/tasks/start", "/tasks/exit", "/containers/delete"];

type Events<T> = BoxStream<'static, Result<T, Status>>;

impl Cri {
    pub(super) async fn containerd(&self, call: Call, service: &str, method: &str) -> Reply {
        match (service, method) {
            // A list of one has the same encoding.
            ("Namespaces", "Get" | "List") => {
                let namespace = || Some(Namespace { name: NAMESPACE.into(), ..Default::default() });
                unary(call, |()| ready(Ok(GetNamespaceResponse { namespace: namespace() }))).await
            }
            ("Events", "Subscribe") => {
                let service = service_fn(|request: Request<SubscribeRequest>| async {
                    self.subscribe(request.into_inner().filters).await.map(Response::new)
                });
                grpc().server_streaming(service, call).await
            }
            (
                "Containers" | "Images" | "Tasks",
                "Get" | "List" | "ListStream" | "ListPids" | "Metrics",
            )
            | ("Content" | "Snapshots", "List" | "Info" | "Read" | "Stat" | "Usage" | "Mounts")
            | (
                "Version" | "Health" | "Introspection",
                "Version" | "Check" | "Plugins" | "Server",
            ) => self.forward(call).await.unwrap_or_else(Status::into_http),
            _ => unsupported(call, method).await,
        }
    }

    /// Each call has its own connection, so that a slow client cannot block the kubelet's.
    async fn connect(&self) -> Result<(Channel, String), Status> {
        let found = self.runtime.containerd();
        let (socket, namespace) = found.ok_or(Status::unimplemented("there is no containerd"))?;
        Ok((rpc::connect(socket).await.map_err(unavailable)?, namespace.into()))
    }

    async fn forward(&self, mut call: Call) -> Result<Reply, Status> {
        let (channel, namespace) = self.connect().await?;
        call.headers_mut().insert("containerd-namespace", namespace.parse().map_err(unavailable)?);
        channel.oneshot(call.map(Body::new)).await.map_err(unavailable)
    }

    async fn subscribe(&self, filters: Vec<String>) -> Result<Events<Envelope>, Status> {
        let (channel, namespace) = self.connect().await?;
        let translate = |term: &str| match term.trim().starts_with("namespace") {
            true => term.replace(NAMESPACE, &namespace),
            false => term.to_owned(),
        };
        let filters =
            filters.iter().map(|filter| filter.split_inclusive(',').map(translate).collect());
        let request = SubscribeRequest { filters: filters.collect() };
        let events = EventsClient::new(channel).subscribe(request).await?.into_inner();
        let own = events.try_filter(move |event| ready(event.namespace == namespace));
        Ok(own.map_ok(|event| Envelope { namespace: NAMESPACE.into(), ..event }).boxed())
    }

    /// The CRI's `GetContainerEvents`.
    pub(super) async fn container_events(self: &Arc<Self>, call: Call) -> Reply {
        let service = service_fn(|_: Request<()>| async {
            let events = self.subscribe(TOPICS.map(|topic| format!("topic=={topic:?}")).into());
            let cri = self.clone();
            let events = events.await?.try_filter_map(move |event| {
                let cri = cri.clone();
                async move { Ok(cri.container_event(event).await) }
            });
            Ok(Response::new(events.boxed()))
        });
        grpc().server_streaming(service, call).await
    }

    async fn container_event(&self, envelope: Envelope) -> Option<api::ContainerEventResponse> {
        let (payload, time) = (envelope.event?.value, envelope.timestamp?);
        let id = containerd_client::events::ContainerDelete::decode(&*payload).ok()?.id;
        // The exit of an exec has an ID of its own.
        if envelope.topic == "/tasks/exit"
            && containerd_client::events::TaskExit::decode(&*payload).ok()?.id != id
        {
            return None;
        }
        let mut event = api::ContainerEventResponse {
            container_id: id.clone(),
            container_event_type: TOPICS.iter().position(|topic| *topic == envelope.topic)? as i32,
            created_at: time
                .seconds
                .saturating_mul(1_000_000_000)
                .saturating_add(time.nanos.into()),
            ..Default::default()
        };
        let all = self.runtime.inventory().await.unwrap_or_default();
        let pod = all.iter().find(|entry| entry.id == id).map(|entry| &entry.pod);
        for entry in all.iter().filter(|entry| Some(&entry.pod) == pod) {
            let request = api::IdRequest { id: entry.id.clone(), verbose: false };
            if entry.container.is_some() {
                event
                    .containers_statuses
                    .extend(self.container_status(request).await.unwrap_or_default().status);
            } else if event.pod_sandbox_status.as_ref().is_none_or(|known| known.state != 0) {
                event.pod_sandbox_status =
                    self.sandbox_status(request).await.unwrap_or_default().status;
            }
        }
        Some(event)
    }
}

fn unavailable(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}
