//! Pulls through mirrors, and from registries that fail or misbehave.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_kubelet::ports::image_store::ImageStore;
use skiff_kubelet::ports::{RegistryAuth, Runtime};
use skiff_kubelet::runtime::{Config, Containerd};
use skiff_registry::options::PullOptions;

use crate::support::Host;
use crate::support::archive::{self, digest};
use crate::support::registry::{Fault, Registry};

type Blobs = Vec<(String, Vec<u8>)>;

/// A host that never falls back from a mirror, so that no test contacts a real registry.
async fn host() -> Host {
    Host::start_with(|config| {
        config.pull.registries_file = config.data_dir.with_file_name("registries.yaml");
        config.pull.default_endpoint = false;
    })
    .await
}

fn configure(host: &Host, file: &Value) {
    std::fs::write(host.dir.join("registries.yaml"), file.to_string()).expect("a file");
}

/// Two layers, of which the first is large, then the configuration and the manifest.
fn blobs(text: &str) -> Blobs {
    archive::oci_blobs(&archive::busybox_with(text))
}

/// Serves an image as `team/web:TAG`, and returns its name.
fn serve(registry: &Registry, tag: &str, blobs: &Blobs) -> String {
    registry.put_image("team/web", tag, blobs);
    format!("{}/team/web:{tag}", registry.address)
}

async fn assert_fails(runtime: &Containerd, name: &str, expected: &str) {
    let error = runtime.pull(name, None).await.expect_err(expected).to_string();
    assert!(error.contains(expected), "no {expected:?} in: {error}");
}

fn leases(host: &Host) -> String {
    let mut ctr = std::process::Command::new("ctr");
    ctr.arg("--address").arg(host.dir.join("s/containerd.sock"));
    let output = ctr.args(["--namespace", "skiff", "leases", "list", "--quiet"]).output();
    let output = output.expect("ctr starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirrors_are_tried_in_order_and_changes_apply_at_once() {
    let host = host().await;
    let (empty, mirror) = (Registry::start(None).await, Registry::with_tokens("me", "pw").await);
    serve(&mirror, "v1", &blobs("mirrored"));
    let name = "hub.test/apps/web:v1";
    let file = |scheme: &str, auth: Value| {
        let endpoints = [&empty, &mirror].map(|one| format!("{scheme}://{}", one.address));
        json!({
            "mirrors": {"hub.test": {"endpoint": endpoints, "rewrite": {"^apps/(.*)": "team/$1"}}},
            "configs": {mirror.address.as_str(): {"auth": auth}},
        })
    };
    configure(&host, &file("https", Value::Null));
    let hint = format!("add \"http://{}\" to mirrors.\"hub.test\".endpoint", mirror.address);
    assert_fails(&host.runtime, name, &hint).await;
    configure(&host, &file("http", Value::Null));
    assert_fails(&host.runtime, name, "pull access denied").await;
    assert_eq!(empty.take_requests(), ["GET team/web/manifests/v1?ns=hub.test"]);

    configure(&host, &file("http", json!({"username": "me", "password": "pw"})));
    assert_eq!(host.runtime.pull(name, None).await.expect("pulled").reference, name);
    configure(&host, &file("http", json!({"identity_token": "pw"})));
    host.runtime.pull(name, None).await.expect("pulled with a refresh token");
    configure(&host, &json!({"mirrors": "invalid"}));
    host.runtime.pull(name, None).await.expect("pulled with the last valid file");
    assert_fails(&host.runtime, "hub.test/apps/web:v2", "registries.yaml is invalid").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_tag_on_a_plain_http_registry_is_not_blamed_on_https() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let address = registry.address.as_str();
    let endpoints = ["http", "https"].map(|scheme| format!("{scheme}://{address}"));
    configure(&host, &json!({"mirrors": {address: {"endpoint": endpoints}}}));
    let error = host.runtime.pull(&format!("{address}/team/web:none"), None).await;
    let error = error.expect_err("no such tag").to_string();
    assert!(error.ends_with("team/web:none: not found"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_known_tag_is_checked_with_head() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let name = serve(&registry, "latest", &blobs("old"));
    let old = host.runtime.pull(&name, None).await.expect("pulled");
    registry.take_requests();
    assert_eq!(host.runtime.pull(&name, None).await.expect("checked"), old);
    assert_eq!(registry.take_requests(), ["HEAD team/web/manifests/latest"]);
    registry.fault("manifests", 1, Fault::Status(405));
    assert_eq!(host.runtime.pull(&name, None).await.expect("checked with GET"), old);
    let new = blobs("new");
    serve(&registry, "latest", &new);
    assert_eq!(host.runtime.pull(&name, None).await.expect("pulled again").id, new[3].0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_requests_are_retried_and_downloads_resumed() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let image = blobs("flaky");
    let name = serve(&registry, "v1", &image);
    registry.fault("manifests", 1, Fault::Status(429));
    registry.fault("manifests", 1, Fault::Status(503));
    registry.fault(&image[1].0, 1, Fault::Status(408));
    registry.fault(&image[0].0, 2, Fault::Cut(100_000));
    registry.fault(&image[0].0, 1, Fault::IgnoreRange);
    host.runtime.pull(&name, None).await.expect("pulled");
    let requests = registry.take_requests();
    assert_eq!(requests.iter().filter(|line| line.contains(" bytes=")).count(), 2, "{requests:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_pull_continues_where_one_failed() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let image = blobs("continued");
    let name = serve(&registry, "v1", &image);
    let (base, top) = (&image[0].0, &image[1].0);
    registry.fault(base, 1, Fault::Cut(100_000));
    registry.fault(base, 1, Fault::Status(404));
    registry.fault(top, usize::MAX, Fault::Status(404));
    assert_fails(&host.runtime, &name, &format!("failed to copy {base}")).await;
    registry.take_requests();

    assert_fails(&host.runtime, &name, &format!("failed to copy {top}")).await;
    let mut requests = registry.take_requests();
    requests.retain(|line| line.contains(base));
    assert!(matches!(&requests[..], [only] if only.contains(" bytes=")), "{requests:#?}");
    let kept = leases(&host);
    assert!(kept.starts_with("skiff-partial-") && kept.lines().count() == 1, "{kept}");

    registry.clear_faults();
    host.runtime.pull(&name, None).await.expect("pulled");
    let requests = registry.take_requests();
    assert!(!requests.iter().any(|line| line.contains(base)), "{requests:#?}");
    assert_eq!(leases(&host), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_layers_of_a_failed_pull_can_be_removed() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let image = blobs("abandoned");
    let name = serve(&registry, "v1", &image);
    registry.fault(&image[1].0, usize::MAX, Fault::Status(404));
    assert_fails(&host.runtime, &name, "failed to copy").await;
    assert_ne!(leases(&host), "");
    host.runtime.remove_partial_pulls().await.expect("removed");
    assert_eq!(leases(&host), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blobs_of_another_containerd_namespace_are_reused() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let name = serve(&registry, "v1", &blobs("shared"));
    let other = Config { namespace: "other".into(), ..Host::config(&host.dir) };
    let other = Containerd::connect(other).await.expect("a connection");
    other.pull(&name, None).await.expect("pulled into the other namespace");
    registry.take_requests();
    host.runtime.pull(&name, None).await.expect("pulled");
    assert_eq!(registry.take_requests(), ["GET team/web/manifests/v1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redirect_target_gets_only_its_own_credentials() {
    let host = host().await;
    let registry = Registry::start(Some(("me", "pw"))).await;
    let store = Registry::with_tokens("me", "pw").await;
    let image = blobs("redirected");
    let name = serve(&registry, "v1", &image);
    serve(&store, "v1", &image);
    registry.blobs_at(&store);
    let entry = json!({"auth": {"username": "me", "password": "pw"}});
    let (registry, store) = (registry.address.as_str(), store.address.as_str());
    configure(&host, &json!({"configs": {registry: entry}}));
    assert_fails(&host.runtime, &name, &format!("{store}/token: 401")).await;
    configure(&host, &json!({"configs": {registry: entry, store: entry}}));
    host.runtime.pull(&name, None).await.expect("pulled");

    // A redirect from HTTPS to HTTP gets none, even on the same port.
    let (registry, store) = (Registry::start(Some(("me", "pw"))).await, Registry::signed().await);
    registry.enable_tls(&host.dir);
    let image = blobs("downgraded");
    let name = serve(&registry, "v1", &image);
    serve(&store, "v1", &image);
    let entry = json!({"auth": entry["auth"], "tls": {"insecure_skip_verify": true}});
    configure(&host, &json!({"configs": {&registry.address: entry}}));
    registry.blobs_at(&registry);
    assert_fails(&host.runtime, &name, "401 Unauthorized").await;
    registry.blobs_at(&store);
    host.runtime.pull(&name, None).await.expect("pulled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_pulled_with_credentials_requires_them() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let name = serve(&registry, "v1", &blobs("private"));
    let login = |password: &str| {
        [RegistryAuth { username: "me".into(), password: password.into(), secret_uid: None }]
    };
    let (first, second) = (login("first"), login("second"));
    let image = host.runtime.pull(&name, first.first()).await.expect("pulled");
    let accessible = async |credentials: &[RegistryAuth]| {
        host.runtime.image_accessible(&image, credentials).await.expect("a record")
    };
    assert!(accessible(&first).await && !accessible(&second).await && !accessible(&[]).await);
    host.runtime.pull(&name, second.first()).await.expect("verified");
    assert!(accessible(&first).await && accessible(&second).await && !accessible(&[]).await);
    host.runtime.pull(&name, None).await.expect("the image is public");
    assert!(accessible(&[]).await);
    assert!(host.runtime.image_accessible(&host.image, &[]).await.expect("an imported image"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misbehaving_registry_fails_only_its_own_pull() {
    let (host, registry) = (host().await, Registry::start(None).await);
    let connect = async |pull| {
        Containerd::connect(Config { pull, ..Host::config(&host.dir) }).await.expect("a connection")
    };
    let image = blobs("misbehaving");
    let name = serve(&registry, "v1", &image);
    let stall_timeout = Duration::from_millis(500);
    let impatient = connect(PullOptions { stall_timeout, ..Default::default() }).await;
    registry.fault(&image[0].0, 1, Fault::Stall);
    assert_fails(&impatient, &name, "the registry stalled").await;
    registry.clear_faults();

    let declared = image[0].1.len() as u64;
    for (size, fault, expected) in [
        (declared + 1, Fault::IgnoreRange, "but the manifest declares"),
        (1000, Fault::Endless, "but the manifest declares"),
        (1 << 60, Fault::Endless, "not enough disk space"),
    ] {
        let mut lying = image.clone();
        let mut manifest: Value = serde_json::from_slice(&image[3].1).expect("a manifest");
        manifest["layers"][0]["size"] = size.into();
        let manifest = manifest.to_string().into_bytes();
        lying[3] = (digest(&manifest), manifest);
        registry.fault(&image[0].0, 1, fault);
        assert_fails(&host.runtime, &serve(&registry, "lying", &lying), expected).await;
        registry.clear_faults();
    }

    // Zeros are a valid, empty tar archive.
    let mut bomb = archive::busybox();
    bomb.layers = vec![vec![0; 8 << 20]];
    bomb.config["rootfs"]["diff_ids"] = json!([digest(&bomb.layers[0])]);
    let strict =
        connect(PullOptions { unpack_allowance_bytes: 1 << 20, ..Default::default() }).await;
    let bomb = serve(&registry, "bomb", &archive::oci_blobs(&bomb));
    assert_fails(&strict, &bomb, "may be a decompression bomb").await;

    // Each of these layers alone is within the allowance.
    let mut split = archive::busybox();
    split.layers = vec![vec![0; 900 << 10], vec![0; 901 << 10]];
    split.config["rootfs"]["diff_ids"] =
        json!([digest(&split.layers[0]), digest(&split.layers[1])]);
    let split = serve(&registry, "split", &archive::oci_blobs(&split));
    assert_fails(&strict, &split, "may be a decompression bomb").await;

    strict.pull(&name, None).await.expect("an ordinary image is within the limits");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_registry_does_not_delay_the_same_layer_from_another() {
    let host = host().await;
    let stalled = Registry::start(None).await;
    let healthy = Registry::start(None).await;
    let pull = PullOptions { stall_timeout: Duration::from_secs(3600), ..Default::default() };
    let runtime = Containerd::connect(Config { pull, ..Host::config(&host.dir) }).await;
    let runtime = runtime.expect("a connection");
    let image = blobs("common");
    let base = &image[0].0;
    let stalled_name = serve(&stalled, "v1", &image);
    stalled.fault(base, usize::MAX, Fault::Stall);

    let healthy_pull = async {
        while !stalled.take_requests().iter().any(|line| line.contains(base)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        runtime.pull(&serve(&healthy, "v1", &image), None).await
    };
    tokio::select! {
        result = runtime.pull(&stalled_name, None) => panic!("the stalled pull ended: {result:?}"),
        result = tokio::time::timeout(Duration::from_secs(120), healthy_pull) => {
            result.expect("it waits for the stalled registry").expect("pulled");
        }
    }
}
