//! A new machine joins, runs a pod, and is removed.

use std::sync::atomic::Ordering;

use serde_json::json;

use super::clients::move_host;
use crate::soak::lab::{self, Lab};
use crate::soak::node::{Node, Role};
use crate::soak::objects::NODES;

const ADDRESSES: std::ops::Range<u8> = 170..250;

pub fn join_and_leave(lab: &Lab, _size: usize) {
    let offset = lab.departed_agents.load(Ordering::Relaxed) % ADDRESSES.len() as u64;
    let address = move_host(&lab.visitor, ADDRESSES.start + offset as u8);
    let flags = lab::join_flags(&lab.server, Role::Agent);
    let name = lab.new_name("agent");
    let mut node = Node::new(&name, Role::Agent, lab.visitor.clone(), &lab.clock, &flags);
    node.address = address;
    lab.wait_working(&node);

    let path = format!("{NODES}/{}", node.name);
    let taint = json!({"key": "leaving", "effect": "NoExecute"});
    lab.api.patch(&path, &json!({"spec": {"taints": [taint]}}));
    lab.api.wait_gone(&Lab::web_pods(&node));
    lab.delete_tokens();
    lab.departed_agents.fetch_add(1, Ordering::Relaxed);
    lab.api.delete(&path);
}
