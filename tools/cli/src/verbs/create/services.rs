//! `create service` and `create ingress`.

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use super::Common;

#[derive(Debug, Subcommand)]
pub enum Service {
    /// Create a Service that is reachable inside the cluster
    Clusterip {
        #[command(flatten)]
        ports: Ports,
        /// Cluster IP to use, or None for a headless Service
        #[arg(long, value_name = "IP")]
        clusterip: Option<String>,
    },
    /// Create a Service that is reachable on a port of every node
    Nodeport {
        #[command(flatten)]
        ports: Ports,
        /// Port to open on the nodes [default: any free port]
        #[arg(long, value_name = "PORT")]
        node_port: Option<u16>,
    },
    /// Create a Service with an external address
    Loadbalancer {
        #[command(flatten)]
        ports: Ports,
    },
    /// Create a Service that is a DNS alias for another host
    Externalname {
        #[command(flatten)]
        ports: Ports,
        /// DNS name that the Service points to
        #[arg(long, value_name = "HOST")]
        external_name: String,
    },
}

#[derive(Debug, Args)]
pub struct Ports {
    /// Name of the new object
    name: String,
    /// Service port, optionally with the pods' port. Repeatable
    #[arg(long, value_delimiter = ',', value_name = "PORT[:TARGET]")]
    tcp: Vec<String>,
    #[command(flatten)]
    common: Common,
}

impl Service {
    pub fn common(&self) -> &Common {
        let (Self::Clusterip { ports, .. }
        | Self::Nodeport { ports, .. }
        | Self::Loadbalancer { ports }
        | Self::Externalname { ports, .. }) = self;
        &ports.common
    }

    pub fn object(self) -> anyhow::Result<(Value, Common)> {
        let (kind, ports, more, node_port) = match self {
            Self::Clusterip { ports, clusterip } => {
                let more = clusterip.map(|address| ("clusterIP", address));
                ("ClusterIP", ports, more, None)
            }
            Self::Nodeport { ports, node_port } => ("NodePort", ports, None, node_port),
            Self::Loadbalancer { ports } => ("LoadBalancer", ports, None, None),
            Self::Externalname { ports, external_name } => {
                ("ExternalName", ports, Some(("externalName", external_name)), None)
            }
        };
        let portless = kind == "ExternalName" || more.as_ref().is_some_and(|(_, is)| is == "None");
        if ports.tcp.is_empty() && !portless {
            bail!("at least one tcp port specifier must be provided");
        }
        let labels = json!({"app": ports.name});
        let mut spec = json!({"type": kind, "selector": labels});
        let list = ports.tcp.iter().map(|text| port(text, node_port));
        let list = list.collect::<anyhow::Result<Vec<Value>>>()?;
        if !list.is_empty() {
            spec["ports"] = json!(list);
        }
        if let Some((key, value)) = more {
            spec[key] = json!(value);
        }
        let object = json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": ports.name, "labels": labels}, "spec": spec});
        Ok((object, ports.common))
    }
}

fn port(text: &str, node_port: Option<u16>) -> anyhow::Result<Value> {
    let (port, target) = text.split_once(':').unwrap_or((text, text));
    let Ok(number) = port.parse::<u16>() else { bail!("invalid port {port:?} in {text:?}") };
    let target = target.parse::<u16>().map_or_else(|_| json!(target), |number| json!(number));
    let mut port = json!({"name": text.replace(':', "-"), "port": number, "protocol": "TCP",
                          "targetPort": target});
    if let Some(node_port) = node_port {
        port["nodePort"] = json!(node_port);
    }
    Ok(port)
}

#[derive(Debug, Args)]
pub struct Ingress {
    /// Name of the new object
    name: String,
    /// Routing rule, as HOST/PATH=SERVICE:PORT[,tls[=SECRET]]. A path that ends in `*` matches as a
    /// prefix. Repeatable
    #[arg(long)]
    rule: Vec<String>,
    /// IngressClass to use
    #[arg(long, value_name = "NAME")]
    class: Option<String>,
    /// Backend for requests that match no rule
    #[arg(long, value_name = "SERVICE:PORT")]
    default_backend: Option<String>,
    /// Annotation for the Ingress. Repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    annotation: Vec<String>,
    #[command(flatten)]
    common: Common,
}

impl Ingress {
    pub fn common(&self) -> &Common {
        &self.common
    }

    pub fn object(self) -> anyhow::Result<(Value, Common)> {
        if self.rule.is_empty() && self.default_backend.is_none() {
            bail!(
                "not enough information provided: every ingress has to either specify a default-backend (which catches all traffic) or a list of rules (which catch specific paths)"
            );
        }
        let mut spec = Map::new();
        if let Some(class) = self.class {
            spec.insert("ingressClassName".into(), class.into());
        }
        if let Some(service) = &self.default_backend {
            let Some(backend) = backend(service) else {
                bail!("default-backend should be in format servicename:serviceport");
            };
            spec.insert("defaultBackend".into(), backend);
        }
        let (mut rules, mut tls): (Vec<Value>, Vec<Value>) = Default::default();
        for text in &self.rule {
            let rule = rule(text).ok_or_else(|| {
                anyhow::anyhow!(
                    "rule {text} is invalid and should be in format host/path=svcname:svcport[,tls[=secret]]"
                )
            })?;
            let host = rule.host;
            let same = |known: &&mut Value| known["host"].as_str().unwrap_or_default() == host;
            match rules
                .iter_mut()
                .find(same)
                .and_then(|known| known["http"]["paths"].as_array_mut())
            {
                Some(paths) => paths.push(rule.path),
                None => {
                    let mut new = json!({"http": {"paths": [rule.path]}});
                    if !host.is_empty() {
                        new["host"] = json!(host);
                    }
                    rules.push(new);
                }
            }
            tls.extend(rule.tls.filter(|entry| !tls.contains(entry)));
        }
        for (key, list) in [("rules", rules), ("tls", tls)] {
            if !list.is_empty() {
                spec.insert(key.to_owned(), list.into());
            }
        }
        let mut object = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": self.name}, "spec": spec});
        for pair in &self.annotation {
            let Some((key, value)) = pair.split_once('=') else {
                bail!("annotation {pair} is invalid and should be in format key=[value]");
            };
            object["metadata"]["annotations"][key] = json!(value);
        }
        Ok((object, self.common))
    }
}

struct Rule<'a> {
    host: &'a str,
    path: Value,
    tls: Option<Value>,
}

fn rule(text: &str) -> Option<Rule<'_>> {
    let (place, service) = text.split_once('=')?;
    let (host, path) = place.split_at(place.find('/')?);
    let (service, tls) = service.split_once(',').map_or((service, None), |(s, t)| (s, Some(t)));
    let (path, kind) = path.strip_suffix('*').map_or((path, "Exact"), |path| (path, "Prefix"));
    let tls = match tls {
        None => None,
        Some("tls") => Some(String::new()),
        Some(tls) => Some(tls.strip_prefix("tls=")?.to_owned()),
    };
    let tls = tls.map(|secret| {
        let mut entry = json!({"hosts": [host]});
        if !secret.is_empty() {
            entry["secretName"] = json!(secret);
        }
        entry
    });
    let path = json!({"path": path, "pathType": kind, "backend": backend(service)?});
    Some(Rule { host, path, tls })
}

fn backend(text: &str) -> Option<Value> {
    let (name, port) =
        text.split_once(':').filter(|(name, port)| !name.is_empty() && !port.is_empty())?;
    let port = match port.parse::<u16>() {
        Ok(number) => json!({"number": number}),
        Err(_) => json!({"name": port}),
    };
    Some(json!({"service": {"name": name, "port": port}}))
}
