//! The commands that containerd runs. `start` and `delete` run in the container's bundle.

use std::fs::{self, DirBuilder, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;
use std::time::Duration;

use crate::children::{Children, Exit};
use crate::error::{Context, Result};
use crate::executor::{self, sleep, unless};
use crate::logger::Logger;
use crate::oci_runtime::{OPTIONS_FILE, OciRuntime, Options};
use crate::protobuf::{Fields, message};
use crate::service::OWN_SERVICE;
use crate::stdio::{SOCKET_DIR, listen};
use crate::{json, server, sys, ttrpc};

/// Containers share a shim if the first of these annotations that they have is equal.
const GROUP_ANNOTATIONS: [&str; 2] =
    ["io.containerd.runc.v2.group", "io.kubernetes.cri.sandbox-id"];
const FEATURES_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/features/Features";
/// containerd gives the `delete` command five seconds.
const FORGET_TIMEOUT: Duration = Duration::from_secs(1);

fn flag<'a>(args: &'a [String], name: &str) -> &'a str {
    args.iter().skip_while(|arg| *arg != name).nth(1).map_or("", String::as_str)
}

fn print(output: impl AsRef<[u8]>) -> Result<()> {
    let mut stdout = io::stdout();
    stdout.write_all(output.as_ref()).and_then(|()| stdout.flush()).context("write the result")
}

/// Prints the address of the pod's shim, after starting it if necessary.
pub fn start(args: &[String]) -> Result<()> {
    let [namespace, id] = ["-namespace", "-id"].map(|name| flag(args, name));
    let path = socket_path(flag(args, "-address"), namespace, id).context("read the OCI spec")?;
    let address = format!("unix://{path}");
    fs::write("address", &address).context("write to the bundle")?;
    if let Some(listener) =
        executor::run(join_or_listen(&path, id)).context(&format!("listen on {path}"))?
        && sys::daemonize().context("start the shim")?
    {
        return executor::run(server::serve(listener, &path, namespace, id)).context("serve");
    }
    print(address)
}

fn socket_path(containerd: &str, namespace: &str, id: &str) -> io::Result<String> {
    let spec = fs::read_to_string("config.json")?;
    let group =
        GROUP_ANNOTATIONS.iter().find_map(|key| json::string_at(&spec, &["annotations", key]));
    let [high, low] = [0, 1].map(|half: u8| {
        let mut hasher = DefaultHasher::new();
        (half, containerd, namespace, group.as_deref().unwrap_or(id)).hash(&mut hasher);
        hasher.finish()
    });
    Ok(format!("{SOCKET_DIR}/{high:016x}{low:016x}"))
}

/// Returns `None` if a running shim has promised to wait for this container.
async fn join_or_listen(path: &str, id: &str) -> io::Result<Option<UnixListener>> {
    // Pods in a user namespace must be able to traverse containerd's directory.
    DirBuilder::new().recursive(true).mode(0o711).create(SOCKET_DIR)?;
    loop {
        let socket = match connect(path)? {
            Socket::Connected(socket) => socket,
            Socket::Free(_lock) => return listen(path).map(Some),
        };
        if ttrpc::call(socket, OWN_SERVICE, "Reserve", &message().bytes(1, id)).await.is_ok() {
            return Ok(None);
        }
    }
}

enum Socket {
    Connected(UnixStream),
    /// No other command takes the path while this lock is held.
    Free(File),
}

/// Removes the socket if its shim was killed.
fn connect(path: &str) -> io::Result<Socket> {
    let lock = File::open(SOCKET_DIR)?;
    // All pods share the lock, so a shim that accepts no connections must block before it is taken.
    match UnixStream::connect(path)
        .or_else(|_| lock.lock().and_then(|()| UnixStream::connect(path)))
    {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => _ = fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        other => return other.map(Socket::Connected),
    }
    Ok(Socket::Free(lock))
}

/// Runs after every task. It has work only if the shim died or containerd gave up on it.
pub fn delete(args: &[String]) -> Result<()> {
    let (id, bundle) = (flag(args, "-id"), flag(args, "-bundle"));
    let address = fs::read_to_string("address").unwrap_or_default();
    executor::run(async {
        if let Some(Ok(Socket::Connected(socket))) = address.strip_prefix("unix://").map(connect) {
            let request = message().bytes(1, id);
            unless(sleep(FORGET_TIMEOUT), ttrpc::call(socket, OWN_SERVICE, "Forget", &request))
                .await;
        }
    });
    if let Ok(options) = fs::read(OPTIONS_FILE) {
        let options = Options::parse(&options, flag(args, "-namespace"))?;
        let children = Children::start().context("handle signals")?;
        let runtime = OciRuntime { id: id.into(), bundle: bundle.into(), options, children };
        // After a failure, containerd would keep the bundle and its mount.
        if let Err(error) = executor::run(runtime.delete()) {
            eprintln!("{error}");
        }
        while sys::detach_mount("rootfs").is_ok() {}
    }
    let pid = fs::read_to_string("init.pid").unwrap_or_default().parse().unwrap_or(0_u32);
    print(Exit::killed().add_to(message().number(1, pid), 2))
}

/// Prints a `RuntimeInfo` with the features of the OCI runtime, if it reports them.
pub fn info() -> Result<()> {
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input).context("read the options")?;
    let options = Options::parse(Fields::parse(&input)?.bytes(2), "")?;
    let info = message().bytes(1, "io.containerd.skiff.v2");
    match Command::new(options.program).arg("features").output() {
        Ok(output) if output.status.success() => print(info.any(4, FEATURES_TYPE, output.stdout)),
        _ => print(info),
    }
}

/// Runs as the `binary://` logger of another shim, which waits until the third descriptor is closed.
pub fn log(args: &[String]) -> Result<()> {
    let [stdout, stderr, ready] = sys::inherited_files().context("find the container's streams")?;
    sys::set_nonblocking(&stdout).and(sys::set_nonblocking(&stderr)).context("set up the pipes")?;
    let stop = sys::catch_signals(&[sys::SIGTERM, sys::SIGINT]).context("handle signals")?;
    let logger = Logger::open(args)?;
    drop(ready);
    logger.run([Some(stdout), Some(stderr)], &stop);
    Ok(())
}
