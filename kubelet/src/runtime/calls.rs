//! containerd's calls of one message and one answer.
//!
//! The generated clients have twenty kilobytes of tonic compiled for every message. Here a message
//! is bytes before tonic sees it, so that one piece of code carries them all. Streams go through
//! the generated clients.

use bytes::{Buf, BufMut, Bytes};
use containerd_client::services::v1 as api;
use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::snapshots::{self as snap, snapshots_client::SnapshotsClient};
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

pub const ANSWER_MAX_BYTES: usize = 64 << 20;

/// One line a call: its method, its name in the protocol, what goes and what comes back.
macro_rules! calls {
    ($($service:ident $path:literal {
        $($method:ident $name:literal: $request:ty => $answer:ty,)*
    })*) => {
        $(
            pub struct $service(pub Channel);

            impl $service {
                $(
                    pub async fn $method(
                        &self,
                        request: Request<$request>,
                    ) -> Result<Response<$answer>, Status> {
                        let path = concat!("/containerd.services.", $path, "/", $name);
                        read(send(&self.0, path, written(request)).await?)
                    }
                )*
            }
        )*
    };
}

calls! {
    Containers "containers.v1.Containers" {
        get "Get": api::GetContainerRequest => api::GetContainerResponse,
        create "Create": api::CreateContainerRequest => api::CreateContainerResponse,
        update "Update": api::UpdateContainerRequest => api::UpdateContainerResponse,
        delete "Delete": api::DeleteContainerRequest => (),
    }
    Tasks "tasks.v1.Tasks" {
        create "Create": api::CreateTaskRequest => api::CreateTaskResponse,
        start "Start": api::StartRequest => api::StartResponse,
        delete "Delete": api::DeleteTaskRequest => api::DeleteResponse,
        delete_process "DeleteProcess": api::DeleteProcessRequest => api::DeleteResponse,
        get "Get": api::GetRequest => api::GetResponse,
        list "List": api::ListTasksRequest => api::ListTasksResponse,
        kill "Kill": api::KillRequest => (),
        exec "Exec": api::ExecProcessRequest => (),
        resize_pty "ResizePty": api::ResizePtyRequest => (),
        close_io "CloseIO": api::CloseIoRequest => (),
        update "Update": api::UpdateTaskRequest => (),
        wait "Wait": api::WaitRequest => api::WaitResponse,
    }
    Snapshots "snapshots.v1.Snapshots" {
        prepare "Prepare": snap::PrepareSnapshotRequest => snap::PrepareSnapshotResponse,
        view "View": snap::ViewSnapshotRequest => snap::ViewSnapshotResponse,
        mounts "Mounts": snap::MountsRequest => snap::MountsResponse,
        commit "Commit": snap::CommitSnapshotRequest => (),
        remove "Remove": snap::RemoveSnapshotRequest => (),
        stat "Stat": snap::StatSnapshotRequest => snap::StatSnapshotResponse,
        usage "Usage": snap::UsageRequest => snap::UsageResponse,
    }
    Images "images.v1.Images" {
        get "Get": api::GetImageRequest => api::GetImageResponse,
        list "List": api::ListImagesRequest => api::ListImagesResponse,
        create "Create": api::CreateImageRequest => api::CreateImageResponse,
        update "Update": api::UpdateImageRequest => api::UpdateImageResponse,
        delete "Delete": api::DeleteImageRequest => (),
    }
    Leases "leases.v1.Leases" {
        create "Create": api::CreateRequest => api::CreateResponse,
        add_resource "AddResource": api::AddResourceRequest => (),
        list "List": api::ListRequest => api::ListResponse,
        list_resources "ListResources": api::ListResourcesRequest => api::ListResourcesResponse,
        delete "Delete": api::DeleteRequest => (),
    }
    Diff "diff.v1.Diff" {
        apply "Apply": api::ApplyRequest => api::ApplyResponse,
    }
    Introspection "introspection.v1.Introspection" {
        plugins "Plugins": api::PluginsRequest => api::PluginsResponse,
    }
    Version "version.v1.Version" {
        version "Version": () => api::VersionResponse,
    }
}

impl Containers {
    /// One at a time. Each carries its whole specification, with seven variables for every Service
    /// of its namespace: a hundred pods beside 500 Services have more than containerd sends in one
    /// answer, and than anybody wants to hold.
    pub async fn list(
        &self,
        request: Request<api::ListContainersRequest>,
    ) -> Result<Streaming<api::ListContainerMessage>, Status> {
        let client = ContainersClient::new(self.0.clone());
        let answer =
            client.max_decoding_message_size(ANSWER_MAX_BYTES).list_stream(request).await?;
        Ok(answer.into_inner())
    }
}

impl Snapshots {
    /// They come in pieces.
    pub async fn list(
        &self,
        request: Request<snap::ListSnapshotsRequest>,
    ) -> Result<Response<Streaming<snap::ListSnapshotsResponse>>, Status> {
        let client = SnapshotsClient::new(self.0.clone());
        client.max_decoding_message_size(ANSWER_MAX_BYTES).list(request).await
    }
}

/// Boxed, so that it is compiled here and not within every call.
fn send(
    channel: &Channel,
    path: &'static str,
    request: Request<Bytes>,
) -> BoxFuture<'static, Result<Response<Bytes>, Status>> {
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(ANSWER_MAX_BYTES);
    Box::pin(async move {
        let ready = grpc.ready().await;
        ready.map_err(|why| Status::unknown(format!("Service was not ready: {why}")))?;
        grpc.unary(request, PathAndQuery::from_static(path), Plain).await
    })
}

fn written(request: Request<impl Message>) -> Request<Bytes> {
    request.map(|message| message.encode_to_vec().into())
}

fn read<A: Message + Default>(answer: Response<Bytes>) -> Result<Response<A>, Status> {
    let (metadata, bytes, extensions) = answer.into_parts();
    let message = A::decode(bytes).map_err(|why| Status::internal(why.to_string()))?;
    Ok(Response::from_parts(metadata, message, extensions))
}

/// Messages that are bytes already.
struct Plain;

impl Codec for Plain {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Plain {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(message);
        Ok(())
    }
}

impl Decoder for Plain {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
