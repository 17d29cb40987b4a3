//! `cp`: files and folders to and from containers, as a tar stream through exec. The container
//! must have tar.

mod archive;
#[cfg(test)]
mod fuzz;

use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt;
use skiff_client::api::ExecInputStream;
use skiff_client::{ExecInput, ExecOptions, ExecOutput, Target};
use skiff_proto::resource::PODS;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::connect::{Session, explain};
use crate::out::errln;
use crate::verbs::pods;

/// Pieces of an archive on their way.
const PIECES: usize = 16;
const PIECE_BYTES: usize = 32 << 10;

#[derive(Debug, Args)]
pub struct Cp {
    /// File or directory to copy: a local path, or [NAMESPACE/]POD:PATH
    source: String,
    /// Where to copy it. Exactly one of source and destination must be in a pod
    destination: String,
    /// Container to use [default: the pod's default container, or its first]
    #[arg(short = 'c', long, value_name = "NAME")]
    container: Option<String>,
    /// Do not preserve ownership and permissions in the container
    #[arg(long)]
    no_preserve: bool,
    /// How many times to resume an interrupted copy from a container. A negative value means no
    /// limit
    #[arg(long, default_value_t = 0, allow_negative_numbers = true, value_name = "NUMBER")]
    retries: i64,
}

/// One side of a copy.
#[derive(Debug, PartialEq, Eq)]
enum FileSpec<'a> {
    Local(&'a Path),
    Pod { namespace: Option<&'a str>, pod: &'a str, path: &'a str },
}

impl<'a> FileSpec<'a> {
    fn parse(text: &'a str) -> anyhow::Result<Self> {
        // In these paths a colon does not follow a pod's name: ./a:b, /a:b, and C:\a on Windows.
        let is_local = text.starts_with('.') || Path::new(text).has_root();
        let Some((pod, path)) = text.split_once(':').filter(|_| !is_local) else {
            anyhow::ensure!(!text.is_empty(), "filepath can not be empty");
            return Ok(Self::Local(Path::new(text)));
        };
        anyhow::ensure!(!path.is_empty(), "filepath can not be empty");
        let parts: Vec<&str> = pod.split('/').collect();
        match parts[..] {
            [pod] if !pod.is_empty() => Ok(Self::Pod { namespace: None, pod, path }),
            [namespace, pod] if !pod.is_empty() => {
                Ok(Self::Pod { namespace: Some(namespace), pod, path })
            }
            _ => {
                anyhow::bail!("invalid argument {text:?}: a file in a pod is [NAMESPACE/]POD:PATH")
            }
        }
    }
}

/// The container of a copy.
struct Remote<'a> {
    session: &'a Session,
    target: Target,
    container: String,
}

impl Cp {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        match (FileSpec::parse(&self.source)?, FileSpec::parse(&self.destination)?) {
            (FileSpec::Local(from), FileSpec::Pod { namespace, pod, path }) => {
                let shown = from.display();
                anyhow::ensure!(from.exists(), "{shown} doesn't exist in local filesystem");
                let remote = self.remote(session, namespace, pod).await?;
                self.upload(&remote, from, path).await?;
            }
            (FileSpec::Pod { namespace, pod, path }, FileSpec::Local(to)) => {
                let remote = self.remote(session, namespace, pod).await?;
                self.download(&remote, path, to).await?;
            }
            (FileSpec::Local(_), FileSpec::Local(_)) => {
                anyhow::bail!("one of src or dest must be a remote file specification")
            }
            _ => anyhow::bail!("one of src or dest must be a local file specification"),
        }
        Ok(0)
    }

    async fn remote<'a>(
        &self,
        session: &'a Session,
        namespace: Option<&str>,
        pod: &str,
    ) -> anyhow::Result<Remote<'a>> {
        let target = Target::one(&PODS, namespace.unwrap_or(&session.namespace), pod);
        let object = session.api.get(&target).await.map_err(explain)?;
        let chosen = pods::container(&object.parse()?, self.container.as_deref());
        chosen.told.into_iter().for_each(|told| errln!("{told}"));
        Ok(Remote { session, target, container: chosen.container })
    }

    async fn upload(&self, remote: &Remote<'_>, from: &Path, to: &str) -> anyhow::Result<()> {
        let into = remote.run(&["test", "-d", to], None).await? == 0;
        let (folder, name) = archive::remote_place(to, into.then_some(from))?;
        let (sender, receiver) = mpsc::channel(PIECES);
        let from = from.to_owned();
        let packing = tokio::task::spawn_blocking(move || {
            let pieces = Pieces(sender.clone());
            let packed =
                archive::pack(&from, &name, io::BufWriter::with_capacity(PIECE_BYTES, pieces));
            let _ = sender.blocking_send(ExecInput::CloseStdin);
            packed
        });
        let mut command = vec!["tar"];
        if self.no_preserve {
            command.extend(["--no-same-permissions", "--no-same-owner"]);
        }
        command.extend(["-xmf", "-", "-C", &folder]);
        let code = remote.run(&command, Some(Box::pin(ReceiverStream::new(receiver)))).await?;
        let packed = packing.await?;
        // If tar has ended before its input, its own words say why.
        anyhow::ensure!(code == 0, "command terminated with exit code {code}");
        packed.context("read the files to copy")
    }

    async fn download(&self, remote: &Remote<'_>, from: &str, to: &Path) -> anyhow::Result<()> {
        let (sender, receiver) = mpsc::channel(PIECES);
        let (source, to) = (from.to_owned(), to.to_owned());
        let unpacking = tokio::task::spawn_blocking(move || {
            let warn = |warning| errln!("warning: {warning}");
            archive::unpack(Received { receiver, piece: Bytes::new() }, &source, &to, warn)
        });
        let code = self.receive(remote, from, Passed { output: sender, bytes: 0 }).await?;
        let unpacked = unpacking.await?;
        anyhow::ensure!(code == 0, "command terminated with exit code {code}");
        unpacked.context("write the copied files")
    }

    /// The whole archive, in several goes if `--retries` allows them.
    async fn receive(
        &self,
        remote: &Remote<'_>,
        from: &str,
        mut passed: Passed,
    ) -> anyhow::Result<i32> {
        for retry in 1.. {
            let rest = format!("tar cf - \"$0\" | tail -c+{}", passed.bytes + 1);
            let command = match passed.bytes {
                0 => ["tar", "cf", "-", from],
                _ => ["sh", "-c", &rest, from],
            };
            match remote.read(&command, None, Some(&mut passed)).await {
                Err(_) if self.retries < 0 || retry <= self.retries => {
                    let (bytes, most) = (passed.bytes, self.retries);
                    errln!("Resuming copy at {bytes} bytes, retry {retry}/{most}");
                }
                done => return done,
            }
        }
        unreachable!("the numbers do not end")
    }
}

/// What came of an archive, on its way to who unpacks it.
struct Passed {
    output: mpsc::Sender<Bytes>,
    bytes: usize,
}

impl Remote<'_> {
    async fn run(&self, command: &[&str], input: Option<ExecInputStream>) -> anyhow::Result<i32> {
        self.read(command, input, None).await
    }

    /// Runs a command; its output goes to `output`, what it complains of to the terminal.
    async fn read(
        &self,
        command: &[&str],
        input: Option<ExecInputStream>,
        mut output: Option<&mut Passed>,
    ) -> anyhow::Result<i32> {
        let options = ExecOptions {
            container: self.container.clone(),
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            stdin: input.is_some(),
            tty: false,
        };
        let input = input.unwrap_or_else(|| Box::pin(futures_util::stream::pending()));
        let exec = self.session.api.exec(&self.target, &options, input);
        let mut said = exec.await.map_err(explain)?;
        while let Some(message) = said.next().await {
            match message.map_err(explain)? {
                ExecOutput::Stdout(data) => {
                    let Some(passed) = &mut output else { continue };
                    passed.bytes += data.len();
                    if passed.output.send(data).await.is_err() {
                        // Who unpacks has given up, and says why.
                        return Ok(0);
                    }
                }
                ExecOutput::Stderr(data) => crate::platform::write_bytes(&mut io::stderr(), &data)?,
                ExecOutput::Exit(code) => return Ok(code),
            }
        }
        anyhow::bail!("the connection to the container ended before the copy did")
    }
}

/// Writes to a command's stdin from a thread that may block.
struct Pieces(mpsc::Sender<ExecInput>);

impl Write for Pieces {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let piece = ExecInput::Stdin(Bytes::copy_from_slice(data));
        self.0.blocking_send(piece).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a command's output on a thread that may block.
struct Received {
    receiver: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for Received {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.receiver.blocking_recv() else { return Ok(0) };
            self.piece = piece;
        }
        let count = into.len().min(self.piece.len());
        into[..count].copy_from_slice(&self.piece.split_to(count));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_makes_a_place_in_a_pod() {
        let local = |path| FileSpec::Local(Path::new(path));
        let pod = |namespace, pod, path| FileSpec::Pod { namespace, pod, path };
        for (text, expected) in [
            ("a/b", local("a/b")),
            ("./a:b", local("./a:b")),
            ("/a:b", local("/a:b")),
            ("web:/tmp/a:b", pod(None, "web", "/tmp/a:b")),
            ("shop/web:a", pod(Some("shop"), "web", "a")),
        ] {
            assert_eq!(FileSpec::parse(text).expect(text), expected);
        }
        for wrong in ["", "web:", ":/a", "a/b/c:/d"] {
            assert!(FileSpec::parse(wrong).is_err(), "{wrong:?}");
        }
    }
}
