//! A cluster with an address pool, four pods that run `examples/echo.rs`, and certificates.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use serde_json::{Value, json};
use skiff_e2e::TIMEOUT;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::images::WEB_1;
use skiff_e2e::machines::Machines;
use skiff_kit::pki::Identity;
use skiff_test_support::netns;

use super::api::Api;

type Ca = CertifiedIssuer<'static, KeyPair>;

pub struct Lab(Machines);

impl Lab {
    pub fn start() -> Self {
        let lab = Self(Machines::start(0, &["--load-balancer-pool=198.19.77.200-198.19.77.250"]));
        let (cluster, ca, other_ca) = (lab.cluster(), new_ca("ca"), new_ca("other-ca"));
        cluster.skiff(&["create", "namespace", "other"]);
        let account = ["-n", "other", "serviceaccount", "default"];
        cluster.wait_field(&account, "{.metadata.name}", "default", TIMEOUT);

        let mut objects = Vec::new();
        let mut add = |kind: &str, name: &str, mut object: Value| {
            let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
            (object["apiVersion"], object["kind"]) = ("v1".into(), kind.into());
            object["metadata"] =
                json!({"namespace": namespace, "name": name, "labels": {"app": name}});
            objects.push(object.to_string());
        };
        for (name, ca) in [("ca", &ca), ("other/ca", &ca), ("other-ca", &other_ca)] {
            add("ConfigMap", name, json!({"data": {"ca.crt": ca.pem()}}));
        }
        add("ConfigMap", "no-ca", json!({"data": {"readme": "no certificate"}}));
        add("Secret", "ca", json!({"stringData": {"ca.crt": ca.pem()}}));
        for (name, identity) in [
            ("wildcard", issue(&ca, "*.tls.test")),
            ("shop", issue(&ca, "shop.tls.test")),
            ("other/remote", issue(&ca, "remote.tls.test")),
            ("client", issue(&ca, "client.test")),
            ("stranger", issue(&other_ca, "stranger.test")),
            ("malformed", Identity { cert_pem: "no PEM".into(), key_pem: "no PEM".into() }),
        ] {
            let data = json!({"tls.crt": identity.cert_pem, "tls.key": identity.key_pem});
            add("Secret", name, json!({"type": "kubernetes.io/tls", "stringData": data}));
        }
        let pod = pod(&issue(&ca, "pod.test"), &ca);
        for name in ["a", "b", "c", "other/far"] {
            add("Pod", name, pod.clone());
            add("Service", name, service(name.trim_start_matches("other/")));
        }
        add("Service", "empty", service("empty"));
        cluster.apply(&objects.join("\n---\n"));
        let ready = "{.items[*].status.containerStatuses[*].ready}";
        cluster.wait_field(&["pods", "-A"], ready, "true true true true", TIMEOUT);
        lab
    }

    pub fn cluster(&self) -> &Cluster {
        &self.0.server
    }

    /// Runs `test` in the network namespace of the second host.
    pub fn on_client<T: Send>(&self, test: impl AsyncFnOnce(Api) -> T + Send) -> T {
        let (kubeconfig, node) = (self.cluster().path("kubeconfig"), self.0.lan.address(0));
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async { test(Api::new(&kubeconfig, &node)).await })
        };
        netns::within(&self.0.lan.hosts[1], run)
    }
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).expect("a DNS name");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn new_ca(name: &str) -> Ca {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ca::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA")
}

fn issue(ca: &Ca, name: &str) -> Identity {
    let (mut params, key) = (params(name), KeyPair::generate().expect("a key"));
    let uri = "spiffe://lab.test/echo".try_into().expect("ASCII");
    params.subject_alt_names.push(SanType::URI(uri));
    let certificate = params.signed_by(&key, ca).expect("a certificate");
    Identity { cert_pem: certificate.pem(), key_pem: key.serialize_pem() }
}

fn pod(identity: &Identity, ca: &Ca) -> Value {
    let program = skiff_e2e::cluster::built_program("examples/echo");
    let paths = [("lib", "/lib"), ("lib64", "/lib64"), ("echo", program.to_str().expect("UTF-8"))];
    let env = [("CERT", &identity.cert_pem), ("KEY", &identity.key_pem), ("CA", &ca.pem())];
    let volumes = paths.map(|(name, path)| json!({"name": name, "hostPath": {"path": path}}));
    let mounts = paths
        .map(|(name, _)| json!({"name": name, "mountPath": format!("/{name}"), "readOnly": true}));
    let env = env.map(|(name, value)| json!({"name": name, "value": value}));
    let container = json!({
        "name": "echo", "image": WEB_1, "command": ["/echo"], "env": env, "volumeMounts": mounts,
    });
    json!({"spec": {
        "terminationGracePeriodSeconds": 0, "volumes": volumes, "containers": [container],
    }})
}

fn service(app: &str) -> Value {
    json!({"spec": {"selector": {"app": app}, "ports": [
        {"name": "http", "port": 80, "targetPort": 8080},
        {"name": "h2c", "port": 81, "targetPort": 8080, "appProtocol": "kubernetes.io/h2c"},
        {"name": "ws", "port": 82, "targetPort": 8080, "appProtocol": "kubernetes.io/ws"},
        {"name": "tls", "port": 443, "targetPort": 8443},
        {"name": "https", "port": 444, "targetPort": 8443, "appProtocol": "https"},
        {"name": "wss", "port": 445, "targetPort": 8443, "appProtocol": "kubernetes.io/wss"},
        {"name": "tcp", "port": 7000},
        {"name": "udp", "port": 7000, "protocol": "UDP"},
    ]}})
}
