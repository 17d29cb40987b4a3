//! Exec and attach: the client's streams to and from a container, over either protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::json;
use skiff_client::upgraded::{self, Gone, Wire};
use skiff_client::{
    Api, AttachOptions, ExecInput, ExecOptions, ExecOutput, ExecOutputStream, Target,
};
use skiff_proto::Status;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tonic::body::Body;

use super::channels::{self, ERROR, Reader, STDERR, STDOUT, Said, Sizes, Writer};
use super::protocol::{OVER_SPDY, OVER_WEB_SOCKET, Protocol};
use super::spdy::{Input, Output, Session};
use super::{STREAMS, WEB_SOCKET, switch, upgrade};
use crate::core::Core;
use crate::registry::edge::Edge;
use crate::rest::query::Query;

/// Pieces of input that wait for the container.
const QUEUED_INPUT: usize = 16;
/// How long a client may take to open the streams it asked for.
const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);

/// From the change of the protocol to the first output. kubectl makes its streams only then, up to 1.33 while it reads
/// already, and drops what it reads for a stream that is not there yet. No event tells that they are. Few commands say
/// something sooner.
const CLIENT_STREAMS: Duration = Duration::from_millis(20);

/// Which streams there are.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    stdin: bool,
    stdout: bool,
    stderr: bool,
    tty: bool,
}

pub async fn answer(
    core: &Arc<Core>,
    caller: Edge,
    target: Target,
    request: Request<Incoming>,
) -> Result<Response<Body>, Status> {
    let query = Query::parse(request.uri().query());
    let tty = query.flag("tty");
    let wanted = Wanted {
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        // A terminal has one output.
        stderr: query.flag("stderr") && !tty,
        tty,
    };
    if !(wanted.stdin || wanted.stdout || wanted.stderr) {
        let why = "you must specify at least 1 of stdin, stdout, stderr";
        return Err(Status::bad_request(why));
    }
    let upgrade = upgrade::negotiate(request.headers(), OVER_SPDY, OVER_WEB_SOCKET)?;
    let (input, said) = mpsc::channel(QUEUED_INPUT);
    let said = Box::pin(received(said));
    let container = query.text("container").to_owned();
    let pod = Target { subresource: String::new(), ..target.clone() };
    // Before the protocol changes a failure can still be told as one of HTTP.
    let output = if target.subresource == "attach" {
        let options = AttachOptions { container, stdin: wanted.stdin, tty };
        caller.attach(&pod, &options, said).await?
    } else {
        let command = query.all("command").map(str::to_owned).collect();
        let options = ExecOptions { container, command, stdin: wanted.stdin, tty };
        caller.exec(&pod, &options, said).await?
    };
    let (wire, protocol) = (upgrade.wire, Protocol::named(&upgrade.protocol));
    switch(core, &STREAMS, &upgrade, request, move |io| async move {
        match wire {
            Wire::WebSocket(_) => over_web_socket(io, protocol, wanted, input, output).await,
            Wire::Plain => over_spdy(io, protocol, wanted, input, output).await,
        }
    })
}

/// What a channel receives, as a stream.
pub fn received<T: Send>(receiver: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send {
    futures_util::stream::unfold(receiver, |mut receiver| async move {
        Some((receiver.recv().await?, receiver))
    })
}

async fn over_web_socket(
    io: impl AsyncRead + AsyncWrite + Send + 'static,
    protocol: Protocol,
    wanted: Wanted,
    input: mpsc::Sender<ExecInput>,
    output: ExecOutputStream,
) {
    let (sender, mut receiver) = upgraded::open(io, WEB_SOCKET);
    // The first message says that the connection stands.
    let first = if wanted.stdout {
        STDOUT
    } else if wanted.stderr {
        STDERR
    } else {
        ERROR
    };
    let back = Back::Channels(Writer { sender, base64: protocol.base64 });
    if back.write(first, &[]).await.is_err() {
        return;
    }
    let listen = async {
        let mut reader = Reader::new(protocol.base64);
        while let Ok(Some(piece)) = receiver.next().await {
            let Some(said) = reader.read(piece.data, piece.first) else { continue };
            // A command that does not read any more still has something to say.
            let _ = input.send(said.into()).await;
        }
    };
    let tell = async {
        tokio::time::sleep(CLIENT_STREAMS).await;
        back.tell(output, protocol, wanted).await;
    };
    tokio::select! {
        () = listen => return,
        () = tell => {}
    }
    receiver.linger().await;
}

async fn over_spdy(
    io: TokioIo<Upgraded>,
    protocol: Protocol,
    wanted: Wanted,
    input: mpsc::Sender<ExecInput>,
    output: ExecOutputStream,
) {
    let (sender, receiver) = upgraded::open(io, Wire::Plain);
    let mut opened = Session::start(sender, receiver);
    let gathering = gather(&mut opened, protocol, wanted);
    let Ok(Some(mut streams)) = tokio::time::timeout(STREAMS_TIMEOUT, gathering).await else {
        tracing::debug!("a client did not open the streams it asked for");
        return;
    };
    let mut take = |name: &str| streams.remove(name);
    let Some(error) = take("error") else { return };
    let (stdin, resize) = (take("stdin"), take("resize"));
    let back = Back::Streams {
        error: error.output,
        stdout: take("stdout").map(|stream| stream.output),
        stderr: take("stderr").map(|stream| stream.output),
    };
    let stdin = async {
        let Some(mut stdin) = stdin else { return std::future::pending().await };
        while let Some(Input::Data(data)) = stdin.input.recv().await {
            let _ = input.send(ExecInput::Stdin(data)).await;
        }
        let _ = input.send(ExecInput::CloseStdin).await;
        std::future::pending().await
    };
    let resize = async {
        let Some(mut resize) = resize else { return std::future::pending().await };
        let mut sizes = Sizes::default();
        while let Some(Input::Data(data)) = resize.input.recv().await {
            if let Some(size) = sizes.read(&data) {
                let _ = input.send(Said::Resize(size).into()).await;
            }
        }
        std::future::pending().await
    };
    let hung_up = async { while opened.recv().await.is_some() {} };
    tokio::select! {
        () = stdin => {}
        () = resize => {}
        () = hung_up => {}
        () = back.tell(output, protocol, wanted) => {}
    }
}

/// The streams that a client has asked for, by their type; `None`: it has gone.
async fn gather(
    opened: &mut mpsc::Receiver<super::spdy::Stream>,
    protocol: Protocol,
    wanted: Wanted,
) -> Option<HashMap<String, super::spdy::Stream>> {
    let Wanted { stdin, stdout, stderr, tty } = wanted;
    let resize = tty && protocol.has_resize_stream();
    let count = 1 + [stdin, stdout, stderr, resize].into_iter().filter(|wanted| *wanted).count();
    let mut streams = HashMap::new();
    while streams.len() < count {
        let stream = opened.recv().await?;
        streams.insert(stream.headers.get("streamtype").to_owned(), stream);
    }
    Some(streams)
}

/// The way back to the client.
enum Back {
    Channels(Writer),
    Streams { error: Output, stdout: Option<Output>, stderr: Option<Output> },
}

impl Back {
    async fn write(&self, channel: u8, data: &[u8]) -> Result<(), Gone> {
        match self {
            Self::Channels(writer) => writer.write(channel, data).await,
            Self::Streams { error, stdout, stderr } => {
                let stream = match channel {
                    STDOUT => stdout.as_ref(),
                    STDERR => stderr.as_ref(),
                    _ => Some(error),
                };
                match stream {
                    Some(stream) => stream.write(data).await,
                    None => Ok(()),
                }
            }
        }
    }

    /// Everything that the container says, and how it ended.
    async fn tell(self, mut output: ExecOutputStream, protocol: Protocol, wanted: Wanted) {
        let status = loop {
            let (channel, data) = match output.next().await {
                Some(Ok(ExecOutput::Stdout(data))) if wanted.stdout => (STDOUT, data),
                Some(Ok(ExecOutput::Stderr(data))) if wanted.stderr => (STDERR, data),
                Some(Ok(ExecOutput::Stdout(_) | ExecOutput::Stderr(_))) => continue,
                Some(Ok(ExecOutput::Exit(code))) => break ended(code),
                Some(Err(status)) => break json!(status),
                None => break json!(Status::internal("the container's streams were interrupted")),
            };
            if self.write(channel, &data).await.is_err() {
                return;
            }
        };
        // Who is gone misses the end.
        let _ = self.end(&protocol.encode_status(&status)).await;
    }

    async fn end(self, status: &str) -> Result<(), Gone> {
        if !status.is_empty() {
            self.write(ERROR, status.as_bytes()).await?;
        }
        let Self::Streams { error, stdout, stderr } = self else { return Ok(()) };
        for stream in [stdout, stderr, Some(error)].into_iter().flatten() {
            stream.finish().await?;
        }
        Ok(())
    }
}

/// How a command's end is told.
fn ended(code: i32) -> serde_json::Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "reason": "NonZeroExitCode",
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}

impl From<Said> for ExecInput {
    fn from(said: Said) -> Self {
        match said {
            Said::Stdin(data) => Self::Stdin(data),
            Said::CloseStdin => Self::CloseStdin,
            Said::Resize(channels::Size { width, height }) => Self::Resize { width, height },
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use skiff_client::websocket::Speaker;

    use super::*;

    /// Sends one message to a command that echoes it and exits with `code`. Returns all messages
    /// from the server.
    async fn echo(protocol: &str, message: &[u8], code: i32) -> Vec<String> {
        let (server, client) = tokio::io::duplex(4096);
        let (input, stdin) = mpsc::channel(1);
        let output = received(stdin).take(1).flat_map(move |input| {
            let data = if let ExecInput::Stdin(data) = input { data } else { Bytes::new() };
            futures_util::stream::iter([Ok(ExecOutput::Stdout(data)), Ok(ExecOutput::Exit(code))])
        });
        let wanted = Wanted { stdin: true, stdout: true, stderr: true, tty: false };
        let protocol = Protocol::named(protocol);
        tokio::spawn(over_web_socket(server, protocol, wanted, input, Box::pin(output)));
        let (sender, mut receiver) = upgraded::open(client, Wire::WebSocket(Speaker::Client));
        sender.send(&[message]).await.expect("connected");
        let mut messages = Vec::new();
        while let Some(piece) = receiver.next().await.expect("a message") {
            messages.push(String::from_utf8_lossy(&piece.data).into_owned());
        }
        messages
    }

    #[tokio::test]
    async fn before_version_4_only_a_failure_has_a_status() {
        let failure = "\x03command terminated with non-zero exit code: exit status 7";
        for protocol in ["", "channel.k8s.io"] {
            assert_eq!(echo(protocol, b"\0hi", 0).await, ["\x01", "\x01hi"]);
            assert_eq!(echo(protocol, b"\0hi", 7).await, ["\x01", "\x01hi", failure]);
        }
        let success = format!("\x03{}", ended(0));
        assert_eq!(echo("v4.channel.k8s.io", b"\0hi", 0).await, ["\x01", "\x01hi", &success]);
    }

    #[tokio::test]
    async fn base64_protocols_name_channels_by_digits() {
        assert_eq!(echo("base64.channel.k8s.io", b"0aGk=", 0).await, ["1", "1aGk="]);
        let success = "3eyJtZXRhZGF0YSI6e30sInN0YXR1cyI6IlN1Y2Nlc3MifQ==";
        assert_eq!(echo("v4.base64.channel.k8s.io", b"0aGk=", 0).await, ["1", "1aGk=", success]);
    }
}
