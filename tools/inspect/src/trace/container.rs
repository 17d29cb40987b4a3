//! Which container of a pod a request is for. Pure.
//!
//! The containers of a pod share its network, so the kernel leads to the pod alone. The container is the one that
//! declares the port, or the only one.

use skiff_proto::model::{Container, Pod};

/// The container behind a port.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Receiver {
    /// Empty: it is not known.
    pub name: String,
    /// `container web of nginx:1, running, restarted 2 times`
    pub told: String,
}

pub fn receiver(pod: &Pod, port: u16, protocol: &str) -> Receiver {
    let is_sidecar = |init: &&Container| init.restart_policy == "Always";
    let sidecars = pod.spec.init_containers.iter().filter(is_sidecar);
    let all: Vec<&Container> = pod.spec.containers.iter().chain(sidecars).collect();
    let declares = |container: &&&Container| {
        container.ports.iter().any(|known| {
            let of = if known.protocol.is_empty() { "TCP" } else { &known.protocol };
            known.container_port == port && of == protocol
        })
    };
    let Some(container) = all.iter().find(declares).or(all.first().filter(|_| all.len() == 1))
    else {
        let names: Vec<&str> = all.iter().map(|container| &*container.name).collect();
        let told = format!("one of {}: none declares port {port}", names.join(", "));
        return Receiver { name: String::new(), told };
    };
    let mut told = format!("container {}, image {}", container.name, container.image);
    let status = &pod.status;
    let mut statuses = status.container_statuses.iter().chain(&status.init_container_statuses);
    if let Some(status) = statuses.find(|status| status.name == container.name) {
        told += &match (&status.state.running, &status.state.waiting) {
            (Some(_), _) => ", running".to_owned(),
            (_, Some(waiting)) => format!(", waiting: {}", waiting.reason),
            _ => ", terminated".to_owned(),
        };
        match status.restart_count {
            0 => {}
            1 => told += ", restarted once",
            times => told += &format!(", restarted {times} times"),
        }
    }
    Receiver { name: container.name.clone(), told }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_container_is_the_one_that_declares_the_port_or_the_only_one() {
        let container = |name: &str, port: u16| json!({"name": name, "image": "i:1", "ports": [{"containerPort": port}]});
        let mut sidecar = container("mesh", 15000);
        sidecar["restartPolicy"] = json!("Always");
        let pod = json!({
            "spec": {"containers": [container("web", 80)], "initContainers": [container("once", 9), sidecar]},
            "status": {"containerStatuses": [{"name": "web", "restartCount": 2, "state": {"running": {}}}]}});
        let mut pod: Pod = serde_json::from_value(pod).expect("a pod");
        for (port, protocol, told) in [
            (80, "TCP", "container web, image i:1, running, restarted 2 times"),
            (15000, "TCP", "container mesh, image i:1"),
            (80, "UDP", "one of web, mesh: none declares port 80"),
            (9, "TCP", "one of web, mesh: none declares port 9"),
        ] {
            assert_eq!(receiver(&pod, port, protocol).told, told);
        }
        pod.spec.init_containers.pop();
        assert_eq!(receiver(&pod, 9, "TCP").name, "web");
    }
}
