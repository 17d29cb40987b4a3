"""Starts skiff or upstream's programs on a temporary host. Both serve at the same URL, with the same kind of keys."""

import json
import os
import subprocess
import tarfile
from base64 import b64encode
from pathlib import Path

from ..demo import image
from .api import TLS, URL, Api, Object, manifest, serves
from .host import ADDRESS, run, start, succeeds, wait_for
from .programs import program

IMAGE = "skiff.local/demo-web:1"
PAUSE_IMAGE = "skiff.local/pause:1"
ETCD = "http://127.0.0.1:3379"
DEFAULT_ACCOUNT = "/api/v1/namespaces/default/serviceaccounts/default"
RATE_LIMIT = 100_000


def skiff(*arguments: object, objects: list[Object] | None = None) -> str:
    """Runs the client. `objects` go to its standard input."""
    return run(program("skiff"), *arguments, stderr=subprocess.PIPE, input="\n---\n".join(map(json.dumps, objects or [])))


def pod(name: str, containers: int = 1, container: Object | None = None, **spec: object) -> Object:
    sleepers = [{"name": f"c{n}", "image": IMAGE, "command": ["sleep", "100000"], **(container or {})} for n in range(containers)]
    return manifest("v1", "Pod", name, spec={"terminationGracePeriodSeconds": 0, "containers": sleepers, **spec})


def workload(template: Object, replicas: int, kind: str = "Deployment", **spec: object) -> Object:
    name = template["metadata"]["name"]
    pods = {"metadata": {"labels": {"app": name}}, "spec": template["spec"]}
    return manifest("apps/v1", kind, name, spec={"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": pods, **spec})


def service(name: str, app: str) -> Object:
    return manifest("v1", "Service", name, spec={"selector": {"app": app}, "ports": [{"port": 80}]})


def roll_out(item: Object) -> None:
    skiff("apply", "-f", "-", objects=[item])
    skiff("rollout", "status", f"{item['kind'].lower()}/{item['metadata']['name']}", "--timeout=900s")


def start_server(*flags: object, binary: str = "skiff") -> int:
    here = Path.cwd()
    return start("skiff", program(binary), "server", f"--data-dir={here}/data", f"--run-dir={here}/run", f"--log-dir={here}/pods",
                 f"--write-kubeconfig={here}/kubeconfig", "--node-name=bench", f"--node-ip={ADDRESS}", *flags).pid


def wait_for_node(name: str = "bench") -> None:
    wait_for(f"node {name}", lambda: succeeds(program("skiff"), "get", "node", name, "--no-headers", output=" Ready "))


def start_node(*flags: object, images: bool = True, runtime: str = "runc") -> int:
    """All of skiff in one process. A disk that builds have nearly filled must not keep pods from running."""
    pid = start_server("--eviction-hard=nodefs.available<16Mi", f"--default-runtime={runtime}", *flags)
    wait_for_node()
    if images:
        skiff("image", "import", "--node=bench", write_images()[0])
    return pid


def write_images() -> list[str]:
    Path("web.tar").write_bytes(image.image(IMAGE, image.layer("1")))
    files = [image.member("sh", Path(image.BUSYBOX).read_bytes()), image.member("sleep", kind=tarfile.SYMTYPE, link="sh"),
             image.member("pause", b"#!/sh\nexec /sleep 1000000\n")]
    Path("pause.tar").write_bytes(image.image(PAUSE_IMAGE, image.archive(files), "/pause"))
    return ["web.tar", "pause.tar"]


def start_etcd() -> int:
    return start("etcd", program("etcd"), "--data-dir=etcd", f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}",
                 "--listen-peer-urls=http://127.0.0.1:3380", f"--quota-backend-bytes={8 << 30}").pid


def issue(name: str, subject: str) -> None:
    leaf = ["-CA", f"{TLS}/cluster-ca.crt", "-CAkey", f"{TLS}/cluster-ca.key", "-addext", "subjectAltName=IP:127.0.0.1",
            "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", f"{TLS}/{name}.key")
    run("openssl", "req", "-x509", "-key", f"{TLS}/{name}.key", "-subj", subject, "-out", f"{TLS}/{name}.crt",
        *(["-addext", "keyUsage=keyCertSign"] if name == "cluster-ca" else leaf))


def start_upstream(name: str, *flags: object) -> int:
    return start(name, Path(program("kube-apiserver")).with_name(name), *flags).pid


def start_kube_apiserver(port: int = 6443) -> list[int]:
    """Uses skiff's certificates if skiff runs on this host. Returns its PID and etcd's."""
    if not os.path.exists(TLS):
        os.makedirs(TLS)
        for name, subject in {"cluster-ca": "/CN=ca", "apiserver": "/CN=apiserver", "admin": "/O=system:masters/CN=admin"}.items():
            issue(name, subject)
        ca, cert, key = (b64encode(Path(TLS, file).read_bytes()).decode() for file in ("cluster-ca.crt", "admin.crt", "admin.key"))
        Path("kubeconfig").write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": {"server": URL, "certificate-authority-data": ca}}],
            "users": [{"name": "bench", "user": {"client-certificate-data": cert, "client-key-data": key}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}]}))
    issue("tokens", "/CN=tokens")
    etcd = start_etcd()
    return [start_upstream(
        "kube-apiserver", f"--etcd-servers={ETCD}", f"--secure-port={port}", f"--tls-cert-file={TLS}/apiserver.crt",
        f"--tls-private-key-file={TLS}/apiserver.key", f"--client-ca-file={TLS}/cluster-ca.crt", "--authorization-mode=Node,RBAC",
        "--service-cluster-ip-range=10.43.0.0/16", "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-account-key-file={TLS}/tokens.crt", f"--service-account-signing-key-file={TLS}/tokens.key",
        "--allow-privileged", "--request-timeout=10m", "--max-requests-inflight=4000", "--max-mutating-requests-inflight=2000"), etcd]


def start_control_plane(side: str, controllers: bool = True) -> list[int]:
    """Starts a control plane without a node, and returns its PIDs. `side` is skiff, skiff+etcd or upstream."""
    if side == "upstream":
        pids = start_kube_apiserver()
    else:
        etcd = [start_etcd()] if side == "skiff+etcd" else []
        flags = [f"--datastore-endpoint={ETCD}"] * len(etcd) + ["--disable=controllers,scheduler"] * (not controllers)
        pids = [start_server("--disable-agent", *flags), *etcd]
    wait_for("the API server", lambda: serves("/readyz") and serves("/api/v1/namespaces/default"))
    if not controllers:
        Api().create(manifest("v1", "ServiceAccount", "default"))
    elif side == "upstream":
        flags = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0", f"--kube-api-qps={RATE_LIMIT}",
                 f"--kube-api-burst={RATE_LIMIT}"]
        pids += [start_upstream("kube-scheduler", *flags),
                 start_upstream("kube-controller-manager", *flags, f"--root-ca-file={TLS}/cluster-ca.crt",
                                f"--flex-volume-plugin-dir={Path.cwd()}/plugins")]
    wait_for("the default service account", lambda: serves(DEFAULT_ACCOUNT))
    return pids


def simulate(nodes: int) -> None:
    """Returns when the simulated nodes accept pods."""
    start("simulate", program("skiff"), "simulate", f"--nodes={nodes}", "--no-taint")
    wait_for(f"{nodes} simulated nodes", lambda: f"{nodes} nodes are ready" in Path("simulate.log").read_text(), 900)
    wait_for("the nodes to lose their taints", lambda: not any(node["spec"].get("taints") for node in Api().items("/api/v1/nodes")), 600)


def start_containerd(default_paths: bool = False) -> str:
    """With the CRI plugin and a bridge network for upstream's kubelet. Returns its socket.

    `default_paths` is for a host that has its own /var and cgroup namespace."""
    Path("cni").mkdir(exist_ok=True)
    for directory in () if default_paths else ("lib", "log"):
        # These programs write to fixed paths there.
        upper, work = Path(f"var/{directory}").absolute(), Path(f"var/{directory}-work").absolute()
        run("mkdir", "-p", upper, work)
        run("mount", "-t", "overlay", "-o", f"lowerdir=/var/{directory},upperdir={upper},workdir={work}", "overlay", f"/var/{directory}")
    bridge = {"type": "bridge", "bridge": "bench0", "isGateway": True, "ipam": {"type": "host-local", "subnet": "10.64.0.0/24"}}
    Path("cni/bench.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": "bench", "plugins": [bridge]}))
    Path("containerd.toml").write_text(f"""version = 2
        root = "{'/var/lib' if default_paths else Path.cwd()}/containerd"
        disabled_plugins = ["io.containerd.internal.v1.opt"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE_IMAGE}"
        restrict_oom_score_adj = true
        cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{Path.cwd()}/cni" }}""")
    start("containerd", program("containerd"), "--config=containerd.toml")
    wait_for("containerd", lambda: os.path.exists("/run/containerd/containerd.sock") and succeeds(program("ctr"), "version"))
    return "/run/containerd/containerd.sock"


def start_kubelet(socket: str, default_paths: bool = False) -> None:
    here = Path.cwd()
    root, cgroup = ("/var/lib/kubelet", "") if default_paths else (f"{here}/kubelet", here.name)
    for archive in write_images():
        run(program("ctr"), "--namespace=k8s.io", "images", "import", archive)
    cgroups = Path("/sys/fs/cgroup")
    for tree in [cgroups] if (cgroups / "cgroup.procs").exists() else cgroups.iterdir():
        (tree / cgroup).mkdir(exist_ok=True)
    Path("kubelet.json").write_text(json.dumps({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "containerRuntimeEndpoint": f"unix://{socket}",
        "cgroupRoot": f"/{cgroup}", "volumePluginDir": f"{here}/plugins", "failSwapOn": False, "failCgroupV1": False, "oomScoreAdj": 0,
        "evictionHard": {"nodefs.available": "16Mi"}, "imageGCHighThresholdPercent": 100, "kubeAPIQPS": RATE_LIMIT,
        "kubeAPIBurst": RATE_LIMIT, "makeIPTablesUtilChains": False}))
    # The kubelet would change these settings for the whole machine, so it sees files that already have its values.
    for setting, value in {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
                           "kernel/keys/root_maxkeys": 1_000_000, "kernel/keys/root_maxbytes": 25_000_000}.items():
        Path(Path(setting).name).write_text(f"{value}\n")
        run("mount", "--bind", Path(setting).name, f"/proc/sys/{setting}")
    start_upstream("kubelet", "--config=kubelet.json", "--kubeconfig=kubeconfig", f"--root-dir={root}",
                   f"--cert-dir={root}/pki", "--hostname-override=bench", f"--node-ip={ADDRESS}")
    wait_for_node()
