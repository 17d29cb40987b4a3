//! Connects the standard streams of a process to containerd's named pipes, or to the logger.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use crate::children::Child;
use crate::error::{Context, Result};
use crate::executor::{self, Activity, Thread, sleep, unless, until};
use crate::logger::Logger;
use crate::oci_runtime::{OciRuntime, TempPath};
use crate::protobuf::Fields;
use crate::sys;

/// Where containerd's own shims have their sockets. A bundle's path is too long for a socket.
pub const SOCKET_DIR: &str = "/run/containerd/s";
const COPY_BYTES: usize = 64 << 10;
/// How long a deletion waits for the end of the output, which a background process can hold open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Listens on a socket that only this user can connect to.
pub fn listen(path: &str) -> io::Result<UnixListener> {
    let umask = sys::umask(0o177);
    let listener = UnixListener::bind(path);
    sys::umask(umask);
    listener.and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
}

#[derive(Default)]
pub struct Streams {
    pub is_terminal: bool,
    /// Of stdin, stdout and stderr. An unused stream has an empty path.
    pub paths: [String; 3],
    /// The client's named pipes, until the process starts.
    pipes: RefCell<[Option<File>; 3]>,
    /// Keeps stdin open while clients come and go.
    stdin_writer: Cell<Option<File>>,
    terminal: OnceCell<File>,
    logger: Cell<Option<Thread<()>>>,
    copying: Activity,
    is_closed: Cell<bool>,
}

impl Streams {
    /// From `tag` on, the request has the fields `terminal`, `stdin`, `stdout` and `stderr`.
    pub fn open(request: &Fields, tag: u64, is_exec: bool) -> Result<Rc<Self>> {
        let paths = [1, 2, 3].map(|offset| request.text(tag + offset));
        // With a reader here, output does not fail while the client restarts.
        let open = |index: usize, write: bool| {
            let path = Some(&paths[index]).filter(|path| !path.is_empty() && !is_log(path));
            let pipe = path.map(|path| sys::nonblocking().read(true).write(write).open(path));
            pipe.transpose().context(&format!("open {}", paths[index]))
        };
        // No client returns to an exec, so its input ends even if the client dies without CloseIO.
        let keeps_stdin = !is_exec || request.flag(tag);
        Ok(Rc::new(Self {
            is_terminal: request.flag(tag),
            pipes: [open(0, false)?, open(1, true)?, open(2, true)?].into(),
            stdin_writer: Cell::new(if keeps_stdin { open(0, true)? } else { None }),
            paths,
            ..Self::default()
        }))
    }

    /// Starts a process with these streams.
    pub async fn launch(self: &Rc<Self>, runtime: &OciRuntime, args: &[&str]) -> Result<Rc<Child>> {
        let [stdin, outputs @ ..] = self.pipes.take();
        let logger =
            is_log(&self.paths[1]).then(|| Logger::from_uri(&self.paths[1])).transpose()?;
        let mut stdio = [(); 3].map(|()| Stdio::null());
        let (mut ends, mut console) = ([None, None, None], None);
        if self.is_terminal {
            let path = TempPath::new(&format!("{SOCKET_DIR}/{:.32}", runtime.id));
            console = Some((listen(&path.0).context("listen for the terminal")?, path));
        } else {
            for index in (0..3).filter(|index| !self.paths[*index].is_empty()) {
                let (ours, theirs) =
                    pipe(index == 0, runtime.options.io_owner).context("create a pipe")?;
                (ends[index], stdio[index]) = (Some(ours), theirs.into());
            }
        }
        let mut args = args.to_vec();
        args.extend(console.iter().flat_map(|(_, path)| ["--console-socket", &path.0]));
        let child = runtime.launch(&args, stdio).await?;
        let connect = || {
            let [input, sources @ ..] = match &console {
                Some((listener, _)) => self.receive_terminal(listener, child.clone())?,
                None => ends,
            };
            if let Some((from, to)) = stdin.zip(input) {
                let child = child.clone();
                executor::spawn(async move { _ = unless(child.wait(), copy(from, to)).await });
            }
            match logger {
                Some(logger) => {
                    self.logger.set(Some(Thread::spawn(|stop| logger.run(sources, stop))?))
                }
                None => self.copy_output(sources, outputs),
            }
            Ok(())
        };
        if let Err(error) = connect().context("connect the standard streams") {
            let _ = child.kill(sys::SIGKILL);
            return Err(error);
        }
        Ok(child)
    }

    fn receive_terminal(
        &self,
        listener: &UnixListener,
        child: Rc<Child>,
    ) -> io::Result<[Option<File>; 3]> {
        let terminal = sys::receive_file(&listener.accept()?.0)?;
        let terminal = self.terminal.get_or_init(|| terminal);
        sys::set_nonblocking(terminal)?;
        // Otherwise the output would end if the process closed its terminal and opened it again.
        let peer = sys::open_terminal_peer(terminal);
        executor::spawn(async move {
            child.wait().await;
            drop(peer);
        });
        Ok([Some(terminal.try_clone()?), Some(terminal.try_clone()?), None])
    }

    fn copy_output(self: &Rc<Self>, sources: [Option<File>; 2], outputs: [Option<File>; 2]) {
        for (from, to) in sources.into_iter().zip(outputs).filter_map(|(from, to)| from.zip(to)) {
            let this = self.clone();
            executor::spawn(async move {
                let _copying = this.copying.enter();
                unless(until(|| this.is_closed.get()), copy(from, to)).await;
            });
        }
    }

    pub fn close_stdin(&self) {
        self.stdin_writer.take();
    }

    pub fn resize(&self, width: u16, height: u16) -> Result<()> {
        let resize = |terminal| sys::resize_terminal(terminal, width, height);
        self.terminal.get().map_or(Ok(()), resize).context("resize the terminal")
    }

    /// Waits for the remaining output.
    pub async fn close(&self) {
        if let Some(logger) = self.logger.take() {
            let _ = logger.join().await;
        }
        unless(sleep(DRAIN_TIMEOUT), until(|| self.copying.is_idle())).await;
        self.is_closed.set(true);
    }
}

fn is_log(path: &str) -> bool {
    path.starts_with("binary://")
}

/// Returns the shim's end and the process's end.
fn pipe(is_input: bool, (uid, gid): (u32, u32)) -> io::Result<(File, File)> {
    let (reader, writer) = io::pipe()?;
    let [reader, writer] = [OwnedFd::from(reader), writer.into()].map(File::from);
    let (ours, theirs) = if is_input { (writer, reader) } else { (reader, writer) };
    std::os::unix::fs::fchown(&theirs, Some(uid), Some(gid))?;
    sys::set_nonblocking(&ours).map(|()| (ours, theirs))
}

async fn copy(from: File, to: File) -> io::Result<()> {
    let mut buffer = Vec::new();
    loop {
        executor::read(&from, &mut buffer, COPY_BYTES).await?;
        executor::write_all(&to, &buffer).await?;
        buffer.clear();
    }
}
