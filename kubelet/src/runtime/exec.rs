//! A command in a running container. Its streams are named pipes in a private folder; its end is waited
//! for, not looked for. Dropping the call kills the command. Closing its streams does not.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use containerd_client::services::v1 as api;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::stat::Mode;
use prost_types::Any;
use skiff_kit::fair::Slots;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::connection::{Connection, ignore_not_found};
use super::exec_cleanup::{self, ExecDir};
use super::record::{Record, nanos};
use super::{Inner, spec, stdin};
use crate::ports::{ExecIo, ExecPurpose, RuntimeError};

const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";
/// As much as a pipe holds.
const PIECE_BYTES: usize = 64 << 10;
/// The kernel's default limit, which is more than a command can have in flight when it exits.
const FINAL_PIPE_BYTES: i32 = 1 << 20;
/// Between reads of output that has no client, so that an abandoned `yes` costs little CPU.
const DISCARD_INTERVAL: Duration = Duration::from_millis(100);
/// Commands without a client whose output is still read. Further ones are left to their shim.
static ABANDONED: LazyLock<Slots> = LazyLock::new(|| Slots::new(256));

impl Inner {
    pub(super) async fn exec(
        self: &Arc<Self>,
        id: &str,
        command: &[String],
        io: ExecIo,
    ) -> Result<i32, RuntimeError> {
        let failed =
            |status: &Status| self.connection.failed(format!("exec in container {id}"), status);
        let found = self.get_container(id).await.map_err(|status| failed(&status))?;
        let Some(container) = found else {
            return Err(RuntimeError::NotFound { kind: "container", id: id.to_owned() });
        };
        let namespace = Record::of(&container).map(|record| record.namespace).unwrap_or_default();
        let spec_bytes = container.spec.map(|spec| spec.value).unwrap_or_default();
        let container_spec = serde_json::from_slice(&spec_bytes).map_err(|why| {
            Inner::failed(format!("read the specification of container {id}"), why)
        })?;
        let process = spec::exec_process(&container_spec, command, io.tty);
        let exec_id = exec_cleanup::exec_id(io.purpose, nanos(std::time::SystemTime::now()));
        let path = self.exec_dir(id, &exec_id);
        let pipes_failed =
            |why| Inner::failed(format!("create the exec pipes in {}", path.display()), why);
        let dir = ExecDir::create(path.clone()).map_err(pipes_failed)?;
        let command = Command {
            inner: self.clone(),
            id: id.to_owned(),
            namespace,
            exec_id,
            dir: Some(dir),
            starting: None,
            ended: CancellationToken::new(),
            over: false,
        };
        let pipes = Pipes::make(&path, &io).map_err(pipes_failed)?;
        let code = command.run(process, pipes, io).await.map_err(|status| failed(&status))?;
        code.ok_or(RuntimeError::TimedOut)
    }
}

/// The output pipes are opened for both directions, so that neither opening nor a late other side blocks.
struct Pipes {
    stdin: Option<PathBuf>,
    stdout: pipe::Receiver,
    stderr: Option<pipe::Receiver>,
}

impl Pipes {
    fn make(dir: &Path, io: &ExecIo) -> std::io::Result<Pipes> {
        let mut both_ways = pipe::OpenOptions::new();
        both_ways.read_write(true);
        let make = |name: &str| -> std::io::Result<PathBuf> {
            let path = dir.join(name);
            nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            Ok(path)
        };
        Ok(Pipes {
            stdin: io.stdin.is_some().then(|| make("stdin")).transpose()?,
            stdout: both_ways.open_receiver(make("stdout")?)?,
            stderr: match io.tty {
                true => None,
                false => Some(both_ways.open_receiver(make("stderr")?)?),
            },
        })
    }
}

/// One command on its way. Dropped before its end, it is killed.
struct Command {
    inner: Arc<Inner>,
    id: String,
    namespace: String,
    exec_id: String,
    /// `None` only during the drop.
    dir: Option<ExecDir>,
    /// Goes on when the call is dropped: containerd would start the command all the same, and what has
    /// not started yet cannot be killed.
    starting: Option<JoinHandle<Result<(), Status>>>,
    /// Ends the copiers of its output: who reads it waits for them.
    ended: CancellationToken,
    over: bool,
}

impl Command {
    /// Returns the exit code, or `None` after the timeout.
    async fn run(
        mut self,
        process: serde_json::Value,
        pipes: Pipes,
        io: ExecIo,
    ) -> Result<Option<i32>, Status> {
        let connection = self.inner.connection.clone();
        let dir = self.inner.exec_dir(&self.id, &self.exec_id);
        let path = |used: bool, name: &str| match used {
            true => dir.join(name).display().to_string(),
            false => String::new(),
        };
        let request = api::ExecProcessRequest {
            container_id: self.id.clone(),
            exec_id: self.exec_id.clone(),
            stdin: path(pipes.stdin.is_some(), "stdin"),
            stdout: path(true, "stdout"),
            stderr: path(pipes.stderr.is_some(), "stderr"),
            terminal: io.tty,
            spec: Some(Any {
                type_url: PROCESS_TYPE.to_owned(),
                value: process.to_string().into_bytes(),
            }),
        };
        let copy = |pipe, to| skiff_kit::spawn(copy_out(pipe, to, self.ended.clone()));
        let stdout = copy(pipes.stdout, io.stdout.clone());
        let stderr = pipes.stderr.map(|pipe| copy(pipe, io.stderr));
        let starting = self.starting.insert(skiff_kit::spawn(start(self.inner.clone(), request)));
        let started = starting.await;
        self.starting = None;
        started.map_err(|why| Status::internal(why.to_string()))??;
        // Closing a terminal's input would hang it up.
        let close = (!io.tty).then(|| self.close_request());
        let mut input = Vec::new();
        if let (Some(path), Some(from)) = (pipes.stdin, io.stdin) {
            input.push(AbortOnDrop(skiff_kit::spawn(copy_in(
                connection.clone(),
                close.clone(),
                path,
                from,
            ))));
        }
        if let Some(sizes) = io.resize {
            let resize = resize(connection.clone(), self.id.clone(), self.exec_id.clone(), sizes);
            input.push(AbortOnDrop(skiff_kit::spawn(resize)));
        }
        let request =
            api::WaitRequest { container_id: self.id.clone(), exec_id: self.exec_id.clone() };
        let tasks = connection.tasks();
        let exit = tokio::select! {
            biased;
            exit = tasks.wait(connection.request(request)) => exit,
            () = tokio::time::sleep(io.timeout.unwrap_or(Duration::MAX)) => return Ok(None),
            () = abandoned_over_limit(&io.stdout, &ABANDONED, &self.namespace) => {
                if let Some(close) = close {
                    let closing = tasks.close_io(connection.request(close));
                    let _ = self.inner.answered(&self.id, closing).await;
                }
                tracing::warn!(container = self.id, "too many exec commands have no client");
                Err(Status::cancelled("the client disconnected"))
            }
        };
        // A client's command keeps running if it can no longer be watched, as when containerd restarts.
        let is_of_client = io.purpose == ExecPurpose::Client;
        let answer = exit.inspect_err(|_| self.over = is_of_client)?.into_inner();
        // Deleting gives the shim only seconds to copy the remaining output, however slow the
        // client is, so the pipes must have space for it.
        for name in ["stdout", "stderr"] {
            if let Ok(pipe) = pipe::OpenOptions::new().open_receiver(dir.join(name)) {
                let _ = fcntl(&pipe, FcntlArg::F_SETPIPE_SZ(FINAL_PIPE_BYTES));
            }
        }
        let request = api::DeleteProcessRequest {
            container_id: self.id.clone(),
            exec_id: self.exec_id.clone(),
        };
        ignore_not_found(connection.tasks().delete_process(connection.request(request)).await)?;
        self.over = true;
        self.ended.cancel();
        for copy in [Some(stdout), stderr].into_iter().flatten() {
            let _ = copy.await;
        }
        Ok(Some(i32::try_from(answer.exit_status).unwrap_or(255)))
    }

    fn close_request(&self) -> api::CloseIoRequest {
        api::CloseIoRequest {
            container_id: self.id.clone(),
            exec_id: self.exec_id.clone(),
            stdin: true,
        }
    }
}

/// Holds a permit from when the client disconnects. Returns only if there is none.
async fn abandoned_over_limit(client: &mpsc::Sender<Bytes>, slots: &Slots, namespace: &str) {
    client.closed().await;
    if let Some(_slot) = slots.try_acquire(namespace) {
        std::future::pending::<()>().await;
    }
}

async fn start(inner: Arc<Inner>, request: api::ExecProcessRequest) -> Result<(), Status> {
    let (connection, tasks) = (&inner.connection, inner.connection.tasks());
    let (id, exec_id) = (request.container_id.clone(), request.exec_id.clone());
    inner.answered(&id, tasks.exec(connection.request(request))).await?;
    let request = api::StartRequest { container_id: id.clone(), exec_id };
    inner.begun(&id, tasks.start(connection.request(request))).await?;
    Ok(())
}

impl Drop for Command {
    fn drop(&mut self) {
        let Some(dir) = self.dir.take() else { return };
        if self.over {
            self.ended.cancel();
            return dir.remove();
        }
        // If skiff is exiting, the directory stays, and the next skiff ends the command.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (inner, id, exec_id) = (self.inner.clone(), self.id.clone(), self.exec_id.clone());
        let (starting, ended) = (self.starting.take(), self.ended.clone());
        runtime.spawn(async move {
            // The shim opens the pipes when the command runs already. If it could not, the command would
            // go on, and would count as never started.
            if let Some(starting) = starting {
                let _ = starting.await;
            }
            ended.cancel();
            inner.end_exec(&id, &exec_id, dir).await;
        });
    }
}

pub(super) struct AbortOnDrop(pub JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Until the command has ended and the pipe is empty. Who does not listen any more misses the rest.
pub(super) async fn copy_out(
    pipe: pipe::Receiver,
    to: mpsc::Sender<Bytes>,
    ended: CancellationToken,
) {
    let mut buffer = vec![0u8; PIECE_BYTES];
    loop {
        let has_ended = ended.is_cancelled();
        // `try_read` reports an empty pipe until the reactor has seen the last write.
        let read = match has_ended {
            true => nix::unistd::read(&pipe, &mut buffer).map_err(std::io::Error::from),
            false => pipe.try_read(&mut buffer),
        };
        match read {
            Ok(0) => return,
            Ok(_) if to.is_closed() && has_ended => return,
            Ok(_) if to.is_closed() => tokio::time::sleep(DISCARD_INTERVAL).await,
            Ok(count) => drop(to.send(Bytes::copy_from_slice(&buffer[..count])).await),
            Err(why) if why.kind() == std::io::ErrorKind::WouldBlock => {
                if has_ended {
                    return;
                }
                tokio::select! {
                    ready = pipe.readable() => if ready.is_err() { return },
                    () = ended.cancelled() => {}
                }
            }
            Err(_) => return,
        }
    }
}

/// The end of the input has to be told to the shim, which holds the pipe open.
async fn copy_in(
    connection: Connection,
    close: Option<api::CloseIoRequest>,
    path: PathBuf,
    from: mpsc::Receiver<Bytes>,
) {
    if let Err(error) = stdin::copy(from, &path).await {
        tracing::debug!(pipe = %path.display(), %error, "failed to write to stdin");
    }
    if let Some(close) = close {
        let _ = connection.tasks().close_io(connection.request(close)).await;
    }
}

pub(super) async fn resize(
    connection: Connection,
    id: String,
    exec_id: String,
    mut sizes: mpsc::Receiver<(u16, u16)>,
) {
    while let Some((width, height)) = sizes.recv().await {
        let request = api::ResizePtyRequest {
            container_id: id.clone(),
            exec_id: exec_id.clone(),
            width: width.into(),
            height: height.into(),
        };
        if let Err(status) = connection.tasks().resize_pty(connection.request(request)).await {
            tracing::debug!(
                container = id,
                why = status.message(),
                "failed to resize the terminal"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_namespace_has_a_limited_number_of_abandoned_commands() {
        let slots = Slots::new(2);
        let (client, output) = mpsc::channel(1);
        let watch = |namespace| Box::pin(abandoned_over_limit(&client, &slots, namespace));
        let mut commands = ["shop", "shop", "bank"].map(watch);
        let mut released = || commands.each_mut().map(|one| one.now_or_never().is_some());
        assert_eq!(released(), [false, false, false]);
        drop(output);
        assert_eq!(released(), [false, true, false]);
        drop(commands);
        assert!(slots.try_acquire("shop").is_some());
    }
}
