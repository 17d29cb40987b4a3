//! Streams to pods over a REST server: each is a WebSocket, for which a connection of HTTP/1.1 is
//! given up.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, stream};
use http::header::{
    CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use skiff_proto::Status;
use tokio::io::ReadHalf;
use tokio::task::JoinSet;

use super::read;
use crate::api::*;
use crate::transport::Transport;
use crate::upgraded::{self, Channels, Wire};
use crate::websocket::{self, Speaker};

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
/// Followed by the number of the stream that ends; since v5.
const CLOSE: u8 = 255;
const CLOSING: &str = "v5.channel.k8s.io";
const PLAIN: &str = "v4.channel.k8s.io";
/// Proxies close a silent connection. kubectl has the same interval.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Of the reason for a refusal.
const MAX_REFUSAL_BYTES: usize = 1 << 20;

#[derive(Debug, Clone)]
pub struct Streams(pub Arc<Transport>);

struct Socket {
    sender: upgraded::Sender,
    receiver: upgraded::Receiver<ReadHalf<TokioIo<Upgraded>>>,
    /// Which of the protocols it speaks.
    protocol: String,
}

impl Streams {
    async fn open(&self, path: &str, protocols: &str) -> Result<Socket> {
        let key = STANDARD.encode(websocket::random::<16>());
        let request = Request::get(format!("{}{path}", self.0.prefix()))
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, "13")
            .header(SEC_WEBSOCKET_KEY, &key)
            .header(SEC_WEBSOCKET_PROTOCOL, protocols);
        let answer = self.0.call(request.body(Bytes::new()).map_err(Status::internal)?).await?;
        if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(refusal(answer).await);
        }
        let header = |name| {
            let value = answer.headers().get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().to_owned()
        };
        if header(SEC_WEBSOCKET_ACCEPT) != websocket::accept(key.as_bytes()) {
            return Err(Status::internal(
                "the server's WebSocket handshake response does not match the request",
            ));
        }
        let protocol = header(SEC_WEBSOCKET_PROTOCOL);
        let io = hyper::upgrade::on(answer)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let (sender, receiver) = upgraded::open(TokioIo::new(io), Wire::WebSocket(Speaker::Client));
        Ok(Socket { sender, receiver, protocol })
    }

    /// Exec and attach.
    pub async fn command(&self, path: &str, input: ExecInputStream) -> Result<ExecOutputStream> {
        let socket = self.open(path, &format!("{CLOSING}, {PLAIN}")).await?;
        let can_close = socket.protocol == CLOSING;
        let messages = input.filter_map(move |said| async move {
            match said {
                ExecInput::Stdin(data) => Some((STDIN, data)),
                ExecInput::CloseStdin => can_close.then(|| (CLOSE, Bytes::from_static(&[STDIN]))),
                ExecInput::Resize { width, height } => {
                    Some((RESIZE, json!({"Width": width, "Height": height}).to_string().into()))
                }
            }
        });
        let talk = Conversation::new(socket, messages);
        Ok(Box::pin(stream::unfold((talk, Vec::new()), |(mut talk, mut status)| async {
            loop {
                let (channel, data) = talk.next().await?;
                let output = match channel {
                    STDOUT => Ok(ExecOutput::Stdout(data)),
                    STDERR => Ok(ExecOutput::Stderr(data)),
                    ERROR => {
                        status.extend_from_slice(&data);
                        match serde_json::from_slice(&status) {
                            Ok(status) => ended(&status),
                            // The rest of it is still to come.
                            Err(_) => continue,
                        }
                    }
                    _ => continue,
                };
                return Some((output, (talk, status)));
            }
        })))
    }

    /// One connection to a port: its data, and beside it what went wrong.
    pub async fn port(&self, path: &str, input: PortInputStream) -> Result<ByteStream> {
        let socket = self.open(path, PLAIN).await?;
        let talk = Conversation::new(socket, input.map(|data| (0, data)));
        // Both channels begin with the port's number.
        Ok(Box::pin(stream::unfold((talk, [2, 2]), |(mut talk, mut heads)| async move {
            loop {
                let (channel, mut data) = talk.next().await?;
                let Some(head) = heads.get_mut(usize::from(channel)) else { continue };
                let skipped = data.len().min(*head);
                data.advance(skipped);
                *head -= skipped;
                if data.is_empty() {
                    continue;
                }
                let output = match channel {
                    0 => Ok(data),
                    _ => Err(Status::internal(String::from_utf8_lossy(&data).trim())),
                };
                return Some((output, (talk, heads)));
            }
        })))
    }
}

/// What the caller says goes out while what the pod says comes in.
struct Conversation {
    heard: Channels<ReadHalf<TokioIo<Upgraded>>>,
    /// Ends with the rest.
    _saying: JoinSet<()>,
}

impl Conversation {
    fn new(socket: Socket, messages: impl Stream<Item = (u8, Bytes)> + Send + 'static) -> Self {
        let Socket { sender, receiver, .. } = socket;
        let mut saying = JoinSet::new();
        saying.spawn(async move {
            let mut messages = Box::pin(messages);
            while let Some((channel, data)) = messages.next().await {
                if sender.send(&[&[channel], &data]).await.is_err() {
                    return;
                }
            }
        });
        Self { heard: Channels::new(receiver), _saying: saying }
    }

    /// `None`: the end. Of a connection that broke the caller misses the last word.
    async fn next(&mut self) -> Option<(u8, Bytes)> {
        // Only while there is nothing to read: a server that has closed its socket responds to a ping
        // with a reset, which discards the output that is still in transit.
        loop {
            match tokio::time::timeout(PING_INTERVAL, self.heard.next()).await {
                Ok(message) => return message.ok()?,
                Err(_) => self.heard.ping(),
            }
        }
    }
}

/// How a command has ended.
fn ended(status: &Value) -> Result<ExecOutput> {
    if status["status"] == "Success" {
        return Ok(ExecOutput::Exit(0));
    }
    let causes = status["details"]["causes"].as_array().into_iter().flatten();
    let mut codes = causes.filter(|cause| cause["reason"] == "ExitCode");
    let code = codes.next().and_then(|cause| cause["message"].as_str()?.parse().ok());
    code.map(ExecOutput::Exit).ok_or_else(|| read::failure(500, status.to_string().as_bytes()))
}

/// Why the protocol stays what it is.
async fn refusal(answer: Response<Incoming>) -> Status {
    let code = answer.status().as_u16();
    let body = skiff_kit::http::read_body(answer.into_body(), MAX_REFUSAL_BYTES).await;
    read::failure(code, &body.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_commands_end() {
        assert_eq!(ended(&json!({"status": "Success"})), Ok(ExecOutput::Exit(0)));
        let failed = json!({"status": "Failure", "reason": "NonZeroExitCode",
            "message": "command terminated with non-zero exit code: exit status 7",
            "details": {"causes": [{"reason": "ExitCode", "message": "7"}]}});
        assert_eq!(ended(&failed), Ok(ExecOutput::Exit(7)));
        let missing = json!({"status": "Failure", "message": "no such container", "code": 500});
        assert_eq!(ended(&missing).expect_err("no code").message, "no such container");
    }
}
