//! The names of a local cluster's nodes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub const MAX_AGENTS: u8 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeId {
    Server(u8),
    Agent(u8),
}

impl NodeId {
    pub const FIRST: Self = Self::Server(1);

    pub fn is_server(self) -> bool {
        matches!(self, Self::Server(_))
    }

    /// The last byte of its address.
    pub fn byte(self) -> u8 {
        match self {
            Self::Server(number) => number,
            Self::Agent(number) => number.saturating_add(10),
        }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(number) => write!(f, "server-{number}"),
            Self::Agent(number) => write!(f, "agent-{number}"),
        }
    }
}

impl FromStr for NodeId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('-').map(|(role, number)| (role, number.parse())) {
            Some(("server", Ok(number @ 1..=5))) => Ok(Self::Server(number)),
            Some(("agent", Ok(number @ 1..=MAX_AGENTS))) => Ok(Self::Agent(number)),
            _ => Err("expected a node name from server-1 to server-5, or from agent-1 to agent-50"),
        }
    }
}
