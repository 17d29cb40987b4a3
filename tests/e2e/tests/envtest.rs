//! `skiff envtest`, started as controller-runtime starts it, without root.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use skiff_e2e::cluster::{binary, folder};
use skiff_e2e::host::Host;
use skiff_e2e::{TIMEOUT, eventually};
use skiff_kit::pki::{Ca, Request};

const ETCD: &str = "bin/etcd --data-dir=etcd --listen-client-urls=http://127.0.0.1:4001 \
    --advertise-client-urls=http://127.0.0.1:4001 --listen-peer-urls=http://localhost:0 \
    --unsafe-no-fsync=true";
const APISERVER: &str = "bin/kube-apiserver --allow-privileged=true --authorization-mode=RBAC \
    --bind-address=127.0.0.1 --secure-port=4002 --cert-dir=. --client-ca-file=admin-ca.crt \
    --disable-admission-plugins=ServiceAccount --etcd-servers=http://127.0.0.1:4001 \
    --service-account-issuer=https://127.0.0.1:4002/ --service-account-key-file=sa-signer.crt \
    --service-account-signing-key-file=sa-signer.key --service-cluster-ip-range=10.0.0.0/24";
const CLIENT: &str =
    "bin/kubectl --server=https://127.0.0.1:4002 --certificate-authority=apiserver-ca.crt";
const ADMIN: &str = "--client-certificate=admin.crt --client-key=admin.key";
const CLAIM: &str = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, \
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}";

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// The ID of an etcd or API server whose parent has ended.
struct Orphan(String);

impl Orphan {
    fn runs(&self) -> bool {
        let command = std::fs::read(format!("/proc/{}/cmdline", self.0));
        command.is_ok_and(|command| command.starts_with(b"bin/"))
    }
}

impl Drop for Orphan {
    fn drop(&mut self) {
        if self.runs() {
            Command::new("kill").args(["-KILL", &self.0]).status().ok();
        }
    }
}

struct Env {
    host: Host,
    dir: tempfile::TempDir,
}

impl Env {
    fn new() -> Self {
        let env = Self { host: Host::new("envtest"), dir: folder() };
        let dir = env.dir.path();
        for name in ["apiserver", "admin", "sa-signer"] {
            let request = Request {
                common_name: name.into(),
                organization: Some("system:masters".into()),
                ips: vec![[127, 0, 0, 1].into()],
                ..Request::default()
            };
            let ca = Ca::load_or_create(dir, &format!("{name}-ca")).expect("a CA");
            let identity = ca.issue(&request, Duration::from_secs(3600)).expect("a certificate");
            env.write(&format!("{name}.crt"), &identity.cert_pem);
            env.write(&format!("{name}.key"), &identity.key_pem);
        }
        env.write("config", "{apiVersion: v1, kind: Config}");
        env.host.run("chown", &["-R", "65534", &dir.to_string_lossy()]);
        // The build directory may be readable only by root.
        let copy = dir.join("skiff");
        let linked = std::fs::hard_link(binary().canonicalize().expect("the binary"), &copy);
        linked.or_else(|_| std::fs::copy(binary(), &copy).map(drop)).expect("a copy");
        assert_eq!(env.run("./skiff envtest bin"), Ok(format!("{}/bin", dir.display())));
        env
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).expect(name);
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.host.command("setpriv");
        command.args("--reuid=65534 --regid=65534 --clear-groups --pdeathsig=KILL env".split(' '));
        command.args(["HOME=.", "KUBECONFIG=config"]).args(line.split_whitespace());
        command.current_dir(&self.dir);
        command
    }

    fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().expect(line);
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    fn start(&self, line: &str, probe: &str) -> Process {
        let mut process = Process(self.command(line).spawn().expect(line));
        eventually(probe, TIMEOUT, || {
            assert_eq!(process.0.try_wait().expect("a status"), None, "{line}");
            self.run(&format!("curl -fsS -m 60 --noproxy * --cacert apiserver-ca.crt {probe}"))
        });
        process
    }

    fn control_plane(&self, variables: &str, flags: &str) -> [Process; 2] {
        let etcd = self.start(ETCD, "http://127.0.0.1:4001/health");
        let line = format!("{variables} {APISERVER} {flags}");
        [self.start(&line, "https://127.0.0.1:4002/healthz"), etcd]
    }

    fn kubectl(&self, line: &str) -> String {
        self.run(&format!("{CLIENT} {ADMIN} {line}")).expect(line)
    }

    /// Returns the UID.
    fn create(&self, yaml: &str) -> String {
        self.write("object.yaml", yaml);
        self.kubectl("create -f object.yaml -o jsonpath={.metadata.uid}")
    }
}

#[test]
fn the_default_cluster_is_bare() {
    let env = Env::new();
    env.write("tokens.csv", "secret,jane,7,\"dev,ops\"\n");
    let flags = "--token-auth-file=tokens.csv --feature-gates=JobManagedBy=true --v=1 \
        --runtime-config=batch/v1,api/alpha=false,api/all=true --advertise-address=127.0.0.1 \
        --disable-admission-plugins=TaintNodesByCondition \
        --enable-admission-plugins=MutatingAdmissionPolicy";
    let processes = env.control_plane("SKIFF_ENVTEST_IGNORE=api/all", flags);
    env.kubectl("get clusterrolebinding cluster-admin");
    assert_eq!(
        env.kubectl("get services,storageclasses,sa,nodes -A -o name"),
        "service/kubernetes"
    );
    let versions = env.kubectl("api-versions");
    assert!(
        !versions.contains("gateway") && !versions.contains("autoscaling.k8s.io"),
        "{versions}"
    );
    let account = "-o jsonpath={.spec.serviceAccountName}{.spec.volumes}";
    assert_eq!(env.kubectl(&format!("run web --image=web {account}")), "");
    env.create("{apiVersion: v1, kind: Node, metadata: {name: n1}}");
    assert_eq!(env.kubectl("get node n1 -o jsonpath={.spec.taints}"), "");

    env.kubectl("create serviceaccount robot");
    env.kubectl("create rolebinding ops --clusterrole=cluster-admin --group=ops");
    let list = |token: &str| env.run(&format!("{CLIENT} --token={token} get pods -o name"));
    assert_eq!(list("secret"), Ok("pod/web".into()));
    list("wrong").expect_err("an unknown token");
    let denied = list(&env.kubectl("create token robot")).expect_err("RBAC");
    assert!(denied.contains("system:serviceaccount:default:robot"), "{denied}");
    for mut process in processes {
        env.host.run("kill", &[&process.0.id().to_string()]);
        assert!(process.0.wait().expect("a status").success());
    }
    let _restarted = env.control_plane("", "--authorization-mode=AlwaysAllow");
    assert_eq!(list(&env.kubectl("create token robot")), Ok("pod/web".into()));
}

#[test]
fn gc_finishes_deletions_and_does_nothing_else() {
    let env = Env::new();
    let _processes = env.control_plane("SKIFF_ENVTEST=gc", "");
    env.kubectl("create deployment web --image=web");
    env.create(
        "{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk}, \
        spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, hostPath: {path: /d}}}",
    );
    let uid = env.create(CLAIM);
    env.create(&format!(
        "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: dependent, ownerReferences: \
        [{{apiVersion: v1, kind: PersistentVolumeClaim, name: data, uid: '{uid}'}}]}}}}"
    ));
    env.kubectl("create namespace shop");
    env.kubectl("run web -n shop --image=web");
    env.kubectl("delete namespace shop --timeout=2m");
    assert_eq!(env.kubectl("get pv,pvc -o jsonpath={..phase}"), "Pending Pending");
    env.kubectl("delete pvc/data pv/disk --timeout=2m");
    env.kubectl("wait --for=delete configmap/dependent --timeout=2m");
    assert_eq!(env.kubectl("get replicasets,sa -A -o name"), "");
}

#[test]
fn single_controllers_run_in_the_api_server_and_beside_it() {
    let env = Env::new();
    let _processes = env.control_plane("SKIFF_ENVTEST_CONTROLLERS=deployment", "");
    env.kubectl("create deployment web --image=web");
    let has = |kind: &str| {
        eventually(kind, TIMEOUT, || match env.kubectl(&format!("get {kind} -o name")) {
            names if names.is_empty() => Err(names),
            names => Ok(names),
        })
    };
    has("replicasets");
    assert_eq!(env.kubectl("get pods,sa -o name"), "");
    env.write(
        "controllers.yaml",
        "{apiVersion: v1, kind: Config, current-context: a, contexts: [{name: a, context: {cluster: a, user: a}}], \
        clusters: [{name: a, cluster: {server: 'https://127.0.0.1:4002', certificate-authority: apiserver-ca.crt}}], \
        users: [{name: a, user: {client-certificate: admin.crt, client-key: admin.key}}]}",
    );
    let line = "./skiff controllers --kubeconfig=controllers.yaml --controllers=replicaset";
    let _controllers = env.start(line, "http://127.0.0.1:10257/readyz");
    has("pods");
    assert_eq!(env.kubectl("get sa -o name"), "");
}

#[test]
fn budgets_count_the_replica_set_of_an_operator_and_volumes_are_reserved() {
    let env = Env::new();
    let _processes = env.control_plane("SKIFF_ENVTEST=full", "");
    env.create(
        "{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: fixed}, \
        provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}",
    );
    env.create(
        "{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk}, spec: {storageClassName: fixed, \
        accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, hostPath: {path: /d}}}",
    );
    env.create(&CLAIM.replace("spec: {", "spec: {storageClassName: fixed, "));
    let uid = env.create("{apiVersion: v1, kind: ConfigMap, metadata: {name: app}}");
    let owner =
        format!("{{apiVersion: v1, kind: ConfigMap, name: app, uid: '{uid}', controller: true}}");
    let set = "{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web, ownerReferences: [OWNER]}, \
        spec: {replicas: 2, selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: \
        {containers: [{name: web, image: web}], volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}}}}";
    env.create(&set.replace("OWNER", &owner));
    for (name, limit, allowed) in [("one", "maxUnavailable: 1,", "1"), ("unset", "", "0")] {
        env.create(&format!(
            "{{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {{name: {name}}}, \
            spec: {{{limit} selector: {{}}}}}}"
        ));
        env.kubectl(&format!(
            "wait pdb/{name} --for=jsonpath={{.status.currentHealthy}}=2 --timeout=2m"
        ));
        let field = "-o jsonpath={.status.disruptionsAllowed}";
        assert_eq!(env.kubectl(&format!("get pdb/{name} {field}")), allowed);
    }
    let annotations = env.kubectl("get pvc/data -o jsonpath={.metadata.annotations}");
    assert!(!annotations.contains("selected-node"), "{annotations}");
}

#[test]
fn full_runs_workloads_on_simulated_nodes() {
    let env = Env::new();
    let _processes = env.control_plane("SKIFF_ENVTEST=full", "");
    env.create(CLAIM);
    env.create(
        "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: \
        {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: \
        [{name: web, image: web}], volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}}}}",
    );
    env.kubectl("rollout status deployment/web --timeout=2m");
    env.kubectl("delete deployment/web pvc/data --timeout=2m");
}

/// Like a Go test, it starts each command from a thread that then exits. It ends with its input.
const STARTER: &str = r#"
import subprocess, sys, threading
for line in open("commands"):
    start = lambda: print(subprocess.Popen(line.split(), process_group=0).pid, flush=True)
    thread = threading.Thread(target=start)
    thread.start()
    thread.join()
sys.stdin.read()
"#;

#[test]
fn the_programs_end_with_a_killed_test_but_not_with_a_script() {
    let env = Env::new();
    let temporary = ["k8s_test_framework_1", "k8s_test_framework_2"];
    env.run(&format!("mkdir {}", temporary.join(" "))).expect("directories");
    env.run(&format!("cp apiserver.crt apiserver.key {}", temporary[1])).expect("copies");
    env.write("starter.py", STARTER);
    let etcd = |dir: &str, port: &str| format!("{} --data-dir={dir}", ETCD.replace("4001", port));
    let probe = |url: &str| env.run(&format!("curl -fsSk -m 60 --noproxy * {url}"));
    let start_and_kill = |flags: &str, commands: &[String], url: &str| {
        env.write("commands", &commands.join("\n"));
        let mut command = env.command(&format!("python3 starter.py {flags}"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut starter = Process(command.spawn().expect("python3 starts"));
        let lines = BufReader::new(starter.0.stdout.take().expect("a pipe")).lines();
        let pids = lines.take(commands.len()).map(|pid| Orphan(pid.expect("a process ID")));
        let pids: Vec<_> = pids.collect();
        eventually(url, TIMEOUT, || probe(url));
        pids
    };
    let _script = start_and_kill("", &[etcd("kept", "4003")], "http://127.0.0.1:4003/health");
    let own_dir = start_and_kill("-test.v", &[etcd("own", "4004")], "http://127.0.0.1:4004/health");
    let commands = [etcd(temporary[0], "4001"), format!("{APISERVER} --cert-dir={}", temporary[1])];
    let usual = start_and_kill("", &commands, "https://127.0.0.1:4002/healthz");

    for orphan in own_dir.iter().chain(&usual) {
        eventually("the program ends", TIMEOUT, || {
            (!orphan.runs()).then_some(()).ok_or(orphan.0.clone())
        });
    }
    assert!(temporary.iter().all(|dir| !env.dir.path().join(dir).exists()));
    assert!(env.dir.path().join("own").exists());
    probe("http://127.0.0.1:4003/health").expect("the script's etcd keeps running");
}

#[test]
fn what_cannot_be_honored_is_an_error() {
    let env = Env::new();
    let fails = |line: &str, expected: &str| {
        let error = env.run(line).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
    };
    assert!(env.run("bin/etcd --help").expect("help").contains("  --unsafe-no-fsync"));
    assert!(!env.run("bin/kube-apiserver --help").expect("help").contains("--insecure-port"));
    for flag in [
        "--allow-privileged=false",
        "--authorization-mode=Webhook",
        "--disable-admission-plugins=ResourceQuota",
        "--enable-admission-plugins=AlwaysPullImages",
        "--enable-admission-plugins=ServiceAccount",
        "--encryption-provider-config=config",
        "--feature-gates=SidecarContainers=false",
        "--runtime-config=batch/v1=false",
        "--runtime-config=resource.k8s.io/v1alpha3=true",
        "--token-auth-file=config",
    ] {
        fails(&format!("{APISERVER} {flag}"), flag.split('=').next().expect("a name"));
    }
    fails(&format!("SKIFF_ENVTEST=all {APISERVER}"), "must be gc, full or empty");
    env.run("./skiff envtest bin").expect("the second run");
    env.write("kubectl", "another program");
    fails("./skiff envtest .", "kubectl exists and is not a link to skiff");
    assert!(!env.dir.path().join("etcd").exists());
}
