//! Translates a configuration of kind. Each field that is understood is removed from the document, and
//! whatever remains is reported. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{Config, ConfigError, invalid, scalar};
use crate::local_cluster::node_id::MAX_AGENTS;
use crate::local_cluster::port::{Port, Protocol};
use crate::local_cluster::spec::{Mount, NodeId, NodeOptions};

const API_VERSION: &str = "kind.x-k8s.io/v1alpha4";
const CONTROL_PLANE_TAINT: &str = "--node-taint=node-role.kubernetes.io/control-plane:NoSchedule";

/// An object of the document, with its path.
struct Fields {
    path: String,
    left: Map<String, Value>,
}

impl Fields {
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, ConfigError> {
        let value = self.left.remove(key).unwrap_or_default();
        serde_json::from_value(value).map_err(|error| self.invalid(key, error))
    }

    fn require<T: DeserializeOwned>(&mut self, key: &str) -> Result<T, ConfigError> {
        self.take(key)?.ok_or_else(|| self.invalid(key, "it is required"))
    }

    /// Removes the field only if `translate` knows its value. A missing field is an empty text.
    fn take_if<T>(&mut self, key: &str, translate: impl Fn(&str) -> Option<T>) -> Option<T> {
        let text = self.left.get(key).map_or(Some(""), Value::as_str)?;
        translate(text).inspect(|_| _ = self.left.remove(key))
    }

    fn list(&mut self, key: &str) -> Result<Vec<Self>, ConfigError> {
        let items: Vec<Option<Map<_, _>>> = self.take(key)?.unwrap_or_default();
        let item = |(at, left): (usize, Option<_>)| Self {
            path: format!("{}{key}[{at}].", self.path),
            left: left.unwrap_or_default(),
        };
        Ok(items.into_iter().enumerate().map(item).collect())
    }

    fn invalid(&self, key: &str, problem: impl ToString) -> ConfigError {
        invalid(format!("{}{key}", self.path), problem)
    }

    fn report(self, config: &mut Config) {
        let is_empty = |value: &Value| match value {
            Value::Array(items) => items.is_empty(),
            Value::Object(keys) => keys.is_empty(),
            other => other.is_null() || *other == false || *other == "",
        };
        for (key, _) in self.left.iter().filter(|(_, value)| !is_empty(value)) {
            let reason = match key.as_str() {
                "image" => "skiff serves one Kubernetes version, and its nodes have no image",
                "featureGates" | "runtimeConfig" => "skiff has a fixed set of features and APIs",
                "containerdConfigPatches" => "use --registry, or put mirrors in registries.yaml",
                "kubeadmConfigPatches" | "kubeadmConfigPatchesJSON6902" => {
                    "pass flags with --server-arg and --agent-arg"
                }
                "ipFamily" => "the nodes always have IPv4, and `dual` adds IPv6",
                "apiServerAddress" => {
                    "the API is at 127.0.0.1, and --port IP:PORT:6443 adds an address"
                }
                _ => "skiff does not support this field or its value",
            };
            config.ignored.push(format!("{}{key}: {reason}", self.path));
        }
    }
}

pub fn translate(document: Map<String, Value>) -> Result<Config, ConfigError> {
    let (mut top, mut config) = (Fields { path: String::new(), left: document }, Config::default());
    for (key, expected) in [("apiVersion", API_VERSION), ("kind", "Cluster")] {
        if top.take::<String>(key)?.as_deref() != Some(expected) {
            return Err(top.invalid(key, format!("expected {expected}")));
        }
    }
    let left = top.take("networking")?.unwrap_or_default();
    networking(Fields { path: "networking.".into(), left }, &mut config)?;
    let (mut servers, mut agents) = (0, 0);
    for mut fields in top.list("nodes")? {
        let id = match fields.take::<String>("role")?.as_deref() {
            None | Some("control-plane") if servers < 5 => NodeId::Server(servers + 1),
            Some("worker") if agents < MAX_AGENTS => NodeId::Agent(agents + 1),
            _ => {
                return Err(
                    fields.invalid("role", "expected at most 5 of control-plane and 50 of worker")
                );
            }
        };
        *if id.is_server() { &mut servers } else { &mut agents } += 1;
        node(id, fields, &mut config)?;
    }
    if servers % 2 == 0 && servers + agents > 0 {
        return Err(top.invalid("nodes", "expected 1, 3 or 5 with the role control-plane"));
    }
    let shape = &mut config.shape;
    // kind keeps pods off the control plane if it has workers.
    shape.options.server_args.extend((agents > 0).then(|| CONTROL_PLANE_TAINT.into()));
    (shape.servers, shape.agents) = (Some(servers.max(1)), Some(agents));
    top.report(&mut config);
    Ok(config)
}

fn networking(mut fields: Fields, config: &mut Config) -> Result<(), ConfigError> {
    config.api_port = port_or_any(&mut fields, "apiServerPort")?;
    fields.take_if("apiServerAddress", |address| (address == "127.0.0.1").then_some(()));
    let options = &mut config.shape.options;
    let family = |family: &str| matches!(family, "ipv4" | "dual").then(|| family == "dual");
    options.dual_stack = fields.take_if("ipFamily", family) == Some(true);
    for (key, flag) in [("podSubnet", "--cluster-cidr"), ("serviceSubnet", "--service-cidr")] {
        let cidr = fields.take::<String>(key)?.filter(|cidr| !cidr.is_empty());
        options.server_args.extend(cidr.map(|cidr| format!("{flag}={cidr}")));
    }
    let proxy = fields.take_if("kubeProxyMode", |mode| match mode {
        "none" => Some("--disable=proxy".into()),
        "iptables" | "nftables" | "ipvs" => Some(format!("--proxy-mode={mode}")),
        _ => None,
    });
    let cni = fields.take("disableDefaultCNI")?.unwrap_or(false);
    for arg in proxy.into_iter().chain(cni.then(|| "--cni-conf-dir=/etc/cni/net.d".into())) {
        options.server_args.push(arg.clone());
        options.agent_args.push(arg);
    }
    fields.report(config);
    Ok(())
}

/// In kind, -1 means a free port too.
fn port_or_any(fields: &mut Fields, key: &str) -> Result<u16, ConfigError> {
    let port: i64 = fields.take(key)?.filter(|port| *port != -1).unwrap_or(0);
    port.try_into().map_err(|_| fields.invalid(key, "expected a port up to 65535"))
}

fn node(id: NodeId, mut fields: Fields, config: &mut Config) -> Result<(), ConfigError> {
    let mut own = NodeOptions { id, args: Vec::new(), mounts: Vec::new() };
    for (key, value) in fields.take::<BTreeMap<String, Value>>("labels")?.unwrap_or_default() {
        let value = value.as_bool().map_or(value, |flag| flag.to_string().into());
        let value = scalar(&format!("{}labels", fields.path), &value)?;
        own.args.push(format!("--node-label={key}={value}"));
    }
    if let Some(Value::Array(patches)) = fields.left.get_mut("kubeadmConfigPatches") {
        patches.retain(|patch| {
            let labels = patch.as_str().and_then(only_labels);
            own.args.extend(labels.iter().map(|labels| format!("--node-label={labels}")));
            labels.is_none()
        });
    }
    for mut mapping in fields.list("extraPortMappings")? {
        let ip: Option<IpAddr> = mapping.take("listenAddress")?;
        let host =
            (ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port_or_any(&mut mapping, "hostPort")?);
        let port = mapping.require::<std::num::NonZeroU16>("containerPort")?.get();
        let new = |protocol| Port { only: Some(id), ..Port::new(host.into(), port, protocol) };
        config.shape.options.ports.extend(mapping.take_if("protocol", Protocol::named).map(new));
        mapping.report(config);
    }
    for mut mount in fields.list("extraMounts")? {
        let (host, node) = (mount.require("hostPath")?, mount.require::<PathBuf>("containerPath")?);
        if !node.is_absolute() || node.parent().is_none() {
            return Err(mount.invalid("containerPath", "expected an absolute path below /"));
        }
        own.mounts.push(Mount { host, node, read_only: mount.take("readOnly")?.unwrap_or(false) });
        mount.take_if("propagation", |mode| {
            matches!(mode, "None" | "HostToContainer").then_some(())
        });
        mount.report(config);
    }
    config.shape.options.nodes.push(own);
    fields.report(config);
    Ok(())
}

/// The labels of a patch that sets nothing else, as in kind's guide for ingress controllers.
fn only_labels(patch: &str) -> Option<String> {
    let patch = skiff_cli::manifest::value(patch).ok()?;
    let labels = patch["nodeRegistration"]["kubeletExtraArgs"]["node-labels"].as_str()?;
    let expected = serde_json::json!({"kind": patch["kind"],
        "nodeRegistration": {"kubeletExtraArgs": {"node-labels": labels}}});
    (patch == expected).then(|| labels.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    fn kind(rest: &str) -> Result<Config, ConfigError> {
        parse(&format!("{{kind: Cluster, apiVersion: {API_VERSION}, {rest}}}"))
    }

    #[test]
    fn nodes_and_networking_become_flags() {
        let config = kind(
            r#"name: ci, networking: {ipFamily: dual, apiServerPort: 7443, disableDefaultCNI: true, podSubnet: 10.9.0.0/16},
            nodes: [{role: worker, labels: {tier: 1}, extraMounts: [{hostPath: data, containerPath: /data, readOnly: true}]},
              {extraPortMappings: [{containerPort: 53, hostPort: 5353, protocol: udp}], kubeadmConfigPatches:
                ["{kind: InitConfiguration, nodeRegistration: {kubeletExtraArgs: {node-labels: 'edge=yes'}}}"]}]"#,
        );
        let Config { name, shape, api_port, ignored } = config.expect("valid");
        assert_eq!((name.as_deref(), api_port, ignored), (Some("ci"), 7443, vec![]));
        assert_eq!(
            (shape.servers, shape.agents, shape.options.dual_stack),
            (Some(1), Some(1), true)
        );
        let (options, cni) = (shape.options, "--cni-conf-dir=/etc/cni/net.d");
        assert_eq!(options.server_args, ["--cluster-cidr=10.9.0.0/16", cni, CONTROL_PLANE_TAINT]);
        assert_eq!(options.agent_args, [cni]);
        assert_eq!(options.ports[0].to_string(), "0.0.0.0:5353:53/udp");
        assert_eq!(options.ports[0].only, Some(NodeId::FIRST));
        let mounts = vec![Mount { host: "data".into(), node: "/data".into(), read_only: true }];
        let agent =
            NodeOptions { id: NodeId::Agent(1), args: vec!["--node-label=tier=1".into()], mounts };
        assert_eq!(options.nodes[0], agent);
        assert_eq!(options.nodes[1].args, ["--node-label=edge=yes"]);
    }

    #[test]
    fn every_field_without_an_effect_is_named() {
        let config = kind(
            "featureGates: {A: true}, runtimeConfig: {}, networking: {ipFamily: ipv6, dnsSerch: [a]}, \
             nodes: [{image: x, kubeadmConfigPatches: ['kind: ClusterConfiguration'], \
               extraPortMappings: [{containerPort: 9, protocol: SCTP}]}]",
        );
        let ignored = config.expect("valid").ignored;
        let mut fields = Vec::from_iter(ignored.iter().filter_map(|line| line.split(':').next()));
        fields.sort_unstable();
        let expected = "featureGates networking.dnsSerch networking.ipFamily \
            nodes[0].extraPortMappings[0].protocol nodes[0].image nodes[0].kubeadmConfigPatches";
        assert_eq!(fields.join(" "), expected);
    }

    #[test]
    fn invalid_fields_are_errors() {
        for (rest, field) in [
            ("nodes: [{}, {}]", "nodes: "),
            ("nodes: [{role: worker}]", "nodes: "),
            ("nodes: [{role: master}]", "nodes[0].role"),
            (
                "nodes: [{extraPortMappings: [{hostPort: 80}]}]",
                "nodes[0].extraPortMappings[0].containerPort",
            ),
            ("networking: {apiServerPort: 70000}", "networking.apiServerPort"),
        ] {
            let error = kind(rest).expect_err(rest).to_string();
            assert!(error.starts_with(field), "{rest}: {error}");
        }
    }
}
