use std::path::Path;

use serde_json::json;

use super::*;
use crate::goyaml;

fn folder(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kustomize").join(name)
}

/// `NAME.expected.yaml` is what kubectl 1.34 (kustomize 5.7) prints for the folder.
#[test]
fn folders_as_kubectl_builds_them() {
    for name in [
        "overlay",
        "patched",
        "configured",
        "builtins",
        "vars",
        "provenance",
        "empty-values",
        "layers",
    ] {
        let built = build(&folder(name), false).unwrap_or_else(|error| panic!("{name}: {error:#}"));
        let printed: Vec<String> = built.iter().map(goyaml::text).collect();
        let expected = std::fs::read_to_string(folder(&format!("{name}.expected.yaml")));
        let expected = expected.expect("the expected output");
        for (ours, theirs) in printed.iter().zip(expected.split("---\n")) {
            assert_eq!(ours, theirs, "{name}");
        }
        assert_eq!(printed.join("---\n"), expected);
    }
}

#[test]
fn what_is_wrong_is_told_with_its_place() {
    let check = |text: &str, why: &str| {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::write(dir.path().join("kustomization.yaml"), text).expect("writes");
        let error = build(dir.path(), false).expect_err(text);
        assert!(format!("{error:#}").contains(why), "{text}: {error:#}");
    };
    check("resources: [.]", "cycle detected");
    check("resources: [nope.yaml]", "accumulating resources from 'nope.yaml'");
    check("resources: ['https://example.com/a']", "remote bases are not supported");
    check("configMapGenerator: [{name: a, files: [/etc/passwd]}]", "is not in or below");
    check("configMapGenerator: [{name: a, literals: [b]}]", "invalid literal source b");
    check(
        "configMapGenerator: [{name: a, behavior: merge}]",
        "does not exist; cannot merge or replace",
    );
    check("replicas: [{name: a, count: 1}]", "resource with name a does not match");
    check("patches: [{patch: '[]'}]", "must specify a target for JSON patch");
    let empty = tempfile::tempdir().expect("a folder");
    let none = build(empty.path(), false).expect_err("no kustomization");
    assert!(format!("{none:#}").contains("unable to find one of 'kustomization.yaml'"), "{none:#}");
}

#[test]
fn invalid_and_unsupported_settings_are_rejected() {
    let pod = |namespace| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": namespace}});
    let inline = |field: &str, api_version: &str, kind: &str| {
        let manifest = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "x"}});
        json!({field: [manifest.to_string()]}).to_string()
    };
    let var = |namespace: &str, path: &str| {
        let objref =
            json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "namespace": namespace});
        json!({"name": "V", "objref": objref, "fieldref": {"fieldPath": path}})
    };
    let vars = |vars: &[Value]| json!({"resources": ["pods.yaml"], "vars": vars}).to_string();
    let labels = |path: &str| {
        let labels = json!({"pairs": {"a": "b"}, "fields": [{"path": path}]});
        json!({"resources": ["pods.yaml"], "labels": [labels]}).to_string()
    };
    let pointer = "`kubectl kustomize`";
    for (kustomization, expected) in [
        ("", "kustomization.yaml is empty"),
        ("# comment\nkind: Kustomization\nresources:", "kustomization.yaml is empty"),
        ("{apiVersion: v1, resources: []}", "apiVersion for Kustomization should be"),
        ("images: [{name: a, newTag: 2}]", "newTag: invalid type"),
        ("buildMetadata: [everything]", "unknown variant `everything`"),
        ("helmCharts: [{name: a}]", pointer),
        ("validators: [a.yaml]", pointer),
        ("openapi: {path: a.json}", pointer),
        (&inline("transformers", "plugins.test/v1", "LabelTransformer"), pointer),
        (&inline("generators", "builtin", "HelmChartInflationGenerator"), pointer),
        (&inline("transformers", "builtin", "PrefixTransformer"), "must specify fieldSpecs"),
        ("patchesStrategicMerge: [missing.yaml]", "missing.yaml: No such file"),
        ("{resources: [ambiguous.yaml], namePrefix: x-}", "multiple possible referrals"),
        ("transformers: [.]", "cycle detected"),
        ("configurations: [misspelled.yaml]", "unknown field `nameReferences`"),
        ("configurations: [conflict.yaml]", "conflicting fieldspecs"),
        (&labels("metadata/name"), "expected a map"),
        (&labels(&"a/".repeat(100_000)), "more than 100 steps"),
        ("{resources: [pods.yaml], namespace: c}", "ID conflict"),
        (&vars(&[var("", "")]), "matches several objects"),
        (&vars(&[var("c", "")]), "cannot be mapped to a field"),
        (&vars(&[var("a", "spec.missing")]), "of var 'V' not found"),
        (&vars(&[var("a", ""), var("b", "")]), "var 'V' already encountered"),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name, text: &str| std::fs::write(dir.path().join(name), text).expect(name);
        write("kustomization.yaml", kustomization);
        write("pods.yaml", &format!("{}\n---\n{}", pod("a"), pod("b")));
        let account = |namespace| {
            let metadata = json!({"name": "robot", "namespace": namespace});
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata})
        };
        let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1",
                             "kind": "ClusterRoleBinding", "metadata": {"name": "view"},
                             "subjects": [{"kind": "ServiceAccount", "name": "robot"}]});
        write(
            "ambiguous.yaml",
            &[account("a"), account("b"), binding].map(|one| one.to_string()).join("\n---\n"),
        );
        write("misspelled.yaml", "nameReferences: []");
        write("conflict.yaml", "commonLabels: [{path: metadata/labels, create: false}]");
        let error = format!("{:#}", build(dir.path(), false).expect_err(kustomization));
        assert!(error.contains(expected), "{kustomization}: {error}");
    }
}

#[test]
fn files_may_lie_elsewhere_if_somebody_says_so() {
    let (dir, other) = (tempfile::tempdir(), tempfile::tempdir());
    let (dir, other) = (dir.expect("a folder"), other.expect("a folder"));
    let file = other.path().join("a.txt");
    std::fs::write(&file, "x").expect("writes");
    let text = format!("configMapGenerator: [{{name: a, files: [{}]}}]", file.display());
    std::fs::write(dir.path().join("kustomization.yaml"), text).expect("writes");
    assert!(build(dir.path(), false).is_err());
    let built = build(dir.path(), true).expect("builds");
    assert_eq!(built[0]["data"]["a.txt"], "x");
}

#[test]
fn a_name_has_a_digest_only_if_base_and_overlay_both_want_one() {
    let plain = "options: {disableNameSuffixHash: true}";
    let generated = |more: &str| format!("configMapGenerator: [{{name: a, {more}}}]");
    for (base, own, has_digest) in [
        ("resources: [a.yaml]".to_owned(), "", false),
        (generated(plain), "", false),
        (generated(""), plain, false),
        (generated(""), "", true),
    ] {
        for behavior in ["merge", "replace"] {
            let dir = tempfile::tempdir().expect("a folder");
            let write = |name, text: &str| std::fs::write(dir.path().join(name), text).expect(name);
            std::fs::create_dir(dir.path().join("base")).expect("a folder");
            write("base/a.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}");
            write("base/kustomization.yaml", &base);
            let own = generated(&format!("behavior: {behavior}, literals: [k=v], {own}"));
            write("kustomization.yaml", &format!("resources: [base]\n{own}"));
            let built = build(dir.path(), false).expect("builds");
            assert_eq!(built[0]["metadata"]["name"] != "a", has_digest, "{base} {own}");
        }
    }
}

/// What the rules make of a service with two ports of one number.
fn dns(rules: Value) -> anyhow::Result<Value> {
    let ports = json!([{"name": "t", "port": 53}, {"name": "u", "port": 53, "protocol": "UDP"}]);
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "dns"},
                         "spec": {"ports": ports}});
    let (dir, mut rules) = (tempfile::tempdir()?, rules);
    rules["resources"] = json!(["dns.yaml"]);
    std::fs::write(dir.path().join("dns.yaml"), service.to_string())?;
    std::fs::write(dir.path().join("kustomization.yaml"), rules.to_string())?;
    Ok(build(dir.path(), false)?.remove(0))
}

fn patched(patch: &Value) -> anyhow::Result<Value> {
    dns(json!({"patches": [{"target": {"kind": "Service"}, "patch": patch.to_string()}]}))
}

#[test]
fn a_port_is_known_by_number_and_protocol() {
    let ports = json!([{"port": 53, "protocol": "UDP", "targetPort": 5353},
                       {"port": 53, "protocol": "SCTP"}]);
    let patch = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "dns"},
                       "spec": {"ports": ports}});
    let expected = json!([{"port": 53, "protocol": "SCTP"}, {"name": "t", "port": 53},
                          {"name": "u", "port": 53, "protocol": "UDP", "targetPort": 5353}]);
    assert_eq!(patched(&patch).expect("builds")["spec"]["ports"], expected);
}

#[test]
fn a_json_patch_makes_a_last_key_and_annotations() {
    let one = |op: &str, path: &str| patched(&json!([{"op": op, "path": path, "value": "v"}]));
    let replaced = one("replace", "/spec/x").expect("builds");
    assert_eq!(replaced["spec"]["x"], "v");
    assert_eq!(replaced["metadata"], json!({"name": "dns"}));
    let added = one("add", "/metadata/annotations/a").expect("builds");
    assert_eq!(added["metadata"]["annotations"], json!({"a": "v"}));
    assert!(one("replace", "/spec/x/y").is_err() && one("replace", "/spec/ports/2").is_err());
    assert!(one("add", "/metadata/labels/a").is_err());
}

#[test]
fn a_replacement_keeps_the_type_of_its_target() {
    for (value, path, pointer, expected) in [
        ("3", "spec.ports.0.port", "/spec/ports/0/port", Some(json!(3))),
        ("x", "spec.ports.0.port", "", None),
        ("3", "spec.ports.[port=53].name", "/spec/ports/0/name", Some(json!("3"))),
        ("true", "spec.new", "/spec/new", Some(json!(true))),
        ("a: b", "spec.new", "/spec/new", Some(json!("a: b"))),
        ("3", "metadata.annotations.a", "/metadata/annotations/a", Some(json!("3"))),
    ] {
        let target = json!({"select": {"kind": "Service"}, "fieldPaths": [path],
                            "options": {"create": true}});
        let built = dns(json!({"replacements": [{"sourceValue": value, "targets": [target]}]}));
        assert_eq!(
            built.ok().and_then(|built| built.pointer(pointer).cloned()),
            expected,
            "{path}"
        );
    }
}
