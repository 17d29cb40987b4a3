//! Backups, moves and undeletes between a node of the last release and one of this version.

use std::path::Path;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{TIMEOUT, eventually};

/// The backup freezes its pod, so that the nodes' holds are used too.
const WORKLOAD: &str = r#"apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 0
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}, annotations: {skiff.dev/backup-freeze: "true"}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: c, image: "skiff.local/demo-web:1", volumeMounts: [{name: data, mountPath: /data}]}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
"#;

/// Runs one version's commands against the cluster.
struct Client<'a> {
    cluster: &'a Cluster,
    binary: &'a Path,
}

impl Client<'_> {
    fn try_run(&self, args: &[&str]) -> Result<String, String> {
        let mut command = self.cluster.host.command(self.binary.to_str().unwrap());
        command.env("KUBECONFIG", self.cluster.path("kubeconfig")).args(args);
        let output = command.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let result = self.try_run(&line.split(' ').collect::<Vec<_>>());
        assert!(result.is_ok(), "{} {line}: {result:?}", self.binary.display());
        result.unwrap()
    }

    fn write(&self, text: &str) {
        let script = format!("echo -n {text} > /data/file");
        self.try_run(&["exec", "db-0", "--", "sh", "-c", &script]).unwrap();
    }

    /// Waits until the pod runs on this node, and sees this text in its volume.
    #[track_caller]
    fn expect(&self, node: &str, text: &str) {
        eventually("the pod to have its data", TIMEOUT, || {
            let on = self.try_run(&["get", "pod", "db-0", "-o", "jsonpath={.spec.nodeName}"])?;
            let found =
                self.try_run(&["exec", "db-0", "--", "sh", "-c", "cat /data/file || true"])?;
            if on == node && found == text { Ok(()) } else { Err(format!("{found:?} on {on}")) }
        });
    }

    fn stop_pod(&self) {
        self.run("scale statefulset db --replicas 0");
        self.run("wait pod/db-0 --for=delete --timeout=120s");
    }

    /// Starts the pod, with a new claim on this node if it has none.
    fn start_pod(&self, node: &str, text: &str) {
        let other = other_node(node);
        self.run(&format!("cordon {other}"));
        self.run("scale statefulset db --replicas 1");
        self.expect(node, text);
        self.run(&format!("uncordon {other}"));
        self.cluster.wait_field(&["node", other], "{.spec.taints}", "", TIMEOUT);
    }

    /// Replaces the claim on `from` with an empty one on the other node, and undeletes it there.
    fn undelete_across_nodes(&self, from: &str, text: &str) {
        let to = other_node(from);
        self.run("volume purge --all");
        let volume = self.run("get pvc data-db-0 -o jsonpath={.spec.volumeName}");
        self.stop_pod();
        self.run("delete pvc data-db-0");
        self.run(&format!("wait pv {volume} --for=delete --timeout=120s"));
        self.start_pod(to, "");
        let error = self.try_run(&["volume", "undelete", "default/data-db-0"]).unwrap_err();
        assert!(error.contains("--restart-pods"), "{error}");
        self.run("volume undelete default/data-db-0 --restart-pods");
        self.expect(to, text);
    }

    fn back_up_and_restore(&self, node: &str, name: &str, text: &str) {
        let data = self.cluster.path("data").display().to_string();
        let dir = self.cluster.path("backups").display().to_string();
        self.run(&format!("backup create {name} --dir {dir} --data-dir {data}"));
        self.run(&format!("backup verify {name} --dir {dir}"));
        self.write("overwritten");
        self.stop_pod();
        self.run(&format!(
            "backup restore {name} --dir {dir} --data-dir {data} --claim default/data-db-0"
        ));
        self.start_pod(node, text);
    }
}

fn other_node(node: &str) -> &'static str {
    if node == "node-1" { "node-2" } else { "node-1" }
}

fn start(server: &Path, agent_binary: &Path) -> Machines {
    let lan = Lan::new(2);
    lan.add_gateway();
    let server = Cluster::start_binary(server, Host::on(&lan, 0));
    server.import_images();
    let token = server.skiff(&["token", "create"]);
    let mut machines = Machines { agents: Vec::new(), server, lan };
    let mut agent = machines.new_agent(1, token.trim());
    agent.binary = agent_binary.to_owned();
    agent.start();
    machines.agents.push(agent);
    machines.wait_node("node-2", "True");
    machines.agents[0].import_images();
    machines
}

/// The commands of each version do everything in both directions between the two nodes.
fn exchange_volumes(server: &Path, agent: &Path) {
    let machines = start(server, agent);
    let cluster = &machines.server;
    cluster.apply(WORKLOAD);
    Client { cluster, binary: server }.start_pod("node-1", "");
    for (version, binary) in [("server", server), ("agent", agent)] {
        let client = Client { cluster, binary };
        for (from, to) in [("node-1", "node-2"), ("node-2", "node-1")] {
            let text = format!("{version}-{from}");
            client.write(&text);
            client.back_up_and_restore(from, &text, &text);
            client.run(&format!("volume move data-db-0 --to {to} --restart-pods"));
            client.expect(to, &text);
        }
        for from in ["node-1", "node-2"] {
            let text = format!("deleted-{version}-{from}");
            client.write(&text);
            client.undelete_across_nodes(from, &text);
        }
    }
}

mod release_check {
    use skiff_e2e::cluster::binary;

    use super::exchange_volumes;
    use crate::released::last_release_binary;

    #[test]
    #[ignore = "builds the last release"]
    fn a_new_server_and_a_released_agent() {
        exchange_volumes(&binary(), &last_release_binary());
    }

    #[test]
    #[ignore = "builds the last release"]
    fn a_released_server_and_a_new_agent() {
        exchange_volumes(&last_release_binary(), &binary());
    }
}
