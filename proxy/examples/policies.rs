//! How long the rules of many network policies take to write, and one pod's change among many pods.
//!
//! `cargo run --release -p skiff-proxy --example policies -- POLICIES PODS`, as root. It writes to the kernel in a network
//! namespace of its own, which goes with it.

use std::error::Error;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use serde_json::json;
use skiff_proto::ObjectKey;
use skiff_proxy::backend::nftables::exec::Session;
use skiff_proxy::model::settings::Family;
use skiff_proxy::policy::cluster::Cluster;
use skiff_proxy::policy::exec;
use skiff_proxy::policy::model::{Pod, Policy};
use skiff_proxy::policy::plan::Plan;

const NODES: u32 = 100;
/// A namespace has this many policies.
const POLICIES_IN_NAMESPACE: u32 = 10;
const CHANGES: u32 = 50;

fn namespace(policies: u32, number: u32) -> String {
    format!("team-{}", number % policies.div_ceil(POLICIES_IN_NAMESPACE))
}

/// Pods of one of ten applications may be reached by those of another, at one port.
fn policy(number: u32) -> Result<Policy, Box<dyn Error>> {
    let app = |number: u32| json!({"matchLabels": {"app": format!("app-{}", number % 10)}});
    let policy = json!({"spec": {"policyTypes": ["Ingress"], "podSelector": app(number),
        "ingress": [{"from": [{"podSelector": app(number + 1)}],
                     "ports": [{"protocol": "TCP", "port": 8080}]}]}});
    Ok(Policy::read(&serde_json::from_value(policy)?)?)
}

fn pod(number: u32, app: u32) -> Pod {
    Pod {
        uid: number.to_string(),
        labels: [("app".to_owned(), format!("app-{}", app % 10))].into(),
        node: format!("n{}", number % NODES),
        ips: vec![Ipv4Addr::from_bits(0x0a2a_0000 + number).into()],
        ..Pod::default()
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut numbers = std::env::args().skip(1).filter_map(|word| word.parse().ok());
    let (policies, pods) = (numbers.next().unwrap_or(500), numbers.next().unwrap_or(10_000));
    unshare(CloneFlags::CLONE_NEWNET)?;
    let mut cluster = Cluster::default();
    for number in 0..policies {
        let key = ObjectKey::new(namespace(policies, number), format!("policy-{number}"));
        cluster.policies.insert(key, policy(number)?);
    }
    let key = |number: u32| ObjectKey::new(namespace(policies, number), format!("pod-{number}"));
    for number in 0..pods {
        cluster.set_pod(key(number), Some(pod(number, number)));
    }
    let begin = Instant::now();
    let mut plan = Plan::new(Family::Ipv4, "n0", &cluster);
    exec::load(&plan)?;
    let first = begin.elapsed();
    let mut changes: Vec<Duration> = Vec::new();
    let mut session = Session::default();
    for change in 0..CHANGES {
        // From one side of its namespace's policies to the other.
        let begin = Instant::now();
        let changed = cluster.set_pod(key(0), Some(pod(0, (change + 1) % 2)));
        exec::write(&mut session, Family::Ipv4, &plan.update(&cluster, &changed))?;
        changes.push(begin.elapsed());
    }
    changes.sort();
    println!(
        "{policies} policies, {pods} pods: first sync {first:?}; one pod changed {:?} (median of {CHANGES}), {:?} (slowest)",
        changes[changes.len() / 2],
        changes[changes.len() - 1],
    );
    Ok(())
}
