//! Checks that apply to every flag, so that a new flag cannot miss them.

use clap::{ArgAction, CommandFactory};

use super::common::Enabled;
use super::tests::{default_enabled, from_file};
use super::{ServerArgs, ServerConfig, file};
use crate::command::Cli;

/// A comma can be part of their values.
const NOT_SPLIT: [&str; 1] = ["oidc-required-claim"];
/// Any text is valid, or the component that uses it checks it when it starts.
const FREE_TEXT: &str = "acme-eab-key-id agent-token api-audiences legacy-grpc-users oidc-client-id \
    oidc-groups-claim oidc-groups-prefix oidc-issuer-url oidc-signing-algs oidc-username-claim \
    oidc-username-prefix s3-access-key s3-folder s3-secret-key s3-session-token \
    service-account-issuer token";

fn error(text: &str) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let text = format!("data-dir: {}\n{text}", dir.path().display());
    from_file(&text).map_or_else(|error| format!("{error:#}"), |_| String::new())
}

#[test]
fn every_list_takes_commas() {
    let mut root = Cli::command();
    root.build();
    for name in "server agent apiserver controllers kubelet proxy ingress dns store".split(' ') {
        let flags = root.find_subcommand(name).expect("a command").get_arguments();
        for flag in
            flags.filter(|f| matches!(f.get_action(), ArgAction::Append) && !f.is_global_set())
        {
            let key = flag.get_long().unwrap_or_default();
            let is_split = flag.get_value_delimiter() == Some(',');
            assert!(is_split != NOT_SPLIT.contains(&key) || flag.is_hide_set(), "{name} --{key}");
        }
    }
    let config =
        from_file("tls-san: a.example, b.example,\nnode-label: ['a=b,c=d', e=]").expect("valid");
    let labels = config.node.components.kubelet.expect("enabled").setup.kubelet.labels;
    assert_eq!(
        (config.control_plane.settings.api_names.0[6..].join(" "), labels.len()),
        ("a.example b.example".into(), 3)
    );
}

#[test]
fn every_value_is_checked() {
    for flag in file::command::<ServerArgs>().get_arguments() {
        let key = flag.get_long().expect("a long name");
        let is_path =
            flag.get_value_parser().type_id() == std::any::TypeId::of::<std::path::PathBuf>();
        if is_path || key == "node-name" || FREE_TEXT.split(' ').any(|free| free == key) {
            continue;
        }
        let needs = match key.split_once('-') {
            Some(("s3", rest)) if rest != "bucket" => "s3-bucket: b\nsnapshot-passphrase-file: /p",
            Some(("acme", rest)) if rest != "directory" => "acme-directory: https://ca.example",
            _ => "",
        };
        let error = error(&format!("{key}: not valid!\n{needs}"));
        assert!(error.contains(key), "{key}: {error}");
    }
}

#[test]
fn the_pod_mtu_must_suit_the_ip_families() {
    let dual = "cluster-cidr: 10.42.0.0/16,fd00:42::/56";
    assert_eq!(error("pod-mtu: 1200"), "");
    assert_eq!(error(&format!("pod-mtu: 1280\n{dual}")), "");
    assert!(error(&format!("pod-mtu: 1279\n{dual}")).contains("between 1280 and 65000"));
    assert!(error("pod-mtu: 575").contains("between 576 and 65000"));
    assert!(error("pod-mtu: 65001").contains("between 576 and 65000"));
}

#[test]
fn newly_checked_values_stop_only_a_first_start() {
    let used = tempfile::tempdir().expect("a directory");
    std::fs::create_dir(used.path().join("agent")).expect("creates");
    for text in [
        "tls-san: https://a.example",
        "tls-san: 192.0.2.300",
        "cluster-domain: .local",
        "server: https://a.example:64430000",
        "node-label: a b=c",
        "node-taint: a=b/c:NoSchedule",
    ] {
        assert!(error(text).contains("invalid configuration"), "{text}");
        from_file(&format!("data-dir: {}\n{text}", used.path().display())).expect(text);
    }
    assert_eq!(error("tls-san: ['*.a.example', My_Host., '::1', '']\ncluster-domain: A.b."), "");
}

#[test]
fn a_text_that_looks_like_a_number_is_kept() {
    for secret in ["0012e3", "0x10", "1.10", "12345678901234567890123456789012"] {
        let args: ServerArgs = file::parse(&format!("# é\ntoken: {secret} # x")).expect(secret);
        assert_eq!(args.join.token.as_deref(), Some(secret));
        assert!(!format!("{args:?}").contains(secret));
    }
}

#[test]
fn list_items_and_paths_keep_their_text() {
    let text = "api-audiences: [1.10, a, 0x10]\nlegacy-grpc-users:\n- 1e3 # x\nlog-dir: 2.50\nmax-pods: 0x10";
    let args: ServerArgs = file::parse(text).expect("valid");
    assert_eq!(args.service_accounts.api_audiences, ["1.10", "a", "0x10"]);
    assert_eq!(args.api.legacy_grpc_users, ["1e3"]);
    assert_eq!((args.folders.log_dir, args.pods.max_pods), (Some("2.50".into()), Some(16)));
}

#[test]
fn a_node_name_keeps_its_text_unless_the_node_has_run_under_the_number() {
    let dir = tempfile::tempdir().expect("a directory");
    let name = |value: &str| {
        let path = dir.path().join("config.yaml");
        let text = format!("data-dir: {}\nnode-name: {value}", dir.path().display());
        std::fs::write(&path, text).expect("writes");
        let args = ServerArgs { config: Some(path), ..Default::default() };
        ServerConfig::from_args(args).expect("valid").node.common.node_name.clone()
    };
    assert_eq!(name("1.10"), "1.10");
    skiff_cluster::node_name::save(dir.path(), "1.1");
    assert_eq!([name("1.10"), name("'1.10'"), name("1.20")], ["1.1", "1.10", "1.20"]);
    // The flag does not read the stored name.
    std::fs::write(dir.path().join("node-name"), "Not a name\n").expect("writes");
    assert_eq!(name("third"), "third");
}

#[test]
fn k3s_keys_are_accepted_or_reported_at_once() {
    let same = "disable: traefik,servicelb\ndisable-kube-proxy: 'true'\nflannel-backend: host-gw\n\
                cluster-init: false\ntls-san+: a";
    let config = from_file(same).expect("valid");
    let config = config.node.common;
    let disabled = Enabled {
        ingress: false,
        cluster_ingress: false,
        loadbalancer: false,
        proxy: false,
        ..default_enabled()
    };
    assert_eq!(config.enabled, disabled);
    assert_eq!(config.network_backend.to_string(), "host-gw");
    let error = error(
        "selinux: true\nkubelet-arg: [--max-pods=9, 'node-labels=a=b,c=d', x=y]\nnode-nam: a",
    );
    for line in [
        "line 3, column 10: k3s's selinux: skiff has no such setting",
        "max-pods in k3s's kubelet-arg: use the key max-pods",
        "node-labels in k3s's kubelet-arg: use node-label",
        "x in k3s's kubelet-arg: skiff has no such setting",
        "unknown key node-nam: did you mean node-name?",
    ] {
        assert!(error.contains(line), "{line} not in {error}");
    }
}

#[test]
fn runtime_settings_are_checked() {
    for (text, expected) in [
        ("runtime-handler: a=/a,b=io.containerd.b.v1\ndefault-runtime: b\npod-max-pids: -1", ""),
        ("default-runtime: nvidia\nallowed-unsafe-sysctls: net/ipv4/*,kernel.msg*", ""),
        ("runtime-shim: containerd", ""),
        ("runtime-shim: runc", "must be skiff or containerd"),
        ("runtime-handler: a=bin/a", "must look like"),
        ("runtime-handler: a=/a,a=/b", "defined twice"),
        ("allowed-unsafe-sysctls: kernel.*", "namespaced"),
        ("allowed-unsafe-sysctls: net.*.a", "namespaced"),
        ("container-log-max-size: 50Mi\ncontainer-log-max-files: 100", ""),
        ("container-log-max-size: 10m", "such as 50Mi"),
        ("container-log-max-files: 1", "must be from 2 to 100"),
        ("pod-max-pids: 5000000", "must be from"),
        ("kubelet-arg: pod-max-pids=9", "use the key pod-max-pids"),
    ] {
        let error = error(text);
        assert!(
            error.contains(expected) && error.is_empty() == expected.is_empty(),
            "{text}: {error}"
        );
    }
}
