//! Log lines that name their object, and the filters of `SKIFF_LOG` that select them.

use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually};

#[test]
fn a_filter_selects_the_details_of_one_kind_of_work_or_of_one_object() {
    let mut cluster = Cluster::start("log-filters");
    cluster.stop_server();
    let filter = "info,[reconcile{controller=deployment}]=debug,[bind]=debug,[{object=configmaps/default/chosen}]=debug";
    cluster.env.push(("SKIFF_LOG".into(), filter.into()));
    cluster.start_server();
    cluster.wait_ready();
    cluster.fails(&["get", "configmap", "other"]);
    cluster.fails(&["get", "configmap", "chosen"]);
    cluster.skiff(&["create", "deployment", "web", "--image=registry.invalid/web:1"]);

    let selected = [
        "reconcile{controller=deployment object=default/web}",
        "bind{object=default/web-",
        "request{verb=get object=configmaps/default/chosen}",
    ];
    let details = eventually("a line for each filter", TIMEOUT, || {
        let log = cluster.log();
        let details =
            Vec::from_iter(log.lines().filter(|line| line.contains(" DEBUG ")).map(str::to_owned));
        let has_all = selected.iter().all(|span| details.iter().any(|line| line.contains(span)));
        if has_all { Ok(details) } else { Err(log) }
    });
    for line in details {
        assert!(selected.iter().any(|span| line.contains(span)), "{line}");
    }
}

#[test]
fn a_warning_about_a_request_names_its_object_without_a_filter() {
    let cluster = Cluster::start_with("log-warning", &["--disable-agent"]);
    cluster.apply(
        "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: optional}
webhooks:
- name: optional.example.com
  clientConfig: {url: 'https://127.0.0.1:1/'}
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions: [v1]
  rules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [configmaps]}]
",
    );
    eventually("a warning about the webhook", TIMEOUT, || {
        cluster.skiff(&["create", "configmap", "chosen", "--dry-run=server"]);
        let log = cluster.log();
        let is_warning = |line: &str| {
            line.contains(" WARN ") && line.contains("object=configmaps/default/chosen")
        };
        if log.lines().any(is_warning) { Ok(()) } else { Err(log) }
    });
}
