//! An agent whose machine gets another address, as by DHCP. Its certificate, its Node and its tunnel all name the
//! address, and a start makes all three anew. So the agent starts again in its own process; containers go on.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use skiff_cni::backend::Changes;
use tokio::io::unix::AsyncFd;

use super::AgentArgs;
use crate::config::{Choice, ServerConfig};
use crate::systemd;

/// An address and its routes come one after the other.
const SETTLE: Duration = Duration::from_millis(200);

/// What all nodes of the cluster agree on, by the names of flags.
type Settings = BTreeMap<String, String>;

/// Why the agent's parts were stopped.
#[derive(Debug, thiserror::Error)]
#[error("this node's address has changed from {from} to {to}")]
pub struct Moved {
    from: IpAddr,
    to: IpAddr,
}

/// Returns when the machine has lost the node's address, and a start would choose another one. An address that
/// `--node-ip` names is waited for instead.
pub async fn noticed(args: &AgentArgs, config: &ServerConfig, settings: &Settings) -> Moved {
    if config.node_ip_choice != Choice::Given {
        match follow(args, config, settings).await {
            Ok(moved) => return moved,
            Err(error) => tracing::warn!(
                "cannot watch for address changes; restart the agent if this node's address changes: {error:#}"
            ),
        }
    }
    std::future::pending().await
}

async fn follow(
    args: &AgentArgs,
    config: &ServerConfig,
    settings: &Settings,
) -> anyhow::Result<Moved> {
    let from = config.node_ip;
    // SAFETY: the subscription owns its descriptor, and nobody replaces or closes it while the AsyncFd has it.
    let mut changes = unsafe { AsyncFd::register(Changes::of_addresses(from.is_ipv6())?) }?;
    loop {
        if config.check_node_ip().is_err() {
            let (args, settings) = (args.clone(), settings.clone());
            // The name of a server may have to be resolved.
            let anew = tokio::task::spawn_blocking(move || args.config(&settings)).await?;
            let to = anew.ok().map(|anew| anew.node_ip);
            if let Some(to) = to.filter(|to| *to != from && !to.is_loopback()) {
                return Ok(Moved { from, to });
            }
        }
        let mut ready = changes.readable_mut().await?;
        tokio::time::sleep(SETTLE).await;
        while let Ok(read) = ready.try_io(|changes| changes.get_mut().concern_us()) {
            read?;
        }
    }
}

impl Moved {
    /// Replaces this process by a new start with the same arguments. Returns only if that fails.
    pub fn start_again(self) -> anyhow::Error {
        tracing::info!("{self}: restarting; containers keep running");
        let failed = std::env::current_exe().map(|program| {
            let mut command = Command::new(program);
            command.args(std::env::args_os().skip(1)).envs(systemd::environment()).exec()
        });
        let (Ok(error) | Err(error)) = failed;
        anyhow::anyhow!(
            "{self}, and the agent failed to restart itself ({error}): start it manually"
        )
    }
}
