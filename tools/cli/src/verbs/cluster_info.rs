//! `cluster-info`: where the cluster's own services are.

mod dump;

use clap::{Args, Subcommand};
use serde_json::Value;
use skiff_client::{ListOptions, Target};
use skiff_proto::{Selector, resource};

use super::tree;
use crate::connect::Session;
use crate::manifest::text;
use crate::out::outln;
use crate::terminal;

#[derive(Debug, Args)]
pub struct ClusterInfo {
    #[command(subcommand)]
    all: Option<All>,
}

#[derive(Debug, Subcommand)]
enum All {
    /// Print objects, events and logs for troubleshooting
    Dump(dump::Dump),
}

const SYSTEM: &str = "kube-system";
/// What belongs to the cluster itself says so.
const OWN: &str = "kubernetes.io/cluster-service=true";

impl ClusterInfo {
    pub async fn run(self, session: &Session, server: &str) -> anyhow::Result<i32> {
        if let Some(All::Dump(dump)) = self.all {
            return dump.run(session).await;
        }
        let namespace = session.enforced().unwrap_or(SYSTEM);
        let place = Target::all(&resource::SERVICES, namespace);
        let options = ListOptions { labels: Selector::parse(OWN)?, ..ListOptions::default() };
        let services = session.list_all(&place, options).await?;
        say("Kubernetes control plane", server);
        for service in services {
            let service = tree(&service)?;
            let name = match text(&service, &["metadata", "labels", "kubernetes.io/name"]) {
                "" => text(&service, &["metadata", "name"]),
                name => name,
            };
            say(name, &link(&service, server));
        }
        let dump = skiff_command::client("", "cluster-info dump");
        outln!("\nTo further debug and diagnose cluster problems, use '{dump}'.");
        Ok(0)
    }
}

fn say(name: &str, link: &str) {
    match terminal::has_colours() {
        true => outln!("\u{1b}[0;32m{name}\u{1b}[0m is running at \u{1b}[0;33m{link}\u{1b}[0m"),
        false => outln!("{name} is running at {link}"),
    }
}

fn link(service: &Value, server: &str) -> String {
    let ports = || service["spec"]["ports"].as_array().into_iter().flatten();
    let outside = &service["status"]["loadBalancer"]["ingress"][0];
    if outside.is_object() {
        let host = match text(outside, &["ip"]) {
            "" => text(outside, &["hostname"]),
            ip => ip,
        };
        return ports().map(|port| format!("http://{host}:{} ", port["port"])).collect();
    }
    let (name, namespace) =
        (text(service, &["metadata", "name"]), text(service, &["metadata", "namespace"]));
    let name = match ports().next() {
        None => name.to_owned(),
        Some(port) => {
            let port_name = text(port, &["name"]);
            let is_https = port_name == "https" || port["port"] == 443;
            match (is_https, port_name) {
                (true, _) => format!("https:{name}:{port_name}"),
                (false, "") => name.to_owned(),
                (false, _) => format!("{name}:{port_name}"),
            }
        }
    };
    format!("{server}/api/v1/namespaces/{namespace}/services/{name}/proxy")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn links_lead_through_the_server_or_to_the_balancer() {
        let service = |port: Value, status: Value| json!({"metadata": {"name": "dns", "namespace": "n"}, "spec": {"ports": [port]}, "status": status});
        let through = "https://a:1/api/v1/namespaces/n/services";
        for (port, name) in [
            (json!({"port": 53, "name": "dns"}), "dns:dns"),
            (json!({"port": 80}), "dns"),
            (json!({"port": 443}), "https:dns:"),
        ] {
            let link = link(&service(port, Value::Null), "https://a:1");
            assert_eq!(link, format!("{through}/{name}/proxy"));
        }
        let balanced = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        assert_eq!(link(&service(json!({"port": 80}), balanced), ""), "http://192.0.2.1:80 ");
    }
}
