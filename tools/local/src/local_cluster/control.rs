//! Requests to a cluster's supervisor. Each message is one line of JSON.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::port::Change;
use super::spec::NodeId;
use super::state::Cluster;

const TIMEOUT: Duration = Duration::from_secs(120);
const MAX_MESSAGE_BYTES: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Status,
    /// Powers on the nodes that are off, and starts or resumes their skiff process.
    Start {
        nodes: Vec<NodeId>,
        launch: Launch,
    },
    /// Without a signal, it powers the node off.
    Kill {
        node: NodeId,
        signal: Option<i32>,
    },
    Remove(NodeId),
    Partition {
        node: NodeId,
        others: Vec<NodeId>,
        one_way: bool,
    },
    Reconnect(Vec<NodeId>),
    Ports(Change),
    /// Pauses all processes of the nodes until the client closes the connection.
    Freeze,
    /// Lets the pods end for at most this long, and then acts as `Stop`.
    Shutdown(Duration),
    /// Powers off all nodes, and ends the supervisor.
    Stop,
}

/// Paths are those inside a node.
#[derive(Clone, Serialize, Deserialize)]
pub struct Launch {
    pub program: PathBuf,
    pub env: Vec<(OsString, OsString)>,
}

#[derive(Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: NodeId,
    /// `None` while the node is off.
    pub machine: Option<MachineStatus>,
    /// The nodes whose packets it drops.
    pub drops: Vec<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub struct MachineStatus {
    pub init_pid: u32,
    pub boot_id: String,
    pub skiff_pid: Option<u32>,
    pub is_paused: bool,
    /// All components of the skiff process have started.
    pub has_started: bool,
    /// The skiff process has died, and is about to be started again.
    #[serde(default)]
    pub will_restart: bool,
    /// Its pods are ending before a power-off.
    #[serde(default)]
    pub is_stopping: bool,
}

impl NodeStatus {
    pub fn skiff_pid(&self) -> Option<u32> {
        self.machine.as_ref()?.skiff_pid
    }

    pub fn state(&self) -> &'static str {
        match &self.machine {
            None => "Off",
            Some(MachineStatus { will_restart: true, .. }) => "Restarting",
            Some(MachineStatus { is_stopping: true, .. }) => "Stopping",
            Some(MachineStatus { skiff_pid: None, .. }) => "Exited",
            Some(MachineStatus { is_paused: true, .. }) => "Paused",
            Some(_) if !self.drops.is_empty() => "Partitioned",
            Some(MachineStatus { has_started: false, .. }) => "Starting",
            Some(_) => "Running",
        }
    }
}

/// An error crosses the process boundary as its message.
pub type Reply<T> = Result<T, String>;

/// The supervisor accepts no change while the nodes are frozen. Released supervisors send this
/// text, so do not change it.
#[derive(Debug, thiserror::Error)]
#[error("the cluster is being cloned: try again when that is done")]
pub struct BeingCloned;

/// Gives the error in a [`Reply`] its type back.
fn parse_error(message: String) -> anyhow::Error {
    if message == BeingCloned.to_string() { BeingCloned.into() } else { anyhow!(message) }
}

pub fn send(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    to.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

pub fn receive<T: DeserializeOwned>(from: impl Read) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(from.take(MAX_MESSAGE_BYTES)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

impl Cluster {
    pub fn is_running(&self) -> bool {
        UnixStream::connect(self.socket("control")).is_ok()
    }

    /// Returns the state of all nodes after the request.
    pub(super) fn request(&self, request: &Request) -> anyhow::Result<Vec<NodeStatus>> {
        self.exchange(request).map(|(nodes, _)| nodes)
    }

    /// Also returns the connection.
    pub(super) fn exchange(
        &self,
        request: &Request,
    ) -> anyhow::Result<(Vec<NodeStatus>, UnixStream)> {
        let name = &self.name;
        let stream = UnixStream::connect(self.socket("control")).map_err(|_| {
            anyhow!(
                "the cluster {name} is stopped: run `{}`",
                skiff_command::cluster("start").arg(name)
            )
        })?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let reply: io::Result<Reply<_>> = send(&stream, request).and_then(|()| receive(&stream));
        let reply = reply.context("the cluster's supervisor did not respond")?;
        Ok((reply.map_err(parse_error)?, stream))
    }
}
