//! The real controllers on a real API server: the identities that admission and `managedFields` see.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_apiserver::authn::User;
use skiff_apiserver::{Config, Core};
use skiff_client::grpc::Server;
use skiff_client::{
    Api, DeleteOptions, GrpcApi, Patch, Target, WatchEvent, WatchOptions, WriteOptions,
};
use skiff_kinds::builtin::admissionregistration::policy::{
    MUTATING_BINDINGS, MUTATING_POLICIES, VALIDATING_BINDINGS, VALIDATING_POLICIES,
};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
use skiff_kit::tls::Acceptor;
use skiff_proto::resource::*;
use skiff_proto::{Resource, USE_SERVICE_ACCOUNT_CREDENTIALS};
use skiff_store::Store;

const MANAGER: &str = "system:kube-controller-manager";

struct Cluster {
    api: Arc<dyn Api>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    /// A policy writes the user and groups of each controller's last write to the annotation `writer`.
    async fn start(config: Config, is_standalone: bool) -> Self {
        skiff_kit::tls::install_provider();
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(skiff_store::Config::new("test", dir.path())).await.expect("opens");
        let core = Core::new(store, config).await.expect("starts");
        let shutdown = core.config().shutdown.clone();
        let mut api = core.as_user(User::new(MANAGER, &[]));
        if is_standalone {
            let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
            let ips = vec![[127, 0, 0, 1].into()];
            let request = Request { common_name: MANAGER.into(), ips, ..Request::default() };
            let identity = ca.issue(&request, LEAF_LIFETIME).expect("a certificate");
            let tls = Acceptor::new(&identity, &ca.cert_pem).expect("TLS");
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let server = Server {
                url: format!("https://{}", listener.local_addr().expect("an address")),
                ca_pem: ca.cert_pem.clone(),
                cert_pem: identity.cert_pem,
                key_pem: identity.key_pem,
                tls_name: String::new(),
            };
            tokio::spawn(skiff_apiserver::serve(core.clone(), listener, tls, shutdown.clone()));
            api = GrpcApi::connect(&server).await.expect("connects");
        }
        let cluster =
            Self { api: core.as_user(User::new("admin", &["system:masters"])), _dir: dir };
        let stamp = "Object{metadata: Object.metadata{annotations: {'writer': \
            request.userInfo.username + ' ' + request.userInfo.groups.join(' ')}}}";
        let rule = json!({"operations": ["CREATE", "UPDATE"], "apiGroups": ["*"], "apiVersions": ["*"],
            "resources": ["pods", "configmaps", "serviceaccounts", "persistentvolumeclaims"]});
        let policy = json!({"reinvocationPolicy": "Never", "matchConstraints": {"resourceRules": [rule]},
            "matchConditions": [{"name": "controller", "expression": "request.userInfo.username != 'admin'"}],
            "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": stamp}}]});
        cluster.create(&MUTATING_POLICIES, "", "stamp", json!({"spec": policy})).await;
        cluster
            .create(&MUTATING_BINDINGS, "", "stamp", json!({"spec": {"policyName": "stamp"}}))
            .await;
        let root_ca_pem = Some(tokio::sync::watch::channel("CA".to_owned()).1);
        let config = skiff_controllers::Config { root_ca_pem, ..Default::default() };
        tokio::spawn(skiff_controllers::run(api, config, shutdown, Box::new(|| {})));
        cluster
    }

    async fn create(&self, resource: &Resource, namespace: &str, name: &str, mut object: Value) {
        object["metadata"]["name"] = name.into();
        let options = WriteOptions { field_manager: "test".into(), ..WriteOptions::default() };
        let target = Target::all(resource, namespace);
        self.api.create(&target, object.to_string().into(), &options).await.expect("is created");
    }

    /// The first state of a matching object for which `holds` is true. A deleted object is null.
    async fn wait(&self, target: Target, holds: impl Fn(&Value) -> bool) -> Value {
        let mut events = self.api.watch(&target, &WatchOptions::default()).await.expect("a watch");
        let found = async {
            loop {
                let object = match events.next().await.expect("an event").expect("no error") {
                    WatchEvent::Added(new) | WatchEvent::Modified(new) => {
                        new.parse().expect("JSON")
                    }
                    _ => Value::Null,
                };
                if holds(&object) {
                    return object;
                }
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(60), found).await;
        found.unwrap_or_else(|_| panic!("timed out waiting for {target:?}"))
    }

    async fn writer(&self, resource: &Resource, namespace: &str) -> Value {
        let stamp = |object: &Value| object["metadata"]["annotations"]["writer"].clone();
        stamp(&self.wait(Target::all(resource, namespace), |o| stamp(o).is_string()).await)
    }
}

fn account(name: &str) -> String {
    let groups = "system:serviceaccounts system:serviceaccounts:kube-system system:authenticated";
    format!("system:serviceaccount:kube-system:{name} {groups}")
}

async fn controllers_act_as_their_accounts(is_standalone: bool) {
    let cluster = Cluster::start(Config::default(), is_standalone).await;
    cluster.create(&NAMESPACES, "", "shop", json!({})).await;
    assert_eq!(
        cluster.writer(&SERVICE_ACCOUNTS, "shop").await,
        account("service-account-controller")
    );
    assert_eq!(cluster.writer(&CONFIG_MAPS, "shop").await, account("root-ca-cert-publisher"));

    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    cluster.create(&DEPLOYMENTS, "shop", "web", json!({"spec": spec})).await;
    assert_eq!(cluster.writer(&PODS, "shop").await, account("replicaset-controller"));
    let web =
        cluster.wait(Target::all(&DEPLOYMENTS, "shop"), |web| web["status"]["replicas"] == 1).await;
    let entries = web["metadata"]["managedFields"].as_array().expect("entries");
    assert!(
        entries.iter().all(|e| e["manager"] == "test" || e["manager"] == "kube-controller-manager")
    );

    // Only the accounts of kube-system may delete, and the namespace still goes.
    let rule = json!({"operations": ["DELETE"], "apiGroups": ["*"], "apiVersions": ["*"],
        "resources": ["*"], "scope": "Namespaced"});
    let expression = "request.userInfo.username.startsWith('system:serviceaccount:kube-system:')";
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]});
    cluster.create(&VALIDATING_POLICIES, "", "guard", json!({"spec": policy})).await;
    let binding = json!({"policyName": "guard", "validationActions": ["Deny"]});
    cluster.create(&VALIDATING_BINDINGS, "", "guard", json!({"spec": binding})).await;
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    cluster.create(&PERSISTENT_VOLUME_CLAIMS, "shop", "data", json!({"spec": claim})).await;
    let shop = Target::one(&NAMESPACES, "", "shop");
    cluster.api.delete(&shop, &DeleteOptions::default()).await.expect("is deleted");
    cluster.wait(shop, Value::is_null).await;
}

#[tokio::test]
async fn controllers_in_the_server_act_as_their_accounts() {
    controllers_act_as_their_accounts(false).await;
}

#[tokio::test]
async fn standalone_controllers_act_as_their_accounts() {
    controllers_act_as_their_accounts(true).await;
}

#[tokio::test]
async fn running_controllers_follow_the_choice_of_the_cluster() {
    let config = Config { use_service_account_credentials: Some(false), ..Config::default() };
    let cluster = Cluster::start(config, false).await;
    cluster.create(&NAMESPACES, "", "before", json!({})).await;
    let shared = format!("{MANAGER} system:authenticated");
    assert_eq!(cluster.writer(&SERVICE_ACCOUNTS, "before").await, shared);

    let patch = json!({"metadata": {"annotations": {USE_SERVICE_ACCOUNT_CREDENTIALS: "true"}}});
    let (target, options) = (Target::one(&NAMESPACES, "", "kube-system"), WriteOptions::default());
    cluster
        .api
        .patch(&target, Patch::Merge(patch.to_string().into()), &options)
        .await
        .expect("patches");
    // The stopping controllers may still serve the first namespaces.
    for n in 0..100 {
        let name = format!("after-{n}");
        cluster.create(&NAMESPACES, "", &name, json!({})).await;
        if cluster.writer(&SERVICE_ACCOUNTS, &name).await == account("service-account-controller") {
            return;
        }
    }
    panic!("the controllers kept their identity");
}
