//! Names in real pods, asked for by the resolvers that applications have: glibc's, musl's, Go's and
//! busybox's, and by dig. Names outside of the cluster come from a resolver beside the host.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

/// A pod that sees this machine's programs and their libraries, but has its own `/etc`.
const MANIFEST: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: default}
spec:
  terminationGracePeriodSeconds: 0
  hostname: client
  subdomain: peers
  dnsConfig: {searches: [empty.example.org]}
  containers:
    - name: main
      image: skiff.local/demo-web:1
      command: [sleep, "3600"]
      volumeMounts: [{name: machine, mountPath: /machine, readOnly: true}]
  volumes: [{name: machine, hostPath: {path: /}}]
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: default, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: skiff.local/demo-web:1}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec: {selector: {app: web}, clusterIP: 10.43.7.7, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: outside, namespace: default}
spec: {type: ExternalName, externalName: www.example.org}
---
apiVersion: v1
kind: Service
metadata: {name: dns-upstream, namespace: kube-system}
spec:
  selector: {k8s-app: kube-dns}
  clusterIP: 10.43.7.8
  ports: [{name: udp, port: 53, protocol: UDP}, {name: tcp, port: 53}]
"#;

/// A resolver for `www.example.org`, on port 53 of all the host's addresses.
struct Outside(Child);

impl Outside {
    fn start(cluster: &Cluster) -> Self {
        let mut dnsmasq = cluster.host.command("dnsmasq");
        dnsmasq.args([
            "--keep-in-foreground",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
        ]);
        dnsmasq.args([
            "--pid-file=",
            "--user=root",
            "--host-record=www.example.org,192.0.2.80",
            "--local=/example.org/",
            // The name exists in the client's last search domain, but has no address there.
            "--txt-record=www.example.org.empty.example.org,nothing",
        ]);
        let settings = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: skiff-dns, namespace: kube-system}
data: {upstreamNameservers: '["127.0.0.1"]'}
"#;
        let outside = Self(dnsmasq.stderr(Stdio::null()).spawn().expect("dnsmasq starts"));
        cluster.apply(settings);
        outside
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn in_pod(cluster: &Cluster, args: &[&str]) -> Result<String, String> {
    let done = cluster.try_skiff(&[&["exec", "client", "--", "timeout", "10"], args].concat());
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    match done.status.success() {
        true => Ok(text),
        false => Err(format!("{text}{}", String::from_utf8_lossy(&done.stderr))),
    }
}

/// How a program of this machine runs in the pod: with the machine's libraries, but the pod's
/// `/etc/resolv.conf`.
fn machines(program: &str) -> Vec<String> {
    let loaders = ["/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"];
    // Links that lead to an absolute path would lead out of the mount.
    let loader = loaders.iter().find_map(|path| std::fs::canonicalize(path).ok());
    let loader = loader.expect("a loader");
    let libraries = loader.parent().expect("a folder");
    let libraries = format!("/machine{}", libraries.display());
    let loader = format!("/machine{}", loader.display());
    [&loader, "--library-path", &libraries, &format!("/machine{program}")].map(str::to_owned).into()
}

fn compile(cluster: &Cluster, compiler: &str) -> String {
    let program = cluster.path(compiler).display().to_string();
    let source = root().join("tests/e2e/resolve.c");
    let done = Command::new(compiler).args(["-static", "-o", &program]).arg(source).output();
    let done = done.unwrap_or_else(|why| panic!("{compiler} (deploy/install.sh --test): {why}"));
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    format!("/machine{program}")
}

#[test]
fn every_resolver_finds_what_is_inside_and_outside() {
    let mut cluster = Cluster::with_images("dns");
    let outside = Outside::start(&cluster);
    cluster.apply(MANIFEST);
    for pod in ["client", "web"] {
        let ready = "{.status.conditions[?(@.type==\"Ready\")].status}";
        cluster.wait_field(&["pod", pod], ready, "True", SOON);
    }
    let resolv = in_pod(&cluster, &["cat", "/etc/resolv.conf"]).expect("a resolv.conf");
    assert!(
        resolv.starts_with("search default.svc.cluster.local svc.cluster.local cluster.local")
            && resolv.contains("\nnameserver 10.43.0.10\noptions ndots:5\n"),
        "{resolv}"
    );
    resolvers(&cluster);
    dig(&cluster);
    untracked(&cluster);
    host_network_and_full_names(&cluster);
    assert!(cluster.host.run("nft", &["flush", "ruleset"]).status.success());
    eventually("its table to be back", SOON, || match on_host(&cluster) {
        there if there.contains("skiff-dns") => Ok(()),
        there => Err(there),
    });
    drop(outside);
    left_out(&mut cluster);
    cluster.stop_server();
    let done = cluster.clean_up();
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(done.status.success(), "{said}");
    let left = on_host(&cluster);
    assert!(!left.contains("10.43.0.10") && !left.contains("skiff-dns"), "{left}");
}

/// Addresses and tables.
fn on_host(cluster: &Cluster) -> String {
    let found = cluster.host.run("sh", &["-c", "ip -o address show dev lo; nft list tables"]);
    String::from_utf8_lossy(&found.stdout).into_owned()
}

/// What a part has on the host goes with it, so that another program can have its place; and comes with it again.
fn left_out(cluster: &mut Cluster) {
    cluster.apply(
        "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {podSelector: {}}}",
    );
    let parts = ["10.43.0.10", "skiff-dns", "skiff-policy", "skiff-proxy"];
    let are_there = |cluster: &Cluster, wanted: bool| {
        eventually("the host has what the parts need, and no more", SOON, || {
            let found = on_host(cluster);
            let differs = parts.iter().any(|part| found.contains(part) != wanted);
            if differs { Err(found) } else { Ok(()) }
        });
    };
    are_there(cluster, true);
    for (flags, wanted) in [(&["--disable", "dns,network-policy,proxy"][..], false), (&[], true)] {
        cluster.stop_server();
        cluster.extra = flags.iter().map(|&flag| flag.to_owned()).collect();
        cluster.start_server();
        cluster.wait_ready();
        are_there(cluster, wanted);
    }
}

/// Each by the short names that people write.
fn resolvers(cluster: &Cluster) {
    let musl = compile(cluster, "musl-gcc");
    let getent: Vec<String> = [machines("/usr/bin/getent"), vec!["ahostsv4".into()]].concat();
    let getent: Vec<&str> = getent.iter().map(String::as_str).collect();
    for (name, address) in [
        ("web", "10.43.7.7"),
        ("web.default", "10.43.7.7"),
        ("web.default.svc.cluster.local", "10.43.7.7"),
        ("kube-dns.kube-system", "10.43.0.10"),
        ("www.example.org", "192.0.2.80"),
        ("outside", "192.0.2.80"),
    ] {
        for resolver in [&getent[..], &[&musl]] {
            let args = [resolver, &[name]].concat();
            eventually(&format!("{name} by {}", resolver[0]), SOON, || {
                let text = in_pod(cluster, &args)?;
                if text.contains(address) { Ok(()) } else { Err(text) }
            });
        }
    }
    for resolver in [&getent[..], &[&musl]] {
        let args = [resolver, &["nothing.example.org"]].concat();
        in_pod(cluster, &args).expect_err("there is no such name");
    }
    // busybox' own asks for a whole name only, and its wget by the C library.
    let found = in_pod(cluster, &["nslookup", "-type=a", "web.default.svc.cluster.local"]);
    assert!(found.as_ref().is_ok_and(|text| text.contains("Address: 10.43.7.7")), "{found:?}");
    let found = in_pod(cluster, &["wget", "-qO-", "http://web/"]);
    assert!(found.as_ref().is_ok_and(|text| text.contains("version 1")), "{found:?}");
    // Go's own resolver, in a program that tells why it cannot connect.
    let etcdctl = machines("/usr/bin/etcdctl").join(" ");
    for (name, missing) in
        [("outside", false), ("www.example.org", false), ("nothing.example.org", true)]
    {
        let command = format!(
            "ETCDCTL_API=2 GODEBUG=netdns=go {etcdctl} --timeout 1s --total-timeout 2s --endpoints http://{name}:1 ls"
        );
        let said = in_pod(cluster, &["sh", "-c", &command]).expect_err("nobody listens there");
        assert!(said.contains("client: ") && said.contains("no such host") == missing, "{said}");
    }
}

fn dig(cluster: &Cluster) {
    let dig = machines("/usr/bin/dig");
    let dig: Vec<&str> = dig.iter().map(String::as_str).collect();
    for (args, expected) in [
        ("+short dns-version.cluster.local TXT", "\"1.1.0\"\n"),
        (
            "+short _http._tcp.web.default.svc.cluster.local SRV",
            "0 100 80 web.default.svc.cluster.local.\n",
        ),
        ("+short +tcp web.default.svc.cluster.local", "10.43.7.7\n"),
        ("+short @10.43.7.8 web.default.svc.cluster.local", "10.43.7.7\n"),
        ("+short +tcp @10.43.7.8 web.default.svc.cluster.local", "10.43.7.7\n"),
        ("+short -x 10.43.7.7", "web.default.svc.cluster.local.\n"),
        ("+short outside.default.svc.cluster.local", "www.example.org.\n192.0.2.80\n"),
        ("+short +nosearch +edns=0 +bufsize=4096 www.example.org", "192.0.2.80\n"),
    ] {
        let args: Vec<&str> = dig.iter().copied().chain(args.split(' ')).collect();
        assert_eq!(in_pod(cluster, &args).as_deref(), Ok(expected), "{args:?}");
    }
    let quiet = [&dig[..], &["nothing.default.svc.cluster.local"]].concat();
    let said = in_pod(cluster, &quiet).expect("dig answers");
    assert!(said.contains("status: NXDOMAIN") && said.contains("AUTHORITY: 1"), "{said}");
}

/// A pod on the host's network finds Services if it asks to. A pod's full name is its host name if that fits.
fn host_network_and_full_names(cluster: &Cluster) {
    let pod = |name: &str, spec: &str| {
        format!(
            "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{{spec}, terminationGracePeriodSeconds: 0, \
             containers: [{{name: main, image: 'skiff.local/demo-web:1', command: [sleep, '3600']}}]}}}}\n"
        )
    };
    let full = |host: &str| format!("setHostnameAsFQDN: true, subdomain: peers, hostname: {host}");
    let pods = [
        pod("hosted", "hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet"),
        pod("full", &full("one")),
        pod("long", &full(&"x".repeat(33))),
    ];
    cluster.apply(&pods.concat());
    for name in ["hosted", "full"] {
        cluster.wait_field(&["pod", name], "{.status.phase}", "Running", SOON);
    }
    let page =
        cluster.skiff(&["exec", "hosted", "--", "timeout", "10", "wget", "-qO-", "http://web/"]);
    assert!(page.contains("version 1"), "{page}");
    let name = cluster.skiff(&["exec", "full", "--", "cat", "/proc/sys/kernel/hostname"]);
    assert_eq!(name, "one.peers.default.svc.cluster.local\n");
    let words = "is too long (64 characters is the max, 65 characters requested)";
    cluster.wait_described(&["pod", "long"], words);
    cluster.skiff(&["delete", "pod", "hosted", "full", "long"]);
}

/// From the host too, and without an entry in connection tracking.
fn untracked(cluster: &Cluster) {
    let done = cluster.host.run("dig", &["+short", "@10.43.0.10", "web.default.svc.cluster.local"]);
    assert_eq!(String::from_utf8_lossy(&done.stdout), "10.43.7.7\n");
    let flows = cluster.host.run("conntrack", &["-L", "-d", "10.43.0.10"]);
    assert!(flows.stdout.is_empty(), "{}", String::from_utf8_lossy(&flows.stdout));
}
