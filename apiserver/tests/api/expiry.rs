//! Client certificates that expire while their connection is open.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::Full;
use skiff_client::dial::Dialer;
use skiff_client::grpc::GrpcApi;
use skiff_client::{Api, Target, WatchOptions};
use skiff_kit::clock;
use skiff_kit::pki::{self, Identity, LEAF_LIFETIME, Request};
use skiff_kit::tls::{Live, Trust, live};
use skiff_proto::resource::CONFIG_MAPS;

use crate::grpc::TlsServer;
use crate::support::{next, one};

const SHORT: Duration = Duration::from_secs(6);

fn issue(tls: &TlsServer, user: &str, lifetime: Duration) -> Identity {
    let organization = Some("system:masters".into());
    let request = Request { common_name: user.into(), organization, ..Request::default() };
    tls.ca.issue(&request, lifetime).unwrap()
}

fn end(identity: &Identity) -> SystemTime {
    pki::expires_at(&identity.cert_pem).unwrap() + Duration::from_secs(1)
}

fn dialer(tls: &TlsServer, protocol: &str, identity: &Arc<Live>) -> Arc<Dialer> {
    let mut config = live::client(Trust::new(&tls.ca.cert_pem).unwrap(), identity.clone()).unwrap();
    config.alpn_protocols = vec![protocol.into()];
    Dialer::new(&tls.url, config, "").unwrap()
}

#[tokio::test]
async fn a_user_gets_401_but_a_running_watch_continues() {
    let tls = TlsServer::with(Default::default()).await;
    tls.server.config_map("first", "").await;
    let identity = issue(&tls, "ann", SHORT);
    let shown = Live::new(&identity).unwrap();
    let stream = dialer(&tls, "http/1.1", &shown).dial().await.unwrap().into_inner();
    let mut connection = skiff_kit::http::connect(stream).await.unwrap();
    let mut rest = async || {
        let request = http::Request::get("/api/v1/secrets").header("host", "a");
        connection.ready().await.unwrap();
        let response = connection.send_request(request.body(Full::<Bytes>::default()).unwrap());
        let response = response.await.unwrap();
        let status = response.status().as_u16();
        crate::raw_http::content(response).await;
        status
    };
    let grpc = GrpcApi::dialled(dialer(&tls, "h2", &shown));
    let all = Target::all(&CONFIG_MAPS, "default");
    let mut watch = grpc.watch(&all, &WatchOptions::default()).await.unwrap();
    assert_eq!(rest().await, 200);
    assert_eq!(next(&mut watch).await, "ADDED first");

    clock::until(end(&identity)).await;
    assert_eq!(rest().await, 401);
    assert_eq!(grpc.get(&one(&CONFIG_MAPS, "first")).await.unwrap_err().code, 401);
    tls.server.config_map("second", "").await;
    assert_eq!(next(&mut watch).await, "ADDED second");
}

#[tokio::test]
async fn a_component_moves_to_its_renewed_certificate_and_never_gets_401() {
    let tls = TlsServer::with(Default::default()).await;
    tls.server.config_map("settings", "").await;
    let target = one(&CONFIG_MAPS, "settings");
    let identity = issue(&tls, "system:kube-scheduler", SHORT);
    let [renewed, stale] = [(); 2].map(|()| Live::new(&identity).unwrap());
    let [renewing, stalling] =
        [&renewed, &stale].map(|it| GrpcApi::dialled(dialer(&tls, "h2", it)));
    renewing.get(&target).await.unwrap();
    stalling.get(&target).await.unwrap();
    renewed.replace(&issue(&tls, "system:kube-scheduler", LEAF_LIFETIME)).unwrap();

    clock::until(end(&identity)).await;
    renewing.get(&target).await.unwrap();
    assert_ne!(stalling.get(&target).await.unwrap_err().code, 401);
}
