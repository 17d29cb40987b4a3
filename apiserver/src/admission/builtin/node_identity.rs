//! A node cannot change the key that its name is bound to, or report the IP address of another
//! machine. Kubernetes has neither rule, but Join issues certificates based on both fields.

use std::net::IpAddr;

use serde_json::Value;
use skiff_kit::address::is_special;
use skiff_proto::model::{MACHINE_KEY, Node};
use skiff_proto::resource::NODES;
use skiff_proto::{Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};
use crate::authn::SERVERS;
use crate::join::node_ips;

pub struct NodeIdentity;

impl BuiltinPlugin for NodeIdentity {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        // A server's own kubelet is trusted: a false report by an agent must not lock it out.
        phase == Phase::Validate
            && request.is_for(&NODES)
            && request.operation != Operation::Delete
            && !request.user().in_group(SERVERS)
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[NODES];
        READS
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let Some(node) = request.user().node() else { return Ok(()) };

        let key = &object["metadata"]["annotations"][MACHINE_KEY];
        if request.old.is_some_and(|old| old["metadata"]["annotations"][MACHINE_KEY] != *key) {
            let why = format!("node {node:?} is not allowed to modify annotation {MACHINE_KEY}");
            return Err(request.forbidden(&why));
        }

        let before = request.old.map(addresses).unwrap_or_default();
        let added = addresses(object).into_iter().filter(|address| !before.contains(address));
        let added: Vec<IpAddr> = added.map(|(_, ip)| ip).collect();
        match conflict(env, node, !key.is_null(), &added) {
            None => Ok(()),
            Some((ip, owner)) => Err(request.forbidden(&format!(
                "node {node:?} is not allowed to report address {ip}, which belongs to {owner}: \
                 choose another address with --node-ip, or delete the node that no longer has it"
            ))),
        }
    }
}

/// The entries of `status.addresses` that are IP addresses, each with its type.
fn addresses(node: &Value) -> Vec<(&Value, IpAddr)> {
    let entries = node["status"]["addresses"].as_array().into_iter().flatten();
    let parsed = entries.filter_map(|entry| {
        let ip: IpAddr = entry["address"].as_str()?.parse().ok()?;
        Some((&entry["type"], ip.to_canonical()))
    });
    parsed.collect()
}

/// An address in `added` that belongs to another machine, and that machine.
fn conflict(env: &Env, node: &str, joined: bool, added: &[IpAddr]) -> Option<(IpAddr, String)> {
    if added.is_empty() {
        return None;
    }
    let mut found = None;
    env.cache(&NODES)?.visit("", |entry| {
        let name = entry.object.name();
        if found.is_none()
            && name != node
            && let Ok(other) = entry.object.parse::<Node>()
        {
            // Loopback and link-local addresses do not identify a machine.
            let shared = node_ips(&other).find(|ip| added.contains(ip) && !is_special(*ip));
            found = shared.map(|ip| (ip, format!("node {name:?}")));
        }
    });
    // A standalone kubelet may run on the API server's host. An agent that joined never does.
    found.or_else(|| {
        let (_, servers) = env.config.join.as_ref().filter(|_| joined)?.reserved();
        let ip = added.iter().find(|ip| ip.is_loopback() || servers.contains(ip))?;
        Some((*ip, "the API server".to_owned()))
    })
}
