//! A shell in a container.
//!
//! The first byte of each message from the page is its channel. The shell's output is sent as
//! binary messages, and its exit code as data.

use futures_util::{StreamExt, stream};
use serde_json::json;
use skiff_client::upgraded::{Channels, Receiver};
use skiff_client::{ExecInput, ExecOptions, ExecOutput};
use skiff_proto::Status;
use tokio::io::AsyncRead;
use tokio::sync::{Semaphore, mpsc};

use crate::cluster::{Address, Cluster};
use crate::socket::Socket;

const STDIN: u8 = 0;
/// The width and the height, as big-endian 16-bit numbers.
const RESIZE: u8 = 1;
/// The terminal has shown one message. A browser has no flow control of its own.
const ACKNOWLEDGE: u8 = 2;
const MAX_UNACKNOWLEDGED: usize = 32;
const SCRIPT: &str = "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh";

pub async fn serve(
    cluster: &Cluster,
    pod: &Address,
    container: String,
    socket: &mut Socket,
    receiver: Receiver<impl AsyncRead + Unpin>,
) {
    // The queue holds a large paste, so that acknowledgements behind it are still read.
    let (keys, input) = mpsc::channel(1024);
    let window = Semaphore::new(MAX_UNACKNOWLEDGED);
    let mut channels = Channels::new(receiver);
    let reading = async {
        while let Ok(Some((channel, data))) = channels.next().await {
            let input = match (channel, &*data) {
                (STDIN, _) => ExecInput::Stdin(data),
                (RESIZE, &[a, b, c, d]) => ExecInput::Resize {
                    width: u16::from_be_bytes([a, b]),
                    height: u16::from_be_bytes([c, d]),
                },
                (ACKNOWLEDGE, _) if window.available_permits() < MAX_UNACKNOWLEDGED => {
                    window.add_permits(1);
                    continue;
                }
                _ => continue,
            };
            // The shell has ended if this fails, and `run` reports that.
            let _ = keys.send(input).await;
        }
    };
    let running = async {
        match run(cluster, pod, container, socket, &window, input).await {
            Ok(code) => socket.send(json!({"exit": code})).await,
            Err(status) => socket.error(&status).await,
        }
        // The page closes the socket when it has read that.
        std::future::pending().await
    };
    tokio::select! {
        () = reading => {}
        () = running => {}
    }
}

async fn run(
    cluster: &Cluster,
    pod: &Address,
    container: String,
    socket: &Socket,
    window: &Semaphore,
    mut input: mpsc::Receiver<ExecInput>,
) -> Result<i32, Status> {
    cluster.check_writable()?;
    let (_, target) = cluster.resolve(pod)?;
    let command = ["sh", "-c", SCRIPT].map(str::to_owned).to_vec();
    let options = ExecOptions { container, command, stdin: true, tty: true };
    let input = Box::pin(stream::poll_fn(move |context| input.poll_recv(context)));
    let mut output = cluster.api.exec(&target, &options, input).await?;
    while let Some(output) = output.next().await {
        match output? {
            ExecOutput::Stdout(bytes) | ExecOutput::Stderr(bytes) => {
                window.acquire().await.map_err(Status::internal)?.forget();
                socket.bytes(&bytes).await;
            }
            ExecOutput::Exit(code) => return Ok(code),
        }
    }
    Err(Status::unavailable("the connection to the container was lost"))
}
