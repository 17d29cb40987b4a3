//! `POST /volumes`, for `skiff backup` and `skiff volume`. Only the API server may call it, after it has authorized
//! `create` on `nodes/volumes`.
//! `skiff_proto::node::volumes` defines the protocol.

use std::convert::Infallible;
use std::error::Error;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{Method, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use skiff_archive::{Interruptible, Sink};
use skiff_client::{Api, Target};
use skiff_kit::edge;
use skiff_proto::model::{PersistentVolume, Pod};
use skiff_proto::node::volumes::{Features, HoldReply, KUBELET_PATH, Request};
use skiff_proto::resource::{PERSISTENT_VOLUMES, PODS};
use skiff_volume::Config;
use skiff_volume::directory::is_local;
use skiff_volume::error::FolderError;
use skiff_volume::moves::Moves;
use skiff_volume::transfer::{self, TransferError};
use skiff_volume::trash::Trash;
use skiff_volume::users::VolumesInUse;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tracing::Instrument;

use super::pages::{TEXT, failure, page, with_body};
use crate::backup::hold::{HoldError, Holds};
use crate::host::upload::{Upload, forward_within};
use crate::ports::{Phase, Runtime};
use crate::worker::Workers;

const QUEUED_CHUNKS: usize = 8;
/// Longer than the command waits for its bucket.
const RESTORE_STALL: Duration = Duration::from_secs(900);
static READS: Semaphore = Semaphore::const_new(4);

pub(super) type Outcome<T = Response<Body>> = Result<T, Box<dyn Error + Send + Sync>>;

pub fn is_request<B>(request: &http::Request<B>) -> bool {
    request.method() == Method::POST && request.uri().path() == KUBELET_PATH
}

/// Serves `POST /volumes`.
pub struct VolumeEndpoint {
    pub api: Arc<dyn Api>,
    pub runtime: Arc<dyn Runtime>,
    pub config: Arc<Config>,
    pub holds: Arc<Holds>,
    pub moves: Arc<Moves>,
    pub volumes_in_use: Arc<VolumesInUse>,
    pub trash: Arc<Trash>,
    pub workers: Arc<Workers>,
}

impl VolumeEndpoint {
    pub async fn respond(self: Arc<Self>, request: http::Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let response = self.serve(head.uri.query().unwrap_or_default(), body).await;
        response.unwrap_or_else(|error| failure(StatusCode::BAD_REQUEST, error))
    }

    async fn serve(self: Arc<Self>, query: &str, body: Body) -> Outcome {
        let request = Request::parse(query)?;
        let verb = request.verb().name();
        let span = tracing::info_span!("volumes", verb = %verb, object = %request.object());
        self.dispatch(request, body).instrument(span).await
    }

    async fn dispatch(self: Arc<Self>, request: Request<'_>, body: Body) -> Outcome {
        tracing::debug!("request received");
        match request {
            Request::Features => Ok(page(TEXT, Features::current().to_json())),
            Request::Read { volume } => self.read(volume).await,
            Request::Write { volume } => self.write(volume, body).await,
            Request::Scan { volume, copy_id } => self.scan(volume, copy_id, body).await,
            Request::Reflink { volume, copy_id } => self.reflink(volume, copy_id).await,
            Request::Hold { namespace, pod, id } => self.start_hold(namespace, pod, id).await,
            Request::Release { id } => {
                self.holds.release(id);
                Ok(page(TEXT, ""))
            }
            Request::Trash => self.list_trash().await,
            Request::ReadableTrash => self.list_readable_trash().await,
            Request::Purge { entry } => self.purge(entry).await,
            Request::Export { entry } => self.export(entry).await,
            Request::Import { volume } => self.import(volume, body).await,
            Request::Undelete { entry, volume, restart } => {
                self.start_undelete(entry, volume, restart).await
            }
            Request::MoveSize { volume } => self.move_size(volume).await,
            Request::MoveCheck { volume, bytes } => self.check_move(volume, bytes).await,
            Request::MoveOut { volume, id, restart } => Ok(self.move_out(volume, id, restart)),
            Request::MoveRenew { volume, id } => Ok(self.renew_move(volume, id)),
            Request::MoveIn { volume, id } => self.receive(volume, id, body).await,
            Request::MoveEnd { volume, id } => self.end_move(volume, id).await,
            Request::Inventory { namespace } => self.inventory(namespace).await,
            Request::Collect { directory } => self.collect(directory).await,
        }
    }

    pub(super) async fn get_volume(&self, name: &str) -> Outcome<PersistentVolume> {
        let volume = self.api.get(&Target::one(&PERSISTENT_VOLUMES, "", name)).await?.parse()?;
        if is_local(&volume) { Ok(volume) } else { Err("it is not a skiff-local volume".into()) }
    }

    /// For a request that replaces the volume's files.
    pub(super) async fn get_writable_volume(&self, name: &str) -> Outcome<PersistentVolume> {
        match self.volumes_in_use.is_fenced(name) {
            true => Err(FolderError::Moving.into()),
            false => self.get_volume(name).await,
        }
    }

    async fn read(self: Arc<Self>, name: &str) -> Outcome {
        let Some(dir) = self.source(name).await? else {
            return Ok(Response::builder().status(StatusCode::NO_CONTENT).body(Body::empty())?);
        };
        send_archive(dir)
    }

    async fn write(self: Arc<Self>, name: &str, body: Body) -> Outcome {
        let volume = self.get_writable_volume(name).await?;
        // A container keeps running when its directory is deleted.
        for uid in self.volumes_in_use.with_users(name, Clone::clone) {
            let (_, containers) = self.runtime.pod_state(&uid).await?;
            if containers.iter().any(|container| container.phase == Phase::Running) {
                return Err(TransferError::InUse.into());
            }
        }
        let (sender, mut archive) = Upload::channel();
        let restore = move || {
            let input = (&*self.trash, &mut archive as &mut dyn io::Read);
            transfer::restore(&self.config, &self.volumes_in_use, &volume, input)
        };
        let restored = edge::blocking("kubelet-backup", name.to_owned(), restore);
        let lines = tokio::join!(restored, forward_within(body, sender, RESTORE_STALL)).0??;
        tracing::info!(volume = name, "restored a volume from a backup");
        Ok(page(TEXT, lines.join("\n")))
    }

    async fn start_hold(self: Arc<Self>, namespace: &str, name: &str, id: &str) -> Outcome {
        let (id, pod) = (id.to_owned(), self.api.get(&Target::one(&PODS, namespace, name)).await?);
        let pod: Pod = pod.parse()?;
        let (sender, response) = stream(TEXT);
        spawn(async move {
            let send = |reply: HoldReply| drop(sender.try_send(line(reply)));
            match self.holds.hold(&pod, &id, &send, sender.closed()).await {
                Ok(()) => send(HoldReply::Released),
                Err(HoldError::Busy) => send(HoldReply::Busy),
                Err(error) => send(HoldReply::Error(error.to_string())),
            }
        });
        Ok(response)
    }
}

pub(super) fn send_archive(dir: PathBuf) -> Outcome {
    write_response(dir.display().to_string(), move |output| skiff_archive::pack(&dir, output))
}

/// Responds with the entries of `produce` as an archive. `name` is for the log.
pub(super) fn send(
    name: String,
    produce: impl FnOnce(&mut dyn Sink) -> Result<(), skiff_archive::Error> + Send + 'static,
) -> Outcome {
    write_response(name, move |output| {
        // Slow files may yield no block for hours, and the node serves only a few readers at once.
        let client = output.0.clone();
        let is_interrupted = &|| client.is_closed();
        skiff_archive::encode(output, |sink| produce(&mut Interruptible { sink, is_interrupted }))
    })
}

fn write_response(
    name: String,
    write: impl FnOnce(&mut Download) -> Result<(), skiff_archive::Error> + Send + 'static,
) -> Outcome {
    let permit = READS.try_acquire().map_err(|_| "too many backups are reading from this node")?;
    let (sender, response) = stream("application/octet-stream");
    // The archive carries its own errors.
    let pack = move || {
        let _permit = permit;
        write(&mut Download(sender))
    };
    spawn(edge::blocking("kubelet-backup", name, pack));
    Ok(response)
}

/// Starts work that outlasts its request, and whose log lines still name the request's object.
pub(super) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    skiff_kit::spawn(work.in_current_span())
}

pub(super) fn line(reply: impl Display) -> Bytes {
    format!("{reply}\n").into()
}

/// The sender closes when the client disconnects.
pub(super) fn stream(content_type: &'static str) -> (mpsc::Sender<Bytes>, Response<Body>) {
    let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS);
    let frames = ReceiverStream::new(chunks).map(|chunk| Ok::<_, Infallible>(Frame::data(chunk)));
    (sender, with_body(content_type, Body::new(StreamBody::new(frames))))
}

/// A response body for a thread that may block.
struct Download(mpsc::Sender<Bytes>);

impl Write for Download {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
