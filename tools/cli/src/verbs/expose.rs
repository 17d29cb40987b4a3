//! `expose`: a service for what has pods, or for another service.

use anyhow::bail;
use clap::Args;
use serde_json::{Map, Value, json};

use super::apply::Recording;
use super::create::complete;
use super::files::Files;
use super::objects::Chosen;
use super::run::Overrides;
use super::set;
use super::writing::Writing;
use crate::connect::{Session, explain};
use crate::manifest::text;

/// Of a name that others are called by.
const MAX_NAME_CHARS: usize = 63;

#[derive(Debug, Args)]
pub struct Expose {
    /// Pod, Service, Deployment, ReplicaSet or ReplicationController, as TYPE NAME or TYPE/NAME
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    #[command(flatten)]
    files: Files,
    /// Labels of the pods behind the Service, such as `app=web` [default: taken from the exposed
    /// object]
    #[arg(long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Name of the Service [default: the exposed object's name]
    #[arg(long)]
    name: Option<String>,
    /// Port of the Service. If empty, the exposed object's ports are used
    #[arg(long, default_value = "")]
    port: String,
    /// Number or name of the pods' port [default: the Service's port]
    #[arg(long, value_name = "PORT")]
    target_port: Option<String>,
    /// Protocol of the port: TCP, UDP or SCTP
    #[arg(long)]
    protocol: Option<String>,
    /// Type of the Service: ClusterIP, NodePort, LoadBalancer or ExternalName
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Cluster IP to use, or None for a headless Service
    #[arg(long, value_name = "IP")]
    cluster_ip: Option<String>,
    /// Additional external address on which the Service accepts traffic
    #[arg(long, value_name = "IP")]
    external_ip: Option<String>,
    /// Address to request for a LoadBalancer Service
    #[arg(long, value_name = "IP")]
    load_balancer_ip: Option<String>,
    /// ClientIP sends each client to the same pod every time. None does not
    #[arg(long, value_name = "MODE")]
    session_affinity: Option<String>,
    /// Labels for the Service, such as `app=web`
    #[arg(short = 'l', long, default_value = "")]
    labels: String,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    recording: Recording,
    #[command(flatten)]
    writing: Writing,
}

impl Expose {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let writer = self.writing.writer("kubectl-expose")?;
        let chosen = Chosen { files: self.files.clone(), ..Chosen::default() };
        let info = session.catalog.find("services")?;
        for found in chosen.find(session, &self.resources).await? {
            let mut service = self.service(&found.object)?;
            self.overrides.put_over(&mut service)?;
            if let Some(namespace) = session.enforced() {
                service["metadata"]["namespace"] = json!(namespace);
            }
            let service = self.recording.of_sent(&writer, service)?;
            let target = session.target(info, text(&service, &["metadata", "name"]));
            let made = writer.create(session, &target, service).await.map_err(explain)?;
            writer.report(info, &made, "exposed")?;
        }
        Ok(0)
    }

    fn service(&self, of: &Value) -> anyhow::Result<Value> {
        let selector = match &self.selector {
            Some(selector) => set::pairs(selector)?,
            None => own_selector(of)?,
        };
        let ports = self.ports(of)?;
        let mut labels = match self.labels.as_str() {
            "" => of["metadata"]["labels"].clone(),
            labels => set::pairs(labels)?,
        };
        let name: String = match &self.name {
            Some(name) => name.clone(),
            None => text(of, &["metadata", "name"]).chars().take(MAX_NAME_CHARS).collect(),
        };
        let mut service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
                                 "spec": {"selector": selector}});
        if labels.as_object().is_some_and(|labels| !labels.is_empty()) {
            service["metadata"]["labels"] = labels.take();
        }
        let mut spec = Map::new();
        if !ports.is_empty() {
            spec.insert("ports".to_owned(), ports.into());
        }
        let external = self.external_ip.as_ref().map(|ip| json!([ip]));
        let balancer =
            self.load_balancer_ip.as_ref().filter(|_| self.kind.as_deref() == Some("LoadBalancer"));
        for (key, value) in [
            ("type", self.kind.as_ref().map(|kind| json!(kind))),
            ("clusterIP", self.cluster_ip.as_ref().map(|ip| json!(ip))),
            ("externalIPs", external),
            ("loadBalancerIP", balancer.map(|ip| json!(ip))),
            ("sessionAffinity", self.session_affinity.as_ref().map(|kind| json!(kind))),
        ] {
            spec.extend(value.map(|value| (key.to_owned(), value)));
        }
        if let Some(fields) = service["spec"].as_object_mut() {
            fields.append(&mut spec);
        }
        complete(&mut service);
        Ok(service)
    }

    fn ports(&self, of: &Value) -> anyhow::Result<Vec<Value>> {
        let known = known_ports(of);
        let wanted: Vec<u16> = match self.port.as_str() {
            "" => {
                let mut numbers: Vec<u16> = known.iter().map(|(port, _)| *port).collect();
                numbers.dedup();
                numbers
            }
            list => {
                let numbers = list.split(',').map(|port| port.trim().parse::<u16>());
                numbers
                    .collect::<Result<_, _>>()
                    .map_err(|_| anyhow::anyhow!("invalid port {list:?}"))?
            }
        };
        if wanted.is_empty() && self.cluster_ip.as_deref() != Some("None") {
            bail!("couldn't find port via --port flag or introspection");
        }
        let several = wanted.len() > 1;
        let mut ports = Vec::new();
        for (n, number) in wanted.into_iter().enumerate() {
            let same = known
                .iter()
                .filter(|(port, _)| *port == number)
                .map(|(_, protocol)| protocol.as_str());
            let mut protocols: Vec<&str> = match &self.protocol {
                Some(protocol) => vec![protocol],
                None => same.collect(),
            };
            if protocols.is_empty() {
                protocols.push("TCP");
            }
            for protocol in &protocols {
                let target = match &self.target_port {
                    Some(port) => {
                        port.parse::<u16>().map_or_else(|_| json!(port), |port| json!(port))
                    }
                    None => json!(number),
                };
                let mut port = json!({"port": number, "protocol": protocol, "targetPort": target});
                if protocols.len() > 1 {
                    port["name"] = json!(format!("port-{}-{}", n + 1, protocol.to_lowercase()));
                } else if several {
                    port["name"] = json!(format!("port-{}", n + 1));
                }
                ports.push(port);
            }
        }
        Ok(ports)
    }
}

/// The labels of the pods behind an object.
fn own_selector(of: &Value) -> anyhow::Result<Value> {
    let kind = text(of, &["kind"]);
    let selector = match kind {
        "Pod" => &of["metadata"]["labels"],
        "Service" | "ReplicationController" => &of["spec"]["selector"],
        "Deployment" | "ReplicaSet" => {
            if of["spec"]["selector"]["matchExpressions"]
                .as_array()
                .is_some_and(|list| !list.is_empty())
            {
                bail!("couldn't convert expressions of the selector to a map-based selector");
            }
            &of["spec"]["selector"]["matchLabels"]
        }
        _ => bail!("cannot expose a {kind}"),
    };
    if selector.as_object().is_none_or(Map::is_empty) {
        bail!(
            "couldn't retrieve selectors via --selector flag or introspection: the {} has no labels and cannot be exposed",
            kind.to_lowercase()
        );
    }
    Ok(selector.clone())
}

fn known_ports(of: &Value) -> Vec<(u16, String)> {
    let spec = match text(of, &["kind"]) {
        "Pod" | "Service" => &of["spec"],
        _ => &of["spec"]["template"]["spec"],
    };
    let containers = spec["containers"].as_array().into_iter().flatten();
    let in_pods = containers.flat_map(|one| one["ports"].as_array()).flatten();
    let of_service = spec["ports"].as_array().into_iter().flatten();
    let port = |port: &Value| {
        let number = port.get("containerPort").or(port.get("port"))?.as_u64()?;
        let protocol = port["protocol"].as_str().unwrap_or("TCP");
        Some((u16::try_from(number).ok()?, protocol.to_owned()))
    };
    in_pods.chain(of_service).filter_map(port).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        expose: Expose,
    }

    fn service(words: &str, of: &Value) -> Result<Value, String> {
        let line = Line::try_parse_from(std::iter::once("expose").chain(words.split(' ')));
        line.expect(words).expose.service(of).map_err(|error| error.to_string())
    }

    #[test]
    fn ports_and_labels_come_from_what_is_exposed() {
        let pod = json!({"kind": "Pod", "metadata": {"name": "web", "labels": {"app": "web"}},
            "spec": {"containers": [{"ports": [{"containerPort": 80}, {"containerPort": 53, "protocol": "UDP"}]}]}});
        let both = service("pod/web", &pod).expect("a service");
        assert_eq!(both["spec"]["selector"], json!({"app": "web"}));
        assert_eq!(
            both["spec"]["ports"],
            json!([
            {"name": "port-1", "port": 80, "protocol": "TCP", "targetPort": 80},
            {"name": "port-2", "port": 53, "protocol": "UDP", "targetPort": 53}])
        );
        let one = service("pod/web --port=8080 --target-port=http --type=NodePort --name=x", &pod);
        let one = one.expect("a service");
        assert_eq!(
            one["spec"]["ports"],
            json!([{"port": 8080, "protocol": "TCP", "targetPort": "http"}])
        );
        assert_eq!(
            (&one["spec"]["type"], &one["metadata"]["name"]),
            (&json!("NodePort"), &json!("x"))
        );
        let others = service("pod/web --selector=app=x -l=tier=front --port=80", &pod);
        let others = others.expect("a service");
        assert_eq!(others["spec"]["selector"], json!({"app": "x"}));
        assert_eq!(others["metadata"]["labels"], json!({"tier": "front"}));
        let bare = json!({"kind": "Pod", "metadata": {"name": "a"}, "spec": {}});
        assert!(
            service("pod/a --port=1", &bare).expect_err("no labels").contains("cannot be exposed")
        );
        let job = json!({"kind": "Job"});
        assert_eq!(service("job/a --port=1", &job), Err("cannot expose a Job".into()));
    }
}
