//! Endpoints by hand: what stands outside of the cluster answers at a Service's address and
//! behind the ingress.

use std::process::Child;
use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);
const PORT: u16 = 18090;

/// A web server of the host's own.
struct Outside(Child);

impl Outside {
    fn start(cluster: &Cluster) -> Self {
        let folder = cluster.path("www");
        std::fs::create_dir(&folder).expect("a folder");
        std::fs::write(folder.join("index.html"), "from outside").expect("writes");
        let address = format!("{}:{PORT}", cluster.host.address);
        let mut command = cluster.host.command("busybox");
        command.args(["httpd", "-f", "-p", &address, "-h"]).arg(folder);
        Self(command.spawn().expect("busybox starts"))
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn endpoints_by_hand_are_served() {
    let cluster = Cluster::start("hand");
    let _outside = Outside::start(&cluster);
    let address = &cluster.host.address;
    cluster.apply(&format!(
        r#"apiVersion: v1
kind: Service
metadata: {{name: outside}}
spec: {{clusterIP: 10.43.0.77, ports: [{{port: 80, targetPort: {PORT}}}]}}
---
apiVersion: v1
kind: Endpoints
metadata: {{name: outside, labels: {{team: red}}}}
subsets: [{{addresses: [{{ip: {address}}}], ports: [{{port: {PORT}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: outside}}
spec: {{rules: [{{host: outside.test, http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: outside, port: {{number: 80}}}}}}}}]}}}}]}}
"#
    ));
    let asks = |url: &str, host: Option<&str>| {
        let text = cluster.http(url, host)?;
        if text == "from outside" { Ok(()) } else { Err(text) }
    };
    let ingress = format!("http://{address}/");
    eventually("an answer at the address", SOON, || asks("http://10.43.0.77/", None));
    eventually("an answer at the ingress", SOON, || asks(&ingress, Some("outside.test")));
    cluster.apply(&format!(
        r#"apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {{name: more}}
spec: {{cidrs: [10.44.0.0/24]}}
---
apiVersion: v1
kind: Service
metadata: {{name: added}}
spec: {{clusterIP: 10.44.0.77, ports: [{{port: 80, targetPort: {PORT}}}]}}
---
apiVersion: v1
kind: Endpoints
metadata: {{name: added}}
subsets: [{{addresses: [{{ip: {address}}}], ports: [{{port: {PORT}}}]}}]
"#
    ));
    eventually("a response in an added ServiceCIDR", SOON, || asks("http://10.44.0.77/", None));
    let slices = ["endpointslices", "-l", "kubernetes.io/service-name=outside"];
    let labels = "{.items[*].metadata.labels}";
    let said =
        cluster.skiff(&[&["get"], &slices[..], &["-o", &format!("jsonpath={labels}")]].concat());
    assert!(said.contains("endpointslicemirroring-controller.k8s.io"), "{said}");
    assert!(said.contains(r#""team":"red""#), "{said}");

    cluster.skiff(&["delete", "endpoints", "outside"]);
    cluster.wait_field(&slices, "{.items[*].metadata.name}", "", SOON);
    eventually("nothing at the ingress", SOON, || match asks(&ingress, Some("outside.test")) {
        Err(why) if why.contains("503") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn half_closed_connections_stay_tracked_for_an_hour() {
    let cluster = Cluster::start("closewait");
    let setting = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait";
    eventually("the proxy sets the timeout", SOON, || {
        let value = cluster.host.run("cat", &[setting]);
        if value.stdout == b"3600\n" { Ok(()) } else { Err(format!("{value:?}")) }
    });
}
