//! Exec and attach: a command in a running container, or what it runs already; its streams over
//! one gRPC call.

use std::pin::Pin;

use futures_util::{Stream, StreamExt};
use skiff_kit::edge;
use skiff_proto::grpc::api::ExecOutput;
use skiff_proto::grpc::api::exec_output::Output;
use skiff_proto::grpc::node::node_exec_input::Input;
use skiff_proto::grpc::node::{
    NodeCsiRequest, NodeCsiResponse, NodeExecInput, NodeExecStart, NodeLogsRequest,
    NodePortForwardInput, NodeStats, NodeStatsRequest, NodeTraceRequest, NodeTraceResponse,
    node_server,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Service;
use super::logs::LogStream;
use super::port_forward::PortStream;
use crate::ports::{ContainerState, ExecIo, ExecPurpose, Phase};
use crate::stats;

pub type ExecStream = Pin<Box<dyn Stream<Item = Result<ExecOutput, Status>> + Send>>;

/// Chunks waiting in each direction; a slow side slows the other down.
const CHUNKS: usize = 16;

pub(super) fn bad(text: impl Into<String>) -> Status {
    skiff_proto::Status::bad_request(text).into()
}

pub(super) fn internal(why: impl std::fmt::Display) -> Status {
    skiff_proto::Status::internal(why).into()
}

fn object(start: &NodeExecStart) -> String {
    format!("{}/{}", start.namespace, start.pod)
}

#[tonic::async_trait]
impl node_server::Node for Service {
    type LogsStream = LogStream;
    type ExecStream = ExecStream;
    type AttachStream = ExecStream;
    type PortForwardStream = PortStream;

    async fn logs(&self, request: Request<NodeLogsRequest>) -> Result<Response<LogStream>, Status> {
        Ok(Response::new(self.serve_logs(request.into_inner()).await?))
    }

    async fn exec(
        &self,
        request: Request<Streaming<NodeExecInput>>,
    ) -> Result<Response<ExecStream>, Status> {
        let (start, input) = begin(request).await?;
        if start.command.is_empty() {
            return Err(bad("you must specify at least one command for the container"));
        }
        let container = self.find(&start).await?;
        Ok(Response::new(self.run(start, container, input)))
    }

    async fn attach(
        &self,
        request: Request<Streaming<NodeExecInput>>,
    ) -> Result<Response<ExecStream>, Status> {
        let (start, input) = begin(request).await?;
        if !start.command.is_empty() {
            return Err(bad("an attach request must not specify a command"));
        }
        let container = self.find(&start).await?;
        Ok(Response::new(self.run(start, container, input)))
    }

    async fn port_forward(
        &self,
        request: Request<Streaming<NodePortForwardInput>>,
    ) -> Result<Response<PortStream>, Status> {
        Ok(Response::new(self.serve_port_forward(request.into_inner()).await?))
    }

    async fn trace(
        &self,
        request: Request<NodeTraceRequest>,
    ) -> Result<Response<NodeTraceResponse>, Status> {
        Ok(Response::new(self.serve_trace(request.into_inner()).await?))
    }

    async fn csi(
        &self,
        request: Request<NodeCsiRequest>,
    ) -> Result<Response<NodeCsiResponse>, Status> {
        Ok(Response::new(super::csi::serve(&self.config.root_dir, request.into_inner()).await?))
    }

    async fn stats(&self, _: Request<NodeStatsRequest>) -> Result<Response<NodeStats>, Status> {
        Ok(Response::new(stats::serve(&self.stats, &self.runtime).await?))
    }
}

async fn begin(
    request: Request<Streaming<NodeExecInput>>,
) -> Result<(NodeExecStart, Streaming<NodeExecInput>), Status> {
    let mut input = request.into_inner();
    match input.message().await?.and_then(|message| message.input) {
        Some(Input::Start(start)) => Ok((start, input)),
        _ => Err(bad("the first message must be a start message")),
    }
}

impl Service {
    async fn find(&self, start: &NodeExecStart) -> Result<ContainerState, Status> {
        let running = edge::caught("kubelet-exec", object(start), self.running(start)).await;
        running.map_err(internal)?
    }

    async fn running(&self, start: &NodeExecStart) -> Result<ContainerState, Status> {
        let uid = self.static_pods.runtime_uid(&start.uid);
        let state = self.runtime.pod_state(&uid).await;
        let (_, containers) = state.map_err(internal)?;
        // containerd reports an unknown state if a busy shim takes more than two seconds to respond.
        let may_run = |phase: &Phase| matches!(phase, Phase::Running | Phase::Unknown);
        let named =
            containers.into_iter().filter(|c| c.name == start.container && may_run(&c.phase));
        let running = named.min_by_key(|c| c.phase != Phase::Running);
        running.ok_or_else(|| bad(format!("container not found ({:?})", start.container)))
    }

    fn run(
        &self,
        start: NodeExecStart,
        container: ContainerState,
        input: Streaming<NodeExecInput>,
    ) -> ExecStream {
        let (output, result) = mpsc::channel(CHUNKS);
        let (stdout, stdout_chunks) = mpsc::channel(CHUNKS);
        let (stderr, stderr_chunks) = mpsc::channel(CHUNKS);
        let (stdin, stdin_chunks) = mpsc::channel(CHUNKS);
        let (resize, resizes) = mpsc::channel(CHUNKS);
        let io = ExecIo {
            stdin: start.stdin.then_some(stdin_chunks),
            stdout,
            stderr,
            resize: start.tty.then_some(resizes),
            tty: start.tty,
            timeout: None,
            purpose: ExecPurpose::Client,
        };
        let reading = skiff_kit::spawn(read_input(input, stdin, resize));
        let (runtime, object) = (self.runtime.clone(), object(&start));
        skiff_kit::spawn(async move {
            let out = forward(stdout_chunks, Output::Stdout, &output);
            let err = forward(stderr_chunks, Output::Stderr, &output);
            // A disconnect closes the streams. The command keeps running.
            let streams = async {
                tokio::select! {
                    _ = async { tokio::join!(out, err) } => {}
                    () = output.closed() => {}
                }
                reading.abort();
            };
            let work = async {
                if start.command.is_empty() {
                    return runtime.attach(&container.id, io).await.map(|()| 0);
                }
                runtime.exec(&container.id, &start.command, io).await
            };
            let ran = async { tokio::join!(work, streams).0 };
            let code = edge::caught("kubelet-exec", &object, ran).await;
            let code = code.map_err(internal).and_then(|code| code.map_err(internal));
            reading.abort();
            let last = match code {
                Ok(code) => Ok(ExecOutput { output: Some(Output::ExitCode(code)) }),
                Err(status) => Err(status),
            };
            let _ = output.send(last).await;
        });
        Box::pin(ReceiverStream::new(result))
    }
}

async fn forward(
    mut chunks: mpsc::Receiver<bytes::Bytes>,
    wrap: fn(bytes::Bytes) -> Output,
    to: &mpsc::Sender<Result<ExecOutput, Status>>,
) {
    while let Some(chunk) = chunks.recv().await {
        let _ = to.send(Ok(ExecOutput { output: Some(wrap(chunk)) })).await;
    }
}

/// Hands on input until the client closes it; dropping the sender closes the command's stdin.
async fn read_input(
    mut input: Streaming<NodeExecInput>,
    stdin: mpsc::Sender<bytes::Bytes>,
    resize: mpsc::Sender<(u16, u16)>,
) {
    let mut stdin = Some(stdin);
    while let Some(Ok(message)) = input.next().await {
        match message.input {
            Some(Input::Stdin(data)) => {
                if let Some(sender) = &stdin
                    && sender.send(data).await.is_err()
                {
                    stdin = None;
                }
            }
            Some(Input::CloseStdin(_)) => stdin = None,
            Some(Input::Resize(size)) => {
                let side = |n: u32| u16::try_from(n).unwrap_or(u16::MAX);
                // Without a terminal nobody listens.
                let _ = resize.try_send((side(size.width), side(size.height)));
            }
            Some(Input::Start(_)) | None => {}
        }
    }
}
