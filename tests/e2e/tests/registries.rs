//! Pulls from Debian's `docker-registry`, which listens on the loopback address of the test's host.

use std::process::{Child, Command, Stdio};

use skiff_e2e::cluster::{Cluster, folder, root};
use skiff_e2e::host::Host;
use skiff_e2e::{TIMEOUT, eventually};

/// The user `ann` with the password `pw1`.
const HTPASSWD: &str = "ann:$2b$04$3.gQ4IjYgxtEetMrPjuk3.pcrMzwkel3D8p9aS3r0eGpEeJUinzUK\n";
const ADDRESS: &str = "127.0.0.1:5000";

struct Registry(Child);

impl Registry {
    /// Serves the demo's image as `team/web:1`. `settings` override the configuration file.
    fn start(cluster: &Cluster, settings: &[(&str, &str)]) -> Self {
        let mut script = Command::new("python3");
        run(script.arg(root().join("deploy/demo/registry.py")).arg(cluster.path("registry")));
        let mut command = cluster.host.command("docker-registry");
        command.arg("serve").arg(cluster.path("registry/config.yml"));
        command.env("REGISTRY_HTTP_ADDR", ADDRESS).envs(settings.iter().copied());
        let registry = Self(command.stdout(Stdio::null()).spawn().expect("nsenter starts"));
        eventually("docker-registry listens", TIMEOUT, || {
            let sockets = cluster.host.run("ss", &["-Hltn"]);
            let sockets = String::from_utf8_lossy(&sockets.stdout).into_owned();
            if sockets.contains(ADDRESS) { Ok(()) } else { Err(sockets) }
        });
        registry
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A cluster that pulls only from the mirrors in its `registries.yaml`.
fn cluster(purpose: &str) -> Cluster {
    let dir = folder();
    let file = dir.path().join("registries.yaml").display().to_string();
    let flags = ["--private-registry", &file, "--disable-default-registry-endpoint"];
    Cluster::start_on(Host::new(purpose), dir, &flags.map(str::to_owned))
}

fn configure(cluster: &Cluster, endpoint: &str, settings: &str) {
    let text = format!(
        "mirrors:\n  '*':\n    endpoint: ['{endpoint}']\nconfigs:\n  '*': {{{settings}}}\n"
    );
    std::fs::write(cluster.path("registries.yaml"), text).expect("a file");
}

/// Returns the command's stderr. `trusted` replaces the host's trust store.
fn pull(cluster: &Cluster, trusted: Option<&str>) -> Result<String, String> {
    let mut command = cluster.command();
    command.args(["image", "pull", "nas.test/team/web:1"]);
    command.arg("--containerd-address").arg(cluster.path("run/containerd/containerd.sock"));
    command.arg("--data-dir").arg(cluster.path("data")).arg("--run-dir").arg(cluster.path("run"));
    let output = command.envs(trusted.map(|file| ("SSL_CERT_FILE", file))).output().expect("skiff");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(stderr) } else { Err(stderr) }
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[test]
fn a_registry_with_a_self_signed_certificate_and_client_certificates() {
    let cluster = cluster("regtls");
    let path = |name: &str| cluster.path(name).display().to_string();
    let request = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for line in [
        &format!(
            "{request} -x509 -subj /CN=server -addext subjectAltName=IP:127.0.0.1 -keyout server.key -out server.crt"
        ),
        &format!("{request} -subj /CN=client -keyout client.key -out client.csr"),
        // OpenSSL 3.0 creates an X.509 version 1 certificate here.
        "x509 -req -in client.csr -CA server.crt -CAkey server.key -out client.crt",
    ] {
        run(Command::new("openssl").args(line.split(' ')).current_dir(cluster.path("")));
    }
    let ca = path("server.crt");
    let _registry = Registry::start(
        &cluster,
        &[
            ("REGISTRY_HTTP_TLS_CERTIFICATE", &ca),
            ("REGISTRY_HTTP_TLS_KEY", &path("server.key")),
            ("REGISTRY_HTTP_TLS_CLIENTCAS", &format!("[{ca}]")),
        ],
    );
    let client = format!("cert_file: {}, key_file: {}", path("client.crt"), path("client.key"));
    let (by_address, by_name) = ("https://127.0.0.1:5000", "https://localhost:5000");

    configure(&cluster, by_address, &format!("tls: {{{client}}}"));
    assert_contains(&pull(&cluster, None).expect_err("not trusted"), "tls.ca_file");
    let output = pull(&cluster, Some(&ca)).expect("trusted by the host");
    assert_contains(&output, "unpacked 1 of 1 layers");
    configure(&cluster, by_address, &format!("tls: {{{client}, ca_file: {ca}}}"));
    pull(&cluster, None).expect("trusted by ca_file");
    configure(&cluster, by_address, &format!("tls: {{ca_file: {ca}}}"));
    pull(&cluster, None).expect_err("no client certificate");
    configure(&cluster, by_name, &format!("tls: {{{client}, ca_file: {ca}}}"));
    assert_contains(&pull(&cluster, None).expect_err("wrong name"), "not valid for name");
    configure(&cluster, by_name, &format!("tls: {{{client}, insecure_skip_verify: true}}"));
    pull(&cluster, None).expect("not verified");

    std::fs::write(cluster.path("registries.yaml"), "\nmirrors: ]\n").expect("a file");
    assert_contains(&pull(&cluster, None).expect("the last valid file"), "line 2");
}

#[test]
fn a_private_image_runs_only_in_pods_with_credentials() {
    let cluster = cluster("regauth");
    let htpasswd = cluster.path("htpasswd").display().to_string();
    std::fs::write(&htpasswd, HTPASSWD).expect("a file");
    let _registry = Registry::start(
        &cluster,
        &[("REGISTRY_AUTH_HTPASSWD_REALM", "test"), ("REGISTRY_AUTH_HTPASSWD_PATH", &htpasswd)],
    );
    configure(&cluster, "http://127.0.0.1:5000", "");
    cluster.wait_field(&["serviceaccount", "default"], "{.metadata.name}", "default", TIMEOUT);
    cluster.apply(
        r#"
apiVersion: v1
kind: Secret
metadata: {name: login}
type: kubernetes.io/dockercfg
stringData:
  .dockercfg: '{"*.corp.test": {"username": "ann", "password": "pw1"}}'
"#,
    );
    let start = |name: &str, secret: &str| {
        cluster.apply(&format!(
            "
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  restartPolicy: Never
  imagePullSecrets: [{{name: {secret}}}]
  containers: [{{name: c, image: 'hub.corp.test/team/web:1', command: ['true']}}]
"
        ));
    };
    let succeeds =
        |name| cluster.wait_field(&["pod", name], "{.status.phase}", "Succeeded", TIMEOUT);
    start("owner", "login");
    succeeds("owner");
    start("neighbor", "absent");
    cluster.wait_described(&["pod", "neighbor"], "FailedToRetrieveImagePullSecret");
    cluster.wait_described(&["pod", "neighbor"], "pull access denied");

    // Credentials of the node apply to every pod, without a restart.
    configure(&cluster, "http://127.0.0.1:5000", "auth: {username: ann, password: pw1}");
    start("later", "absent");
    succeeds("later");
}
