//! Bindings for requests without credentials.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;
use skiff_apiserver::Config;
use skiff_apiserver::authn::token::Issuer;
use skiff_client::grpc::{Said, Server};
use skiff_client::rest::Rest;
use skiff_client::{Api, Target};
use skiff_proto::resource::{CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS};

use crate::grpc::TlsServer;

const DISCOVERY: &str = "system:service-account-issuer-discovery";
const EVERYONE: (&str, &str) = ("Group", "system:unauthenticated");

async fn start(anonymous_issuer_discovery: bool) -> TlsServer {
    let dir = tempfile::tempdir().unwrap();
    let key = skiff_kit::pki::load_or_create_key(dir.path(), "tokens").unwrap();
    let tokens = Some(Arc::new(Issuer::new("https://cluster.test".into(), &key).unwrap()));
    TlsServer::with(Config { tokens, anonymous_issuer_discovery, ..Config::default() }).await
}

/// Returns the warnings.
async fn bind(tls: &TlsServer, namespace: &str, role: &str, (kind, name): (&str, &str)) -> String {
    let resource = if namespace.is_empty() { CLUSTER_ROLE_BINDINGS } else { ROLE_BINDINGS };
    let binding = json!({"metadata": {"generateName": "b"}, "subjects": [{"kind": kind, "name": name}],
        "roleRef": {"kind": "ClusterRole", "name": role}});
    let (api, target) =
        (tls.api("admin", Some("system:masters")).await, Target::all(&resource, namespace));
    api.create(&target, binding.to_string().into(), &Default::default())
        .await
        .unwrap()
        .warnings
        .concat()
}

async fn codes(tls: &TlsServer) -> [u16; 3] {
    let server = Server { cert_pem: String::new(), ..tls.endpoint("unused", None) };
    let rest = Rest::new(&server, &Said::default()).unwrap();
    let code = async |path| rest.send("GET", path, "", Bytes::new()).await.unwrap().code;
    [
        code("/.well-known/openid-configuration").await,
        code("/openid/v1/jwks").await,
        code("/metrics").await,
    ]
}

#[tokio::test]
async fn issuer_discovery_needs_both_the_flag_and_a_binding() {
    let closed = start(false).await;
    assert!(bind(&closed, "", DISCOVERY, EVERYONE).await.contains("--anonymous-issuer-discovery"));
    assert_eq!(codes(&closed).await, [401, 401, 401]);

    let open = start(true).await;
    assert_eq!(codes(&open).await, [403, 403, 401]);
    assert_eq!(bind(&open, "", DISCOVERY, EVERYONE).await, "");
    assert_eq!(codes(&open).await, [200, 200, 401]);
}

#[tokio::test]
async fn a_binding_that_cannot_work_gets_a_warning() {
    let tls = start(true).await;
    for (namespace, role, subject, warns) in [
        ("", "cluster-admin", ("User", "system:anonymous"), true),
        ("", "system:monitoring", EVERYONE, true),
        ("", "system:basic-user", EVERYONE, true),
        ("", "missing", EVERYONE, true),
        ("default", DISCOVERY, EVERYONE, true),
        ("", "system:public-info-viewer", EVERYONE, false),
        ("", "cluster-admin", ("User", "jane"), false),
    ] {
        let warning = bind(&tls, namespace, role, subject).await;
        assert_eq!(warning.contains("has no effect"), warns, "{role}: {warning}");
    }
    assert_eq!(codes(&tls).await[2], 401);
}
