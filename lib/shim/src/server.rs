//! The shim's long-running process: it accepts containerd's connections, and exits when it is unused.

use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use crate::children::Children;
use crate::executor::{self, Activity, ready, sleep, unless, until};
use crate::service::Service;
use crate::sys::POLLIN;
use crate::ttrpc::Connection;

/// How long an unused shim waits for its last calls and events.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// If the host is still up this long after a SIGTERM, it was not shutting down.
const SHUTDOWN_DURATION: Duration = Duration::from_secs(300);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Server {
    service: Service,
    connections: Activity,
    calls: Activity,
}

pub async fn serve(
    listener: UnixListener,
    path: &str,
    namespace: &str,
    id: &str,
) -> io::Result<()> {
    raise_oom_score();
    let service = Service::new(namespace, Children::start()?);
    service.reserve(id);
    let (events, address) = (service.events.clone(), std::env::var("TTRPC_ADDRESS"));
    executor::spawn(async move { events.forward(&address.unwrap_or_default()).await });
    let server = Rc::new(Server { service, ..Server::default() });
    executor::spawn(server.clone().accept(listener));
    loop {
        until(|| server.can_exit()).await;
        unless(sleep(EXIT_TIMEOUT), server.service.finish_logs()).await;
        let is_quiet = || server.calls.is_idle() && server.service.events.are_sent();
        unless(sleep(EXIT_TIMEOUT), until(is_quiet)).await;
        // A `start` command that has connected but has no response yet will start a new shim.
        if server.can_exit() {
            return fs::remove_file(path);
        }
    }
}

/// The kernel should rather kill a shim than containerd.
fn raise_oom_score() {
    const FILE: &str = "/proc/self/oom_score_adj";
    if let Ok(score) = fs::read_to_string(FILE).unwrap_or_default().trim().parse::<i32>() {
        let _ = fs::write(FILE, (score + 1).to_string());
    }
}

impl Server {
    /// When the host shuts down, every process gets SIGTERM, and nothing deletes the containers.
    fn can_exit(&self) -> bool {
        let sigterm = self.service.children.last_sigterm.get();
        let is_shutdown = sigterm.is_some_and(|at| at.elapsed() < SHUTDOWN_DURATION)
            && self.connections.is_idle();
        self.service.is_unused() || is_shutdown && self.service.are_all_stopped()
    }

    async fn accept(self: Rc<Self>, listener: UnixListener) {
        loop {
            ready(&listener, POLLIN).await;
            match listener.accept().and_then(|(socket, _)| Connection::new(socket)) {
                Ok(connection) => executor::spawn(self.clone().receive(connection.into())),
                Err(_) => sleep(ACCEPT_RETRY_INTERVAL).await,
            }
        }
    }

    /// Calls overlap, and complete even if containerd disconnects.
    async fn receive(self: Rc<Self>, connection: Rc<Connection>) {
        let _connected = self.connections.enter();
        while let Ok((stream, frame)) = connection.receive().await {
            let (this, connection) = (self.clone(), Rc::downgrade(&connection));
            executor::spawn(async move {
                let _call = this.calls.enter();
                let result = this.service.call(&frame).await;
                if let Some(connection) = connection.upgrade() {
                    let _ = connection.respond(stream, result).await;
                }
            });
        }
    }
}
