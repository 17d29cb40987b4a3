//! The terminal's side of a container's streams, for exec and attach.

use std::io::{IsTerminal, Read, Write};

use bytes::Bytes;
use futures_util::StreamExt;
use skiff_client::api::{ExecInputStream, ExecOutputStream};
use skiff_client::{ExecInput, ExecOutput};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::connect::explain;
use crate::out::errln;
use crate::platform::{self, RawTerminal};

/// Chunks of stdin on their way; reading stops while the container does not take them.
const STDIN_CHUNKS: usize = 16;
const CHUNK_BYTES: usize = 16 * 1024;

/// What goes to the container: stdin, and the terminal's size. The terminal is raw until the
/// second of the pair is dropped.
pub fn input(stdin: bool, tty: bool) -> anyhow::Result<(ExecInputStream, Option<RawTerminal>)> {
    let (sender, receiver) = mpsc::channel(STDIN_CHUNKS);
    let raw = if tty { Some(RawTerminal::enter()?) } else { None };
    if tty {
        follow_size(sender.clone())?;
    }
    if stdin {
        pump_stdin(sender, tty);
    }
    Ok((Box::pin(ReceiverStream::new(receiver)), raw))
}

/// Prints what the container says; returns the exit code.
pub async fn print(mut output: ExecOutputStream, tty: bool) -> anyhow::Result<i32> {
    while let Some(message) = output.next().await {
        match message.map_err(explain)? {
            ExecOutput::Stdout(data) => write(std::io::stdout(), &data)?,
            ExecOutput::Stderr(data) => write(std::io::stderr(), &data)?,
            ExecOutput::Exit(0) => return Ok(0),
            ExecOutput::Exit(code) => {
                if !tty {
                    errln!("command terminated with exit code {code}");
                }
                return Ok(code);
            }
        }
    }
    anyhow::bail!("the connection to the container ended before the command did")
}

fn write(mut out: impl Write + IsTerminal, data: &[u8]) -> std::io::Result<()> {
    platform::write_bytes(&mut out, data)?;
    out.flush()
}

/// Stdin is read on a plain thread: it blocks, and cannot be cancelled.
fn pump_stdin(sender: mpsc::Sender<ExecInput>, tty: bool) {
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut stdin = std::io::stdin();
        loop {
            let read = if tty { RawTerminal::read(&mut buffer) } else { stdin.read(&mut buffer) };
            let read = read.unwrap_or(0);
            let message = match read {
                0 => ExecInput::CloseStdin,
                n => ExecInput::Stdin(Bytes::copy_from_slice(&buffer[..n])),
            };
            if sender.blocking_send(message).is_err() || read == 0 {
                return;
            }
        }
    });
}

/// Sends the terminal's size now and whenever it changes.
fn follow_size(sender: mpsc::Sender<ExecInput>) -> anyhow::Result<()> {
    let mut changes = platform::terminal_resizes()?;
    skiff_kit::spawn(async move {
        loop {
            if let Some((width, height)) = platform::terminal_size()
                && sender.send(ExecInput::Resize { width, height }).await.is_err()
            {
                return;
            }
            if changes.next().await.is_none() {
                return;
            }
        }
    });
    Ok(())
}
