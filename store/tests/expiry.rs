//! Certificates that expire while their connection is open.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skiff_kit::clock;
use skiff_kit::pki::{self, Ca, Identity, LEAF_LIFETIME, Request};
use skiff_kit::tls::client_config;
use skiff_store::kv::Kv;
use skiff_store::remote::{Options, Remote, Tls};
use skiff_store::{IdentityFiles, InitialMember, PeerTls, Store, serve_peers};
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use crate::etcd_support::{PATIENCE, Served};
use crate::support::members::{listen, member_config};
use crate::support::{one, put_op, txn};

const SHORT: Duration = Duration::from_secs(6);

fn issue(ca: &Ca, addresses: &[IpAddr], lifetime: Duration) -> Identity {
    let ips = [addresses, &[[127, 0, 0, 1].into()]].concat();
    let request = Request { common_name: "member".into(), ips, ..Request::default() };
    ca.issue(&request, lifetime).unwrap()
}

fn write(files: &IdentityFiles, identity: &Identity) {
    std::fs::write(&files.certificate, &identity.cert_pem).unwrap();
    std::fs::write(&files.key, &identity.key_pem).unwrap();
}

/// Opens an HTTP/2 connection, and returns when the server has closed it after the expiry.
async fn until_closed(url: &str, ca: &Ca, identity: &Identity) {
    let tls = TlsConnector::from(Arc::new(client_config(&ca.cert_pem, Some(identity)).unwrap()));
    let stream = TcpStream::connect(url.trim_start_matches("https://")).await.unwrap();
    let mut stream = tls.connect("127.0.0.1".try_into().unwrap(), stream).await.unwrap();
    // The preface, and empty settings.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut received = Vec::new();
    let closed = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut received)).await;
    assert!(closed.is_ok() && !received.is_empty());
    assert!(pki::expires_at(&identity.cert_pem).unwrap().elapsed().is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_etcd_port_closes_an_expired_client_and_a_server_reads_its_renewed_files() {
    let served = Served::secure().await;
    let ca = Ca::load_or_create(served.dir.path(), "ca").unwrap();
    let files = IdentityFiles { certificate: served.path("own.crt"), key: served.path("own.key") };
    let short = issue(&ca, &[], SHORT);
    write(&files, &short);
    let identity = Some((short.cert_pem.clone(), short.key_pem.clone()));
    let options = Options {
        endpoints: vec![served.url()],
        tls: Some(Tls { ca_pem: ca.cert_pem.clone(), identity }),
        identity_files: Some(files.clone()),
        ..Options::default()
    };
    let remote = Remote::connect(options).await.unwrap();
    remote.range(one("k")).await.unwrap();
    write(&files, &issue(&ca, &[], LEAF_LIFETIME));

    until_closed(&served.url(), &ca, &short).await;
    until("a new connection", async || remote.range(one("k")).await.is_ok()).await;
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_closes_an_expired_client_and_members_use_their_renewed_files() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::load_or_create(dir.path(), "ca").unwrap();
    let mut listeners = Vec::new();
    let mut cluster = Vec::new();
    for name in ["a", "b"] {
        let (listener, url) = listen().await;
        listeners.push(listener);
        let peer_urls = vec![url.replace("http:", "https:")];
        cluster.push(InitialMember { name: name.into(), peer_urls });
    }
    let addresses = Vec::from_iter(listeners.iter().map(|it| it.local_addr().unwrap().ip()));
    let files = IdentityFiles { certificate: dir.path().join("crt"), key: dir.path().join("key") };
    write(&files, &issue(&ca, &addresses, LEAF_LIFETIME));
    let short = issue(&ca, &addresses, 2 * SHORT);
    let tls = PeerTls::new(&ca.cert_pem, &short).unwrap();
    let following = tokio::spawn(files.follow(tls.identity.clone()));

    let shutdown = CancellationToken::new();
    let mut stores = Vec::new();
    for (member, listener) in cluster.iter().zip(listeners) {
        let mut config = member_config(dir.path(), &member.name, &member.peer_urls[0]);
        config.initial_cluster = cluster.clone();
        config.peer_tls = Some(tls.clone());
        let store = Store::open(config).await.unwrap();
        stores.push(store.clone());
        let tls = Some(tls.clone());
        let shutdown = shutdown.clone();
        tokio::spawn(async move { serve_peers(&store, listener, tls, shutdown).await.unwrap() });
    }
    let all_write = async || {
        for store in &stores {
            let write = async || store.txn(txn(vec![put_op("k", "v")])).await.is_ok();
            tokio::time::timeout(PATIENCE, until("a write", write)).await.unwrap();
        }
    };
    tokio::join!(until_closed(&cluster[0].peer_urls[0], &ca, &short), all_write());
    clock::until(pki::expires_at(&short.cert_pem).unwrap() + Duration::from_secs(1)).await;
    all_write().await;
    following.abort();
    shutdown.cancel();
    for store in &stores {
        store.shutdown().await;
    }
}
