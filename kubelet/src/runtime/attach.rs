//! Attach: clients beside the log. The container's logger writes what it reads to named pipes in the
//! container's folder as well, one pair a client; the input is a pipe that the shim reads.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use containerd_client::services::v1 as api;
use nix::errno::Errno;
use nix::sys::stat::Mode;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::exec::{AbortOnDrop, copy_out, resize};
use super::record::Kind;
use super::records::Kept;
use super::task::make_private_dir;
use super::{Inner, stdin};
use crate::ports::{ExecIo, RuntimeError};

/// As many as the logger looks for.
const CLIENTS: usize = 4;
/// How long a client stays attached after its input ends, to receive the response to it.
const DETACH_DELAY: Duration = Duration::from_secs(1);

/// The pipe that a container's input comes through; made before the container.
pub(super) fn make_stdin(dir: &Path) -> io::Result<()> {
    make_private_dir(dir)?;
    make_pipe(&dir.join("stdin"))
}

/// That pipe, if the container has one.
pub(super) fn stdin_of(dir: &Path) -> Option<PathBuf> {
    Some(dir.join("stdin")).filter(|path| path.exists())
}

impl Inner {
    /// Returns when the container has exited and its output is sent, or when the client detaches.
    pub(super) async fn attach(self: &Arc<Self>, id: &str, io: ExecIo) -> Result<(), RuntimeError> {
        let operation = format!("attach to container {id}");
        let dir = self.container_dir(id);
        let (stdout, stderr) =
            taps(&dir, io.tty).map_err(|why| Inner::failed(operation.clone(), why))?;
        let ended = CancellationToken::new();
        let _ends = ended.clone().drop_guard();
        let copy = |pipe, to| AbortOnDrop(skiff_kit::spawn(copy_out(pipe, to, ended.clone())));
        let mut output = vec![copy(stdout, io.stdout.clone())];
        output.extend(stderr.map(|pipe| copy(pipe, io.stderr)));
        if let (Some(path), Some(from)) = (stdin_of(&dir), io.stdin) {
            skiff_kit::spawn(self.clone().feed(id.to_owned(), path, from, ended.clone()));
        }
        let _resizing = io.resize.map(|sizes| {
            let resize = resize(self.connection.clone(), id.to_owned(), String::new(), sizes);
            AbortOnDrop(skiff_kit::spawn(resize))
        });
        let over = async {
            self.exits.wait(&self.connection, id).await?;
            // The logger goes with the task, and not before it has written everything.
            self.reap(id).await
        };
        tokio::select! {
            over = over => over.map_err(|status| self.connection.failed(operation, &status))?,
            () = io.stdout.closed() => return Ok(()),
            () = ended.cancelled() => return Ok(()),
        }
        ended.cancel();
        for copy in &mut output {
            let _ = (&mut copy.0).await;
        }
        Ok(())
    }

    /// Copies the client's input. Its end closes the container's stdin if `stdinOnce` is set, and
    /// otherwise detaches the client.
    async fn feed(
        self: Arc<Self>,
        id: String,
        path: PathBuf,
        from: mpsc::Receiver<Bytes>,
        ended: CancellationToken,
    ) {
        if let Some(Err(error)) = ended.run_until_cancelled(stdin::copy(from, &path)).await {
            tracing::debug!(container = id, %error, "failed to write to stdin");
        }
        let kept = self.record(&id).await.ok().flatten();
        // A terminal has no end of its input.
        let is_once = |kept: &Kept| {
            matches!(kept.record.kind, Kind::Container { stdin_once: true, tty: false, .. })
        };
        if kept.is_some_and(|kept| is_once(&kept)) {
            let request =
                api::CloseIoRequest { container_id: id, exec_id: String::new(), stdin: true };
            let _ = self.connection.tasks().close_io(self.connection.request(request)).await;
        } else {
            tokio::time::sleep(DETACH_DELAY).await;
            ended.cancel();
        }
    }
}

/// The first pair of pipes that nobody has. A terminal has only the first of the pair.
fn taps(dir: &Path, tty: bool) -> io::Result<(pipe::Receiver, Option<pipe::Receiver>)> {
    make_private_dir(dir)?;
    for number in 0..CLIENTS {
        let Some(stdout) = tap(&dir.join(format!("stdout.{number}")))? else { continue };
        let stderr = tap(&dir.join(format!("stderr.{number}")))?;
        return Ok((stdout, stderr.filter(|_| !tty)));
    }
    Err(io::Error::other(format!("{CLIENTS} clients are attached already")))
}

/// The lock goes with the descriptor, however this process ends.
fn tap(path: &Path) -> io::Result<Option<pipe::Receiver>> {
    make_pipe(path)?;
    let mut options = File::options();
    // For both directions, so that the logger may come and go.
    options.read(true).write(true).custom_flags(libc::O_NONBLOCK);
    let mut file = options.open(path)?;
    if file.try_lock().is_err() {
        return Ok(None);
    }
    // What a client before has left.
    let mut rest = [0; 4096];
    while file.read(&mut rest).is_ok_and(|count| count > 0) {}
    pipe::Receiver::from_file_unchecked(file).map(Some)
}

pub(super) fn make_pipe(path: &Path) -> io::Result<()> {
    match nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR) {
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}
