//! The keys of k3s's configuration file that skiff has under another name, or does not have.
//! The `etcd-snapshot-*` and `etcd-s3-*` keys are aliases of their flags.

use clap::Command;

type Setting = (&'static str, &'static str);

/// Keys and values that mean the same as a skiff key and value.
#[rustfmt::skip]
const EQUIVALENTS: [(Setting, Setting); 9] = [
    (("disable", "servicelb"), ("disable", "loadbalancer")),
    (("disable", "traefik"), ("disable", "ingress")),
    (("disable-controller-manager", "true"), ("disable", "controllers")),
    (("disable-kube-proxy", "true"), ("disable", "proxy")),
    (("disable-network-policy", "true"), ("disable", "network-policy")),
    (("disable-scheduler", "true"), ("disable", "scheduler")),
    (("flannel-backend", "host-gw"), ("network-backend", "host-gw")),
    (("flannel-backend", "vxlan"), ("network-backend", "vxlan")),
    (("flannel-backend", "wireguard-native"), ("network-backend", "wireguard")),
];

/// Advice by key or `KEY=VALUE`. It also covers flags in `kubelet-arg` and the other `*-arg` keys.
#[rustfmt::skip]
const ADVICE: &[(&str, &str)] = &[
    ("advertise-address node-external-ip flannel-external-ip", "use node-ip, and tls-san for a public address"),
    ("advertise-port apiserver-port supervisor-port secure-port", "use https-listen-port, the only API port"),
    ("airgap-extra-registry pause-image system-default-registry", "not needed: skiff uses no images of its own"),
    ("anonymous-auth", "use disable-anonymous-auth or anonymous-issuer-discovery. The kubelet always requires credentials"),
    ("healthz-bind-address", "for kube-proxy, use proxy-health-address, with a port"),
    ("healthz-port", "use kubelet-health-port"),
    ("metrics-bind-address", "use proxy-metrics-address, with a port"),
    ("apiserver-bind-address", "use bind-address"),
    ("cloud-provider disable-cloud-controller", "not needed: skiff has no cloud controller"),
    ("cluster-init", "not needed: other servers can always join the first one"),
    ("cluster-reset", "start once with --force-new-cluster"),
    ("cluster-reset-restore-path", "run `skiff snapshot restore`"),
    ("container-runtime-endpoint docker image-service-endpoint", "use containerd-address: skiff supports only containerd"),
    ("debug v vmodule", "set the environment variable SKIFF_LOG, for example to debug"),
    ("alsologtostderr log", "not needed: skiff logs to standard error"),
    ("default-local-storage-path", "mount the disk at <data-dir>/volumes"),
    ("disable=coredns", "use disable: dns, and set cluster-dns to your DNS server's address"),
    ("disable=local-storage", "not needed: only claims of the StorageClass skiff-local use local storage"),
    ("disable=metrics-server disable=runtimes", "not needed: skiff does not install it"),
    ("disable-apiserver", "run `skiff store`"),
    ("disable-apiserver-lb lb-server-port", "not needed: agents connect to the servers directly"),
    ("disable-etcd", "use datastore-endpoint"),
    ("disable-helm-controller helm-job-image", "not needed: skiff has no Helm controller, so install charts with helm"),
    ("egress-selector-mode", "not needed: servers reach nodes through the agents' connections"),
    ("embedded-registry", "configure a mirror in the file of private-registry"),
    ("etcd-expose-metrics supervisor-metrics", "not needed: the store and the API server always serve /metrics"),
    ("etcd-s3-config-secret", "use the s3-* keys"),
    ("etcd-s3-proxy", "set the environment variable HTTPS_PROXY"),
    ("etcd-snapshot-name etcd-snapshot-reconcile-interval", "not needed: skiff names and lists snapshots itself"),
    ("feature-gates", "skiff has no feature gates"),
    ("flannel-backend=none flannel-cni-conf", "use cni-conf-dir for another network plugin"),
    ("flannel-backend flannel-conf", "use network-backend: vxlan, host-gw, auto or wireguard"),
    ("flannel-iface", "use node-ip or node-ip-cidr"),
    ("flannel-ipv6-masq", "not needed: traffic that leaves the pod CIDR is masqueraded"),
    ("hostname-override with-node-id", "use node-name"),
    ("image-credential-provider-bin-dir image-credential-provider-config", "use pull secrets or private-registry"),
    ("kine-tls", "not needed: the embedded store always uses TLS"),
    ("node-external-dns node-internal-dns", "use tls-san for a server's DNS names"),
    ("node-labels", "use node-label"),
    ("prefer-bundled-bin", "not needed: skiff uses the host's programs"),
    ("protect-kernel-defaults", "run `skiff check` to check the host"),
    ("register-with-taints", "use node-taint"),
    ("resolv-conf", "skiff always reads /etc/resolv.conf"),
    ("secrets-encryption-provider", "not needed: secrets-encryption has one cipher"),
    ("servicelb-namespace", "not needed: the load balancer runs no pods"),
    ("tls-san-security", "not needed: skiff never adds a name that a client requests"),
    ("vpn-auth vpn-auth-file", "set up the VPN on the host, and use its address as node-ip"),
    ("write-kubeconfig-mode write-kubeconfig-group", "the file is private: run `sudo skiff kubeconfig --merge` for your own copy"),
    ("enable-pprof etcd-snapshot-compress nonroot-devices rootless selinux snapshotter", UNSUPPORTED),
];
const UNSUPPORTED: &str = "skiff has no such setting";

/// Keys whose entries are flags of a Kubernetes component.
const COMPONENT_FLAGS: &str = "etcd-arg helm-controller-arg kube-apiserver-arg kube-cloud-controller-arg \
    kube-cloud-controller-manager-arg kube-controller-arg kube-controller-manager-arg kube-proxy-arg \
    kube-scheduler-arg kubelet-arg";

/// The skiff key and value that mean the same, or else the arguments.
pub(super) fn translate<'a>(key: &'a str, value: &'a str) -> (&'a str, &'a str) {
    EQUIVALENTS.iter().find(|(k3s, _)| *k3s == (key, value)).map_or((key, value), |(_, own)| *own)
}

/// What to do instead of a setting that only k3s has. It quotes no value that may be a secret.
pub(super) fn advice(key: &str, value: &str, server: &Command) -> Option<String> {
    let is_in = |names: &str, name: &str| names.split(' ').any(|listed| listed == name);
    let find = |name: &str| ADVICE.iter().find(|(names, _)| is_in(names, name)).map(|row| row.1);
    if is_in(COMPONENT_FLAGS, key) {
        let flag = super::file::leading_name(value.trim_start_matches('-'));
        // These have the name of a skiff key, but another meaning.
        let is_same = key != "etcd-arg"
            && !matches!(flag, "config" | "log-dir")
            && (flag != "bind-address" || key == "kube-apiserver-arg");
        let advice = match super::file::find_flag(server, flag) {
            Some(_) if is_same => format!("use the key {flag}"),
            _ => find(flag).unwrap_or(UNSUPPORTED).to_owned(),
        };
        return Some(format!("{flag} in k3s's {key}: {advice}"));
    }
    let exact = find(&format!("{key}={value}")).map(|text| format!("k3s's {key}: {value}: {text}"));
    exact.or_else(|| find(key).map(|text| format!("k3s's {key}: {text}")))
}
