//! `skiff trace` as its users ask: every way ends in one sentence that says what really happens, and the exit code says
//! the same.

use std::fmt::Write;
use std::fs::{self, File};
use std::process::Child;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_e2e::cluster::Cluster;
use skiff_e2e::{eventually, images};

const SOON: Duration = Duration::from_secs(120);

/// Each way, and its last sentence; after `!` if the request does not arrive. NODE is the node's address.
const WAYS: &[(&str, &str)] = &[
    // Services, from everywhere.
    ("svc/web", "Node node-1 reaches Service web in pod web."),
    ("svc/web --from pod/other", "Pod other reaches Service web in pod web."),
    ("svc/web --from outside", "An external client reaches Service web in pod web."),
    ("svc/headless --from pod/other", "Pod other reaches Service headless in pod web."),
    (
        "svc/named",
        "!Service named is an ExternalName for shop.example: clients connect to that host directly.",
    ),
    (
        "svc/portless",
        "!Service portless is an ExternalName for shop.example: clients connect to that host directly.",
    ),
    (
        "svc/moved --from pod/other",
        "Pod other reaches Service moved in pod web on port 8080: a headless Service resolves to pod IPs, so its \
         port 80 does not apply.",
    ),
    ("svc/nobody", "!Service nobody has no endpoint: no pod has the labels app=nobody."),
    (
        "svc/wrong",
        "!Node node-1 does not reach Service wrong: nothing in pod web listens on port 9090 (open ports: 8080).",
    ),
    ("pod/web:8080", "Node node-1 reaches Pod web."),
    // Names and addresses.
    ("pod/other web:80", "Pod other reaches Service web in pod web."),
    ("pod/other dns web", "web resolves to 10.43.0.200, the Service default/web."),
    ("10.43.0.200:80", "Node node-1 reaches Service web in pod web."),
    ("NODE:30080 --from outside", "An external client reaches Service web in pod web."),
    (
        "NODE:7777",
        "!Node node-1 does not reach Node node-1: nothing on node node-1 listens on port 7777.",
    ),
    // Where rules let nobody through, it is told which.
    (
        "svc/ranged --from outside",
        "!Node node-1 drops traffic from an external client to Service ranged: loadBalancerSourceRanges allows only \
         192.0.2.0/24 (assuming client address 203.0.113.1; set it with --from ADDRESS).",
    ),
    ("svc/ranged --from 192.0.2.5", "Client 192.0.2.5 reaches Service ranged in pod web."),
    (
        "10.43.99.99:80",
        "!Node node-1 does not reach 10.43.99.99:80: the address is in the Service CIDR but is not assigned.",
    ),
    (
        "10.42.0.250:80",
        "!Node node-1 does not reach 10.42.0.250:80: 10.42.0.250 is in the pod CIDR but is not assigned.",
    ),
    (
        "http://web.test/gone",
        "!If web.test points to node node-1, Ingress web routes to Service gone, which does not exist.",
    ),
    // URLs: the ingress, and whoever else has a port.
    (
        "http://web.test/",
        "If web.test points to node node-1, an external client reaches http://web.test/ in pod web.",
    ),
    (
        "http://web.test/api/v2",
        "If web.test points to node node-1, an external client reaches http://web.test/api/v2 in pod web.",
    ),
    (
        "http://web.test/named",
        "!If web.test points to node node-1, Ingress web routes to Service named, an ExternalName for shop.example, \
         which cannot be traced further.",
    ),
    (
        "http://web.test/other",
        "!If web.test points to node node-1, no Ingress rule matches web.test/other: the response is 404.",
    ),
    (
        "http://safe.test/",
        "!If safe.test points to node node-1, Ingress safe responds directly: 308 Permanent Redirect, to \
         https://safe.test/.",
    ),
    (
        "https://safe.test/",
        "If safe.test points to node node-1, an external client reaches https://safe.test/ in pod web.",
    ),
    ("http://NODE:30080/", "An external client reaches Service web in pod web."),
    ("http://NODE:8081/", "An external client reaches Pod mapped."),
    // A Gateway, through its Service.
    (
        "http://edge-skiff:8090/ --from pod/other",
        "Pod other reaches http://edge-skiff:8090/ in pod web.",
    ),
    (
        "http://NODE:7777/",
        "!Nothing listens on port 7777 of node node-1: neither the ingress nor a Service uses it.",
    ),
];

/// The same of ways that are asked for in one proxy mode alone.
const MORE_WAYS: &[(&str, &str)] = &[
    // One number for two protocols.
    ("http://both:53/ --from pod/other", "Pod other reaches Service both in pod web."),
    ("http://NODE/both", "An external client reaches http://NODE/both in pod web."),
    (
        "svc/both:udp",
        "!Node node-1 does not reach Service both: nothing in pod web listens on port 8080/UDP (open ports: none).",
    ),
    (
        "http://both:54/ --from pod/other",
        "!Service both exposes port 54 for UDP only, but HTTP needs TCP.",
    ),
    (
        "http://NODE/udp",
        "!Ingress any routes to port 54 of Service both, which uses UDP: the response is 503.",
    ),
    // What a pod's hosts file says, and its loopback.
    ("pod/other alias.test:80", "Pod other reaches Service web in pod web."),
    ("pod/other other:8080", "Pod other reaches Pod other."),
    ("pod/other localhost:8080", "Pod other reaches 127.0.0.1:8080 in pod other."),
    (
        "pod/other 127.0.0.1:81",
        "!Pod other does not reach 127.0.0.1:81: nothing in pod other listens on port 81 (open ports: 8080).",
    ),
    // Addresses that are no pod's.
    (
        "svc/manual",
        "!Node node-1 does not reach Service manual: 10.42.0.250 is in the pod CIDR but is not assigned.",
    ),
    ("10.43.0.10:53", "Node node-1 reaches Service kube-dns at the DNS server on node node-1."),
    (
        "svc/kube-system/kube-dns:dns --from pod/other",
        "Pod other reaches Service kube-dns at the DNS server on node node-1.",
    ),
    (
        "NODE:80 --from outside",
        "An external client reaches Node node-1: port 80 belongs to a host process, not a Service.",
    ),
    (
        "http://192.0.2.9/",
        "!If 192.0.2.9 points to node node-1, no Ingress rule matches 192.0.2.9/: the response is 404.",
    ),
    (
        "svc/pending --from outside",
        "An external client reaches Service pending in pod web (via node port 30081, because its load balancer has \
         no address yet: see `skiff --kubeconfig FILE -n default describe service pending`).",
    ),
    // Annotations of Ingresses.
    (
        "http://NODE/all",
        "!An external client does not reach http://NODE/all: nothing in pod web listens on port 9090 (open ports: \
         8080); the canary all gets all requests.",
    ),
    (
        "http://NODE/some",
        "An external client reaches http://NODE/some in pod web; the canary some gets 30% of the requests, and on \
         that path an external client does not reach http://NODE/some: nothing in pod web listens on port 9090 \
         (open ports: 8080).",
    ),
    (
        "http://NODE/tls",
        "An external client reaches http://NODE/tls in pod web, if the pod accepts HTTPS from the ingress.",
    ),
    (
        "http://NODE/few",
        "!Ingress few responds directly: 403 Forbidden, because client address 203.0.113.1 is not allowed (assuming \
         client address 203.0.113.1; set it with --from ADDRESS).",
    ),
    ("http://NODE/few --from 192.0.2.5", "Client 192.0.2.5 reaches http://NODE/few in pod web."),
    (
        "http://NODE/private",
        "An external client reaches http://NODE/private in pod web; the request needs a password.",
    ),
    // A Gateway on the node's address.
    (
        "http://shop.gw.test/",
        "If shop.gw.test points to node node-1, an external client reaches http://shop.gw.test/ in pod web.",
    ),
    (
        "http://NODE:8090/split",
        "An external client reaches http://NODE:8090/split in pod web; an invalid backend gets 75% of the requests, \
         and on that path HTTPRoute shop responds directly: 500 Internal Server Error, because HTTPRoute \
         default/shop is invalid: Service default/gone does not exist.",
    ),
    (
        "http://NODE:8090/gone",
        "!HTTPRoute shop responds directly: 500 Internal Server Error, because HTTPRoute default/shop is invalid: \
         Service default/gone does not exist.",
    ),
    (
        "http://NODE:8090/other",
        "!No route of Gateway default/edge matches NODE/other: the response is 404.",
    ),
    (
        "https://db.gw.test/",
        "If db.gw.test points to node node-1, an external client reaches https://db.gw.test/ in pod web; TLS is \
         passed through, so the pod must terminate it.",
    ),
];

/// The cluster in the iptables mode has this address pool.
const POOL: &str = "198.19.78.1-198.19.78.2";
const POOL_WAYS: &[(&str, &str)] = &[
    ("http://198.19.78.1:8090/", "An external client reaches http://198.19.78.1:8090/ in pod web."),
    (
        "http://shop.gw.test/",
        "If shop.gw.test points to 198.19.78.1, an external client reaches http://shop.gw.test/ in pod web.",
    ),
    (
        "http://198.19.78.1/",
        "!No Gateway listener on port 80 matches 198.19.78.1: the response is 404.",
    ),
];

const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: skiff
  listeners:
  - {name: shared, protocol: HTTP, port: 80, hostname: '*.gw.test'}
  - {name: own, protocol: HTTP, port: 8090}
  - {name: tls, protocol: TLS, port: 443, hostname: db.gw.test, tls: {mode: Passthrough}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  rules:
  - {matches: [{path: {type: Exact, value: /}}], backendRefs: [{name: web, port: 80}]}
  - {matches: [{path: {value: /gone}}], backendRefs: [{name: gone, port: 80}]}
  - {matches: [{path: {value: /split}}], backendRefs: [{name: gone, port: 80, weight: 3}, {name: web, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: db}
spec:
  parentRefs: [{name: edge}]
  hostnames: [db.gw.test]
  rules: [{backendRefs: [{name: web, port: 80}]}]
";

const OBJECTS: &str = "
---
apiVersion: v1
kind: Secret
metadata: {name: users}
stringData: {auth: 'ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g='}
---
apiVersion: v1
kind: Service
metadata: {name: both}
spec:
  selector: {app: web}
  ports:
  - {name: udp, port: 53, protocol: UDP, targetPort: 8080}
  - {name: tcp, port: 53, targetPort: 8080}
  - {name: alone, port: 54, protocol: UDP, targetPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: pending}
spec: {type: LoadBalancer, loadBalancerClass: example.org/other, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30081}]}
---
apiVersion: v1
kind: Service
metadata: {name: manual}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: manual, labels: {kubernetes.io/service-name: manual}}
addressType: IPv4
ports: [{port: 80}]
endpoints: [{addresses: [10.42.0.250]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.43.0.200, selector: {app: web}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata: {name: headless}
spec: {clusterIP: None, selector: {app: web}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: named}
spec: {type: ExternalName, externalName: shop.example, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: portless}
spec: {type: ExternalName, externalName: shop.example}
---
apiVersion: v1
kind: Service
metadata: {name: moved}
spec: {clusterIP: None, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: nobody}
spec: {selector: {app: nobody}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: ranged}
spec: {type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.0/24], selector: {app: web}, ports: [{port: 8088, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: wrong}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 9090}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: web
  annotations: {nginx.ingress.kubernetes.io/use-regex: 'true'}
spec:
  rules:
  - host: web.test
    http:
      paths:
      - {path: '/api/v[0-9]+', pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /named, pathType: Exact, backend: {service: {name: named, port: {number: 80}}}}
      - {path: /gone, pathType: Exact, backend: {service: {name: gone, port: {number: 80}}}}
      - {path: /, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: safe}
spec:
  tls: [{hosts: [safe.test], secretName: safe}]
  rules:
  - host: safe.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
";

fn pod(name: &str, ports: &str) -> String {
    let image = images::WEB_1;
    format!(
        "---\napiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  hostAliases: [{{ip: 10.43.0.200, hostnames: [alias.test]}}]\n  containers:\n  - {{name: web, image: '{image}', {ports} env: [{{name: GREETING, value: hello from}}, {{name: POD_NAME, value: {name}}}]}}\n"
    )
}

/// Ingresses for any host.
fn ingresses() -> String {
    let ingress = |name: &str, annotations: &[(&str, &str)], paths: &[(&str, &str, u16)]| {
        let annotations = annotations.iter();
        let annotations: Value = annotations
            .map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value))
            .collect();
        let path = |(path, service, port): &(&str, &str, u16)| {
            let backend = json!({"service": {"name": service, "port": {"number": port}}});
            json!({"path": path, "pathType": "Exact", "backend": backend})
        };
        let paths: Value = paths.iter().map(path).collect();
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": name, "annotations": annotations}, "spec": {"rules": [{"http": {"paths": paths}}]}});
        format!("---\n{ingress}\n")
    };
    let any =
        [("/both", "both", 53), ("/udp", "both", 54), ("/all", "web", 80), ("/some", "web", 80)];
    [
        ingress("any", &[("rewrite-target", "/")], &any),
        ingress("all", &[("canary", "true"), ("canary-weight", "100")], &[("/all", "wrong", 80)]),
        ingress("some", &[("canary", "true"), ("canary-weight", "30")], &[("/some", "wrong", 80)]),
        ingress("tls", &[("backend-protocol", "HTTPS")], &[("/tls", "web", 80)]),
        ingress(
            "private",
            &[("auth-type", "basic"), ("auth-secret", "users")],
            &[("/private", "web", 80)],
        ),
        ingress("few", &[("allowlist-source-range", "192.0.2.0/24")], &[("/few", "web", 80)]),
    ]
    .concat()
}

/// The last line, and before it `!` if the exit code says that nothing arrives.
fn traced(cluster: &Cluster, way: &str) -> String {
    let words = way.replace("NODE", &cluster.host.address);
    let words: Vec<&str> = ["trace"].into_iter().chain(words.split(' ')).collect();
    let done = cluster.try_skiff(&words);
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    let said = String::from_utf8_lossy(&done.stderr).into_owned();
    let last = text.lines().last().unwrap_or(&said).replace(&cluster.host.address, "NODE");
    let last = last.replace(&cluster.path("kubeconfig").display().to_string(), "FILE");
    format!("{}{last}", if done.status.success() { "" } else { "!" })
}

#[test]
fn every_way_ends_in_one_true_sentence() {
    for mode in ["nftables", "iptables", "userspace"] {
        let (pool, more): (&[&str], _) = match mode {
            "nftables" => (&[], MORE_WAYS),
            "iptables" => (&["--load-balancer-pool", POOL], POOL_WAYS),
            _ => (&[], &[][..]),
        };
        let cluster = Cluster::start_with("trace", &[&["--proxy-mode", mode][..], pool].concat());
        cluster.apply(GATEWAY);
        if !pool.is_empty() {
            // Before another Service takes the address.
            let address = "{.status.addresses[0].value}";
            cluster.wait_field(&["gateway", "edge"], address, "198.19.78.1", SOON);
        }
        cluster.import_images();
        let mapped = "ports: [{containerPort: 8080, hostPort: 8081}],";
        cluster.apply(&(pod("web", "") + &pod("other", "") + &pod("mapped", mapped) + OBJECTS));
        cluster.apply(&ingresses());
        for name in ["web", "other", "mapped"] {
            cluster.skiff(&["wait", "--for=condition=Ready", "--timeout=120s", "pod", name]);
        }
        eventually("the kernel and the ingress know all", SOON, || {
            let mut differing = String::new();
            for (way, expected) in WAYS.iter().chain(more) {
                let found = traced(&cluster, way);
                if found != *expected {
                    let _ = writeln!(differing, "{way}\n  {found}\n  {expected}");
                }
            }
            if differing.is_empty() { Ok(()) } else { Err(format!("{mode}\n{differing}")) }
        });
        beside_a_firewall(&cluster, mode);
        // These do not depend on the mode.
        if mode == "nftables" {
            let url = format!("http://{}/both", cluster.host.address);
            cluster.http(&url, None).expect("the ingress takes the port for TCP, too");
            forwarding_is_restored(&cluster);
            as_json_and_as_a_picture(&cluster);
            followed(&cluster);
        }
    }
}

/// Chains of others are named if they are on the way and can drop, by their policy or by a rule.
fn beside_a_firewall(cluster: &Cluster, mode: &str) {
    let nft = |script: &str| assert!(cluster.host.run("nft", &[script]).status.success());
    nft("table inet fw { chain f { type filter hook forward priority 0; policy drop; }; \
         chain closed { tcp dport 7 reject; }; chain i { type filter hook input priority 0; jump closed; }; \
         chain o { type filter hook output priority 0; tcp dport 7 accept; }; }");
    let may_drop = |chain: &str| {
        format!(
            "; another program's firewall may drop it (chain {chain} of inet fw on node node-1): check with --live."
        )
    };
    assert_eq!(
        traced(cluster, "pod/web:8080"),
        format!("Node node-1 reaches Pod web{}", may_drop("i"))
    );
    let way = "pod/web:8080 --from pod/other";
    assert_eq!(traced(cluster, way), format!("Pod other reaches Pod web{}", may_drop("f")));
    if mode == "nftables" {
        let told = traced(cluster, "svc/web --from pod/other --live");
        assert!(
            told.starts_with('!') && told.ends_with("chain f of inet fw dropped it."),
            "{told}"
        );
    }
    nft("delete table inet fw");
}

fn forwarding_is_restored(cluster: &Cluster) {
    let script = "echo 0 >/proc/sys/net/ipv4/ip_forward";
    assert!(cluster.host.run("sh", &["-c", script]).status.success());
    eventually("the node forwards again", SOON, || {
        let told = traced(cluster, "svc/web --from outside");
        if told.starts_with('!') { Err(told) } else { Ok(()) }
    });
}

fn as_json_and_as_a_picture(cluster: &Cluster) {
    let told = cluster.skiff(&["trace", "svc/web", "-o", "json"]);
    let story: Value = serde_json::from_str(&told).expect("JSON");
    let hops = story["hops"].as_array().expect("hops");
    let stages: Vec<&Value> = hops.iter().map(|hop| &hop["stage"]).collect();
    assert_eq!(stages, ["service", "endpoints", "rules", "route", "pods", "container"]);
    let container =
        format!("web: container web, image {}, running, listens on [::]:8080", images::WEB_1);
    assert_eq!((&hops[5]["details"], &story["reached"]), (&json!([container]), &json!(true)));

    let drawn = cluster.try_skiff(&["trace", "svc/nobody", "-o", "svg"]);
    assert_eq!(drawn.status.code(), Some(1));
    let file = cluster.path("way.svg").display().to_string();
    fs::write(&file, drawn.stdout).expect("writes");
    let read = "import sys, xml.etree.ElementTree as x; r = x.parse(sys.argv[1]).getroot(); print(r.tag, *r.itertext())";
    let read = cluster.host.run("python3", &["-c", read, &file]);
    let text = String::from_utf8_lossy(&read.stdout);
    assert!(text.starts_with("{http://www.w3.org/2000/svg}svg "), "{read:?}");
    assert!(text.contains("no pod has the labels app=nobody"), "{text}");
}

struct Following(Child);

impl Drop for Following {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The way is told again when a Secret comes, and when an Ingress goes.
fn followed(cluster: &Cluster) {
    let [output, cert, key] =
        ["followed", "safe.crt", "safe.key"].map(|name| cluster.path(name).display().to_string());
    let mut command = cluster.command();
    command.args(["trace", "https://safe.test/", "--follow"]);
    command.stdout(File::create(&output).expect("a file"));
    let _following = Following(command.spawn().expect("skiff starts"));
    let has_told = |words: &str| {
        let told = fs::read_to_string(&output).expect("a file");
        if told.contains(words) { Ok(()) } else { Err(told) }
    };
    eventually("the way as it is", SOON, || has_told("issued for safe.test"));
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=safe.test \
                   -addext subjectAltName=DNS:safe.test -addext basicConstraints=CA:FALSE";
    let request: Vec<&str> = request.split(' ').chain(["-out", &cert, "-keyout", &key]).collect();
    assert!(cluster.host.run("openssl", &request).status.success());
    cluster.skiff(&["create", "secret", "tls", "safe", "--cert", &cert, "--key", &key]);
    let mut round = 0;
    eventually("the Secret's certificate", SOON, || {
        // On a busy machine the trace may look before the ingress has the Secret: so it changes again.
        round += 1;
        cluster.skiff(&["annotate", "--overwrite", "secret", "safe", &format!("round={round}")]);
        has_told("o Secret default/safe")
    });
    cluster.skiff(&["delete", "ingress", "safe"]);
    eventually("the end of the way", SOON, || {
        round += 1;
        cluster.skiff(&["annotate", "--overwrite", "ingress", "web", &format!("round={round}")]);
        has_told("no Ingress rule matches safe.test/")
    });
}
