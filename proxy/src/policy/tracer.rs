//! Walks the rules of policies as the kernel would. Pure.

use std::borrow::Cow;
use std::net::SocketAddr;

use super::plan::Plan;
use super::verdict::Connection;
use crate::backend::nftables::tracer::{Maps, Table};
use crate::model::tracer::{Node, Packet, UnknownRule};

/// The rules of one node with their elements.
pub struct Tracer<'a>(Table<'a>);

impl<'a> Tracer<'a> {
    pub fn new(plan: &'a Plan) -> Tracer<'a> {
        let mut maps = Maps::new();
        for element in plan.elements() {
            let verdict = element.verdict().unwrap_or_default();
            maps.entry(element.set()).or_default().insert(element.key(), verdict);
        }
        Tracer(Table::of(&plan.rules.chains, Cow::Owned(maps)))
    }

    /// Whether the first packet of a connection passes this node.
    pub fn passes(&self, connection: &Connection) -> Result<bool, UnknownRule> {
        self.walk(connection, &Node::default(), "forward")
    }

    /// Whether the first packet of a connection to an address of this node is delivered.
    pub fn delivers(&self, connection: &Connection) -> Result<bool, UnknownRule> {
        let node = Node { addresses: vec![connection.destination], ..Node::default() };
        self.walk(connection, &node, "input")
    }

    fn walk(&self, connection: &Connection, node: &Node, hook: &str) -> Result<bool, UnknownRule> {
        let packet = Packet {
            source: connection.source,
            destination: SocketAddr::new(connection.destination, connection.port),
            protocol: connection.protocol,
            from_node: false,
            from_ingress: connection.from_ingress,
        };
        self.0.passes(&packet, node, hook)
    }
}
