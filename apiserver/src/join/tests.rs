use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use skiff_client::testing::FakeApi;
use skiff_kit::pki::signing::Key;
use skiff_kit::tls::peer;
use skiff_store::Store;

use super::*;
use crate::core::Core;

mod expired;

async fn handler(dir: &Path) -> (Arc<FakeApi>, JoinHandler) {
    let api = FakeApi::new();
    let ca = Ca::load_or_create(dir, "cluster-ca").expect("a CA");
    let config = Config {
        ca: watch::channel(Arc::new(ca)).1,
        lifetime: Duration::from_secs(3600),
        reserved: Default::default(),
        virtual_ip: watch::channel(Default::default()).1,
        has_initial_tokens: watch::channel(true).1,
        servers: None,
        authorities: None,
        settings: BTreeMap::from([("cluster-cidr".into(), "10.42.0.0/16".into())]),
    };
    let store = Store::open(skiff_store::Config::new("test", dir.join("store"))).await;
    let store = store.expect("a store");
    let core = Core::new(store, Default::default()).await.expect("a core");
    let (revoked, storage) = (core.revoked().clone(), core.storage().clone());
    let api_of: ApiOf = Box::new(move |user| core.as_user(Arc::unwrap_or_clone(user)));
    (
        api.clone(),
        JoinHandler {
            api_of,
            storage,
            api,
            config: Arc::new(config),
            revoked,
            shutdown: Default::default(),
        },
    )
}

/// What a machine sends that would like to be an administrator.
fn request(dir: &Path, token: &str) -> NodeRequest {
    let key = Key::load_or_create(&dir.join("node.key")).expect("a key");
    let names = Names {
        common_name: "admin".into(),
        organization: Some("system:masters".into()),
        dns_names: vec!["kubernetes".into()],
        ips: vec![[10, 0, 0, 7].into()],
    };
    let asked = key.ask(&names).expect("a request");
    NodeRequest {
        token: token.into(),
        name: "n1".into(),
        client: asked.clone().into(),
        serving: asked.into(),
        taints: vec!["lab=true:NoSchedule".into()],
        expired: None,
    }
}

fn put_token(api: &FakeApi) {
    api.put(
        &resource::SECRETS,
        serde_json::json!({
            "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
            "metadata": {"name": "bootstrap-token-abcdef", "namespace": "kube-system"},
            "data": {
                "token-id": "YWJjZGVm", "token-secret": "MDEyMzQ1Njc4OWFiY2RlZg==",
                "usage-bootstrap-authentication": "dHJ1ZQ==",
            },
        }),
    );
}

#[tokio::test]
async fn a_starting_server_does_not_call_its_own_token_unknown() {
    let dir = tempfile::tempdir().expect("a directory");
    let (api, mut handler) = handler(dir.path()).await;
    let stored = watch::Sender::new(false);
    Arc::get_mut(&mut handler.config).expect("not shared").has_initial_tokens = stored.subscribe();
    let request = request(dir.path(), "abcdef.0123456789abcdef");
    assert_eq!(
        handler.take_in(None, None, request.clone()).await.expect_err("too early").code,
        503
    );
    put_token(&api);
    stored.send_replace(true);
    handler.take_in(None, None, request).await.expect("joins");
}

#[tokio::test]
async fn a_token_makes_a_node_and_nothing_else() {
    let dir = tempfile::tempdir().expect("a folder");
    let (api, handler) = handler(dir.path()).await;
    let refused = handler.take_in(None, None, request(dir.path(), "")).await.expect_err("no token");
    assert_eq!(refused.code, 401);
    let asked = request(dir.path(), "abcdef.0123456789abcdef");
    let refused = handler.take_in(None, None, asked.clone()).await.expect_err("no such token");
    assert!(refused.message.contains("this cluster has no token abcdef"), "{refused}");
    put_token(&api);
    let joined = handler.take_in(None, None, asked).await.expect("joins");
    assert_eq!(joined.settings["cluster-cidr"], "10.42.0.0/16");
    for pem in [&joined.client_pem, &joined.serving_pem] {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM");
        let peer = peer(&der).expect("reads");
        assert_eq!(peer.common_name, "system:node:n1");
        assert_eq!(peer.organizations, ["system:nodes"]);
    }
    // The node renews by what it is; another one may not do it for it.
    let renew = |name: &str, key_hash: &str| {
        let user = Arc::new(User::new(name, &["system:nodes"]));
        let der = CertificateDer::from_pem_slice(joined.client_pem.as_bytes()).expect("PEM");
        let mut certificate = Shown::read(&der).expect("a certificate");
        certificate.leaf.key_hash = key_hash.into();
        let certificate = Arc::new(certificate);
        let client = Client { user, certificate, has_expired: false, address: None };
        handler.take_in(Some(client), None, request(dir.path(), ""))
    };
    let key = key_hash(&joined.client_pem).expect("a key");
    renew("system:node:n1", &key).await.expect("renews");
    renew("system:node:n2", &key).await.expect_err("is not n1");
    assert_eq!(renew("system:node:n1", "other").await.expect_err("another key").code, 403);
}

#[tokio::test]
async fn of_two_machines_that_ask_for_one_name_one_gets_it() {
    let (one, two) =
        (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    let (api, handler) = handler(one.path()).await;
    put_token(&api);
    let ask = |dir: &Path| request(dir, "abcdef.0123456789abcdef");
    let (first, second) = tokio::join!(
        handler.take_in(None, None, ask(one.path())),
        handler.take_in(None, None, ask(two.path()))
    );
    let refused = first.and(second).expect_err("one name, two keys");
    assert!(
        refused.message.contains("another machine is already registered as node n1"),
        "{refused}"
    );
    // No kubelet has registered yet: the name is bound all the same, and its owner may ask again.
    let node = api.value(&resource::NODES, "", "n1");
    assert_eq!(node["spec"]["taints"][0]["key"], "lab");
    let again = [
        handler.take_in(None, None, ask(one.path())).await,
        handler.take_in(None, None, ask(two.path())).await,
    ];
    assert_eq!(again.iter().filter(|answer| answer.is_ok()).count(), 1);
}

#[tokio::test]
async fn a_revoked_machine_keeps_its_place_for_another_key() {
    let (old, new) =
        (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    let (api, handler) = handler(old.path()).await;
    put_token(&api);
    let ask = |dir: &Path| request(dir, "abcdef.0123456789abcdef");
    let joined = handler.take_in(None, None, ask(old.path())).await.expect("joins");
    let uid = api.value(&resource::NODES, "", "n1")["metadata"]["uid"].clone();
    let node = User::new("system:node:n1", &["system:nodes"]);
    let refused = handler.revoke_all(Some(&node), "system:node:n1").await.expect_err("no master");
    assert_eq!(refused.code, 403);
    handler.revoke_all(Some(&User::server()), "system:node:n1").await.expect("revokes");
    let der = CertificateDer::from_pem_slice(joined.client_pem.as_bytes()).expect("PEM");
    let shown = revoked::Shown::read(&der).expect("reads");
    assert_eq!(shown.leaf.generation, Some(0));
    while handler.revoked.check(&shown).is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let told = handler.revoked.check(&shown).expect_err("revoked");
    assert!(told.code == 401 && told.message.contains("skiff token create"), "{told}");
    // Within the same second a certificate would look as old as the revoked one.
    let another = loop {
        match handler.take_in(None, None, ask(new.path())).await {
            Err(status) if status.code == 503 => {
                tokio::time::sleep(Duration::from_millis(50)).await
            }
            answer => break answer.expect("joins"),
        }
    };
    let der = CertificateDer::from_pem_slice(another.client_pem.as_bytes()).expect("PEM");
    handler.revoked.check(&revoked::Shown::read(&der).expect("reads")).expect("counts");
    assert_eq!(api.value(&resource::NODES, "", "n1")["metadata"]["uid"], uid);
    handler.take_in(None, None, ask(old.path())).await.expect_err("the old key");
}

#[tokio::test]
async fn a_token_for_agents_makes_no_server() {
    let dir = tempfile::tempdir().expect("a folder");
    let (api, handler) = handler(dir.path()).await;
    put_token(&api);
    let asked = ServerRequest {
        token: "abcdef.0123456789abcdef".into(),
        name: "s2".into(),
        peer_url: "https://10.0.0.2:2380".into(),
        ..ServerRequest::default()
    };
    let refused = handler.take_in_server(None, None, asked).await.expect_err("for agents");
    assert!(refused.message.contains("--role server"), "{refused}");
}

#[tokio::test]
async fn a_node_gets_certificates_only_for_hosts_of_served_ingresses() {
    use skiff_proto::model::{INGRESS_CONTROLLER, INGRESS_TLS_LABEL};

    let dir = tempfile::tempdir().expect("a directory");
    let (api, handler) = handler(dir.path()).await;
    api.put(&resource::NODES, json!({"metadata": {"name": "n1"}}));
    let opted_out = json!({"name": "n2.example", "labels": {INGRESS_TLS_LABEL: "false"}});
    api.put(&resource::NODES, json!({"metadata": opted_out}));
    let class = json!({"metadata": {"name": "skiff"}, "spec": {"controller": INGRESS_CONTROLLER}});
    api.put(&resource::INGRESS_CLASSES, class);
    let served = ["shop.example", "*.shop.example", "*.example", "n2.example", "web.shop.svc"];
    for (class, hosts) in [("skiff", &served[..]), ("traefik", &["foreign.example"])] {
        let rules: Vec<_> = hosts.iter().map(|host| json!({"host": host})).collect();
        let spec = json!({"ingressClassName": class, "rules": rules});
        let metadata = json!({"name": class, "namespace": "default"});
        api.put(&resource::INGRESSES, json!({"metadata": metadata, "spec": spec}));
    }
    let csr = request(dir.path(), "").client;
    let sign = async |user: Option<&str>, host: &str| {
        let user = user.map(|name| User::new(name, &["system:nodes"]));
        let request = IngressCertificateRequest { host: host.into(), csr: csr.clone() };
        handler.sign_for_ingress(user.as_ref(), &request).await
    };
    let n1 = Some("system:node:n1");
    for host in ["shop.example", "*.shop.example"] {
        let pem = sign(n1, host).await.expect("signed").cert_pem;
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM");
        let leaf = skiff_kit::pki::Leaf::read(&der).expect("a certificate");
        assert_eq!((leaf.dns_names, leaf.ips), (vec![host.to_owned()], Vec::new()));
        let subject = peer(&der).expect("a subject");
        assert!(subject.common_name == "skiff-ingress" && subject.organizations.is_empty());
    }
    assert_eq!(sign(None, "shop.example").await.expect_err("anonymous").code, 401);
    for (user, host, message) in [
        (Some("jane"), "shop.example", "only nodes"),
        (Some("system:node:gone"), "shop.example", "does not exist"),
        (Some("system:node:n2.example"), "shop.example", "is opted out"),
        (n1, "foreign.example", "is not a host"),
        (n1, "hop.example", "is not a host"),
        (n1, "n2.example", "is reserved"),
        (n1, "*.example", "is reserved"),
        (n1, "web.shop.svc", "is reserved"),
    ] {
        let status = sign(user, host).await.expect_err(host);
        assert!(status.code == 403 && status.message.contains(message), "{host}: {status}");
    }
}
