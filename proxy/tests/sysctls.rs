//! The proxy's sysctls against the real kernel.

use std::io;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proto::model::{NodeTraceSpec, SYSCTL_WARNING};
use skiff_proto::resource::NODES;
use skiff_proxy::diagnose::live::look;
use skiff_proxy::{Config, keep_sysctls};
use skiff_test_support::wait::block_until;

use crate::lab::{Lab, RESPONSE_TIMEOUT, Space};

/// Runs `test` beside the repair task. If `is_read_only`, the task cannot write `/proc/sys`.
fn with_repairs(
    node: &Space,
    is_read_only: bool,
    test: impl Fn(&dyn Fn() -> Option<String>) + Sync,
) {
    let api = FakeApi::new();
    let metadata = json!({"name": "n1", "annotations": {SYSCTL_WARNING: "from an earlier run"}});
    api.put(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
    let warning = || {
        api.all(&NODES)[0]["metadata"]["annotations"][SYSCTL_WARNING].as_str().map(str::to_owned)
    };
    let config = Config::new("10.42.0.0/16,fd42::/56", "192.0.2.1".parse().unwrap(), "n1");
    // More than the kernel's default, so that the limit would have to be raised.
    let config = Config { conntrack_max_per_core: 1 << 19, ..config };
    std::thread::scope(|scope| {
        let testing = scope.spawn(|| test(&warning));
        let repair = || {
            if is_read_only {
                make_read_only()?;
            }
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
                tokio::spawn(keep_sysctls(api.clone(), &config));
                while !testing.is_finished() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
            Ok(())
        };
        node.within(repair).unwrap();
    });
}

/// Affects only the calling thread.
fn make_read_only() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    for (target, flags) in [
        ("/", MsFlags::MS_REC | MsFlags::MS_PRIVATE),
        ("/proc/sys", MsFlags::MS_BIND),
        ("/proc/sys", MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY),
    ] {
        mount(Some(target), target, None::<&str>, flags, None::<&str>)?;
    }
    Ok(())
}

const KEYS: [(&str, &str); 6] = [
    ("net.bridge.bridge-nf-call-iptables", "1"),
    ("net.bridge.bridge-nf-call-ip6tables", "1"),
    ("net.ipv4.conf.all.route_localnet", "1"),
    ("net.netfilter.nf_conntrack_tcp_timeout_close_wait", "3600"),
    ("net.ipv4.ip_forward", "1"),
    ("net.ipv6.conf.all.forwarding", "1"),
];

#[test]
fn sysctls_that_another_program_resets_are_restored() {
    let node = Space::new("sysctls");
    with_repairs(&node, false, |warning| {
        let are_set = || {
            KEYS.iter().all(|(key, value)| node.run(&format!("sysctl -n {key}")).trim() == *value)
        };
        block_until("they are set", || are_set() && warning().is_none());
        // Each round ends with one that the kernel announces.
        for keys in [&KEYS[..5], &KEYS[5..]] {
            keys.iter().for_each(|(key, _)| drop(node.run(&format!("sysctl -w {key}=0"))));
            block_until("they are restored", are_set);
        }
        assert_eq!(warning(), None);
    });
}

#[test]
fn a_sysctl_that_cannot_be_set_is_reported_until_it_is_right() {
    let node = Space::new("read-only");
    KEYS.iter().for_each(|(key, value)| drop(node.run(&format!("sysctl -w {key}={value}"))));
    node.run("sysctl -w net.ipv4.ip_forward=0");
    with_repairs(&node, true, |warning| {
        let expected =
            "cannot set the sysctl net.ipv4.ip_forward to 1: Read-only file system (os error 30)";
        block_until("it is reported", || warning().as_deref() == Some(expected));
        node.run("sysctl -w net.ipv4.ip_forward=1");
        block_until("the report is removed", || warning().is_none());
    });
}

#[test]
fn a_trace_names_forwarding_that_is_off() {
    let lab = Lab::new();
    lab.node.run("sysctl -w net.ipv4.ip_forward=0");
    let forwarding_off = |source: &str| {
        let question = NodeTraceSpec {
            source: source.to_owned(),
            destination: "10.42.0.5".to_owned(),
            port: 8080,
            protocol: "TCP".to_owned(),
            ..NodeTraceSpec::default()
        };
        lab.node
            .within(|| Ok(look(&(&question).into(), None)))
            .unwrap()
            .outcomes
            .remove(0)
            .forwarding_off
    };
    assert_eq!(forwarding_off("192.0.2.2"), "net.ipv4.ip_forward");
    assert_eq!(forwarding_off("10.42.0.6"), "", "only the bridge is between two pods");
}

#[test]
fn a_retired_process_sets_no_sysctl() {
    let node = Space::new("retired");
    node.run("sysctl -q -w net.ipv4.ip_forward=0");
    let config = Config::new("10.42.0.0/16", "192.0.2.1".parse().unwrap(), "n1");
    config.handover.retire();
    let keep = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let keeping = keep_sysctls(FakeApi::new(), &config);
        Ok(runtime.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, keeping).await })?)
    };
    node.within(keep).unwrap();
    assert_eq!(node.run("sysctl -n net.ipv4.ip_forward").trim(), "0");
}
