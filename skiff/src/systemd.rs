//! What a service manager is told (sd_notify(3)): that all parts are ready, that the process stops, and, where it
//! asks for that, that the process still works. Without one, nothing happens.

use std::future::Future;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;

use skiff_cluster::node::holder::Duplicate;
use skiff_cluster::startup::plan::Stop;
use skiff_cluster::virtual_ip::InUse;
use skiff_cluster::witness::Excluded;

/// Does what the process is for, in a small way; an error is an answer, too.
pub type Alive = Box<dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// `EX_CONFIG`, which the unit lists in `RestartPreventExitStatus`.
const DO_NOT_RESTART: u8 = 78;

struct Manager {
    socket: SocketAddr,
    /// A process that says nothing for so long is ended and started again.
    patience: Option<Duration>,
    environment: Vec<(&'static str, String)>,
}

const VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC"];

static MANAGER: OnceLock<Manager> = OnceLock::new();
static RELAY: OnceLock<UnixDatagram> = OnceLock::new();

/// To be called before the first thread. What the process starts itself, such as containerd, must not talk to the
/// manager in its place: the environment is emptied of it.
pub fn adopt() {
    let value = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let socket = value("NOTIFY_SOCKET").and_then(|path| match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name).ok(),
        None => SocketAddr::from_pathname(&path).ok(),
    });
    let ours = value("WATCHDOG_PID").is_none_or(|pid| pid == std::process::id().to_string());
    let patience =
        value("WATCHDOG_USEC").filter(|_| ours).and_then(|text| text.parse::<u64>().ok());
    let patience = patience.filter(|micros| *micros > 0).map(Duration::from_micros);
    let environment = VARIABLES.iter().filter_map(|name| Some((*name, value(name)?))).collect();
    for name in VARIABLES {
        // SAFETY: there is one thread, so nobody reads the environment meanwhile.
        unsafe { std::env::remove_var(name) };
    }
    if let Some(socket) = socket {
        let _ = MANAGER.set(Manager { socket, patience, environment });
    }
}

/// What [`adopt`] has taken out of the environment, for a program that takes this process's place.
pub fn environment() -> Vec<(&'static str, String)> {
    MANAGER.get().map(|manager| manager.environment.clone()).unwrap_or_default()
}

/// Other supervisors, such as that of a local cluster, only imitate its notification socket.
pub fn is_present() -> bool {
    MANAGER.get().is_some() && std::env::var_os("INVOCATION_ID").is_some()
}

/// Sends notifications to the parent process, because the manager accepts them only from the process that it started.
pub fn relay_through(parent: UnixDatagram) {
    let _ = RELAY.set(parent);
}

/// `READY=1`, `STOPPING=1`, `STATUS=...`
pub fn tell(state: &str) {
    let Some(manager) = MANAGER.get() else { return };
    let sent = match RELAY.get() {
        Some(parent) => parent.send(state.as_bytes()),
        None => UnixDatagram::unbound()
            .and_then(|socket| socket.send_to_addr(state.as_bytes(), &manager.socket)),
    };
    if let Err(error) = sent {
        tracing::debug!(%error, state, "cannot notify the service manager");
    }
}

pub fn started() {
    tell("READY=1");
}

/// Prints the error, shows it in `systemctl status`, and returns the exit code. Without a service manager, that is always 1.
pub fn report_failure(error: &anyhow::Error) -> u8 {
    eprintln!("{}", skiff_cli::error_line(error));
    tell(&skiff_kit::redact::urls(&format!("STATUS={error:#}").replace('\n', " ")));
    if MANAGER.get().is_some() && needs_administrator(error) { DO_NOT_RESTART } else { 1 }
}

/// True if another start cannot succeed, or must not: a clone would take over when its original reboots.
fn needs_administrator(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        // It ends when the other servers are upgraded.
        Some(Stop::VersionSkew(_)) => false,
        Some(_) => true,
        None => error.is::<Duplicate>() || error.is::<Excluded>() || error.is::<InUse>(),
    }
}

/// Whether the host's service manager is about to end everything, and not this process alone. Its own socket answers
/// that until the end.
pub async fn host_goes_down() -> bool {
    let asked = tokio::process::Command::new("systemctl").arg("is-system-running").output();
    match tokio::time::timeout(ANSWERS_WITHIN, asked).await {
        Ok(Ok(said)) => said.stdout.trim_ascii() == b"stopping",
        // There is no systemd here.
        Ok(Err(_)) => false,
        Err(_) => {
            tracing::warn!(
                "`systemctl is-system-running` timed out; assuming that the host is not shutting down"
            );
            false
        }
    }
}

/// Tells of being alive three times within the manager's patience, each time after `alive` has come to its end. A
/// process whose threads are all stuck, or whose API hangs, falls silent, and is started again.
pub async fn keep_telling(alive: Alive) {
    let Some(patience) = MANAGER.get().and_then(|manager| manager.patience) else { return };
    loop {
        tokio::time::sleep(patience / 3).await;
        // A task of its own: it also shows that the workers take new ones.
        match tokio::time::timeout(patience / 3, skiff_kit::spawn(alive())).await {
            Ok(_) => tell("WATCHDOG=1"),
            Err(_) => tracing::error!(
                "the internal health check timed out; the service manager's watchdog will kill this process if it \
                 does not recover"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_may_pass_are_retried() {
        let of_store = |stop: Stop| anyhow::Error::from(stop).context("store");
        assert!(needs_administrator(&of_store(Stop::Superseded { epoch: 1 })));
        assert!(!needs_administrator(&of_store(Stop::VersionSkew(String::new()))));
        assert!(!needs_administrator(&anyhow::anyhow!("the port is in use")));
    }
}
