//! Layers that skiff unpacks itself, leaves to containerd, or shares between nodes.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use serde_json::json;
use skiff_kubelet::ports::image_store::ImageStore;
use skiff_kubelet::ports::{Phase, RegistryAuth, Runtime, RuntimeError};

use crate::support::Host;
use crate::support::archive::{self, ImageFiles, digest};
use crate::support::registry::{Fault, Registry};

fn image(on_busybox: &[&str]) -> ImageFiles {
    let mut image = archive::busybox_with("layers");
    image.layers.extend(on_busybox.iter().map(|layer| skiff_fuzz::tar(layer.as_bytes())));
    image.config["rootfs"]["diff_ids"] = image.layers.iter().map(|layer| digest(layer)).collect();
    image
}

fn serve(registry: &Registry, tag: &str, image: &ImageFiles) -> String {
    registry.put_image("web", tag, &archive::oci_blobs(image));
    format!("{}/web:{tag}", registry.address)
}

async fn assert_runs(host: &Host, script: &str) {
    let (_, id) = host.run("check", &["sh", "-c", script]).await;
    assert_eq!(host.wait_for("check", &id, Phase::Exited).await.exit_code, Some(0));
}

/// Where a file of the node's snapshots really is.
fn real_path(host: &Host, file: &str) -> PathBuf {
    let snapshots = host.dir.join("c/io.containerd.snapshotter.v1.overlayfs/snapshots");
    let mut snapshots = snapshots.read_dir().expect("snapshots").flatten();
    snapshots.find_map(|dir| dir.path().join("fs").join(file).canonicalize().ok()).expect(file)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn layers_of_both_unpackers_form_one_image() {
    let (mut host, registry) = (Host::start().await, Registry::start(None).await);
    // The middle layers are left to containerd: one at once, and one when it is stacked. Only
    // skiff accepts the last, because it drops the attribute, whose name is too long.
    let reserved = format!("x - 333 SCHILY.xattr.user.overlay.{}=y\n|0 top 1|", "a".repeat(300));
    let layers = ["0 f 1|0 etc/.wh.motd|", "0 twice 1|0 twice 2|", "0 f/g 3|", &reserved];
    // More layers than may wait for their commit, all with one blob.
    let image = image(&[&layers[..], &["0 same|"; 8]].concat());
    registry.fault(&archive::oci_blobs(&image)[5].0, 1, Fault::Cut(50));
    host.image = host.runtime.pull(&serve(&registry, "v1", &image), None).await.expect("pulled");
    assert_runs(&host, "test $(cat /top /twice /f/g) = 123 && test ! -e /etc/motd").await;
}

/// A node that is laid out in `state` like one of a local cluster. The default is its own directory.
async fn local_node(state: Option<&Path>, cluster: &str) -> Host {
    Host::start_with(|config| {
        let own = config.data_dir.with_file_name("");
        let root = format!("clusters/{cluster}/nodes/n/data/containerd");
        let dirs = [&root, "shared-layers", "cache"].map(|dir| state.unwrap_or(&own).join(dir));
        dirs.iter().try_for_each(fs::create_dir_all).expect("directories");
        let ([root, store, cache], none) = (dirs, None::<&str>);
        mount(Some(&own.join("c")), &root, none, MsFlags::MS_BIND, none).expect("mounted");
        (config.pull.layer_store, config.pull.cache_dir) = (Some(store), Some(cache));
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_nodes_share_a_layer_until_the_last_removes_it() {
    let (first, registry) = (local_node(None, "a").await, Registry::start(None).await);
    let mut second = local_node(Some(&first.dir), "b").await;
    let (honest, mut lying) = (image(&["0 shared 1|"]), image(&["0 other 2|"]));
    let name = serve(&registry, "v1", &honest);
    first.runtime.pull(&name, None).await.expect("pulled");

    // One claims the layer's diff ID for another blob, and one its chain ID for the same blob.
    lying.config = honest.config.clone();
    let ids = honest.layers.iter().map(|layer| digest(layer));
    let chain_id = ids.reduce(|below, id| digest(format!("{below} {id}").as_bytes()));
    let mut flat =
        ImageFiles { layers: honest.layers[2..].to_vec(), config: honest.config.clone() };
    flat.config["rootfs"]["diff_ids"] = json!([chain_id]);
    for image in [lying, flat] {
        let pulled = second.runtime.pull(&serve(&registry, "lying", &image), None).await;
        let error = pulled.expect_err("rejected").to_string();
        assert!(error.contains("wrong diff id"), "{error}");
    }

    second.runtime.pull(&name, None).await.expect("pulled");
    let shared = real_path(&first, "shared");
    assert_eq!(real_path(&second, "shared"), shared);
    let blob = archive::oci_blobs(&honest)[0].0.replace(':', "/");
    let blob = |host: &Host| host.dir.join("c/io.containerd.content.v1.content/blobs").join(&blob);
    assert_eq!(
        blob(&first).read_link().expect("a link"),
        blob(&second).read_link().expect("a link")
    );

    let kept = serve(&registry, "kept", &image(&["0 kept 1|"]));
    second.image = second.runtime.pull(&kept, None).await.expect("pulled");
    fs::remove_dir_all(first.dir.join("cache")).expect("removed");
    first.runtime.remove_image(&name).await.expect("removed");
    assert!(shared.exists());
    second.runtime.remove_partial_pulls().await.expect("removed");
    second.runtime.remove_image(&name).await.expect("removed");
    assert!(!shared.exists());
    assert_runs(&second, "grep layers /etc/base && grep 1 /kept").await;
}

fn blob_downloads(registry: &Registry) -> usize {
    let is_download = |line: &&String| line.starts_with("GET") && line.contains("/blobs/");
    registry.take_requests().iter().filter(is_download).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cache_saves_downloads_and_changes_no_result() {
    let (first, registry) = (local_node(None, "a").await, Registry::start(None).await);
    let mut second = local_node(Some(&first.dir), "b").await;
    let name = serve(&registry, "v1", &image(&["0 version 1|"]));
    let old = first.runtime.pull(&name, None).await.expect("pulled");
    assert_eq!(second.runtime.image(&name).await.expect("no error"), None);
    blob_downloads(&registry);
    assert_eq!(second.runtime.pull(&name, None).await.expect("pulled"), old);
    assert_eq!(blob_downloads(&registry), 0);

    // The nodes' large blobs are the same files. This image needs them for a new stack of layers.
    for file in first.dir.join("cache/blobs").read_dir().expect("blobs").flatten() {
        let file = fs::File::options().write(true).open(file.path()).expect("opened");
        file.write_all_at(b"damage", 20).expect("written");
    }
    let mut reordered = image(&["0 version 2|"]);
    reordered.layers.rotate_right(1);
    reordered.config["rootfs"]["diff_ids"] = reordered.layers.iter().map(|l| digest(l)).collect();
    serve(&registry, "v1", &reordered);
    second.image = second.runtime.pull(&name, None).await.expect("pulled");
    assert_runs(&second, "grep 2 /version").await;

    // The registry lacks the blobs of this image, which the cache has.
    let manifest = archive::oci_blobs(&reordered).split_off(reordered.layers.len() + 1);
    registry.put_image("broken", "v1", &manifest);
    let broken = first.runtime.pull(&format!("{}/broken:v1", registry.address), None).await;
    assert!(broken.expect_err("rejected").to_string().contains("not found"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_private_image_needs_its_credentials() {
    let (first, registry) =
        (local_node(None, "a").await, Registry::start(Some(("ann", "pw"))).await);
    let second = local_node(Some(&first.dir), "b").await;
    let auth = RegistryAuth { username: "ann".into(), password: "pw".into(), secret_uid: None };
    let private = image(&["0 secret 1|"]);
    let name = serve(&registry, "v1", &private);
    let pulled = first.runtime.pull(&name, Some(&auth)).await.expect("pulled");
    let denied = second.runtime.pull(&name, None).await;
    assert!(matches!(denied, Err(RuntimeError::Pull { .. })), "{denied:?}");

    // This registry confirms that it has the layer, but never sends it.
    let (other, secret) = (Registry::start(None).await, &archive::oci_blobs(&private)[2].0);
    let claimed = serve(&other, "v1", &private);
    other.put(&format!("web/blobs/{secret}"), "application/octet-stream", Vec::new());
    second.runtime.pull(&claimed, None).await.expect_err("rejected");

    drop(registry);
    let runtime = &second.runtime;
    assert!(runtime.load_last_known(&name, None).await.expect("no error").is_none());
    let known = runtime.load_last_known(&name, Some(&auth)).await.expect("loaded");
    assert_eq!(known.expect("cached").image, pulled);
    assert!(!runtime.image_accessible(&pulled, &[]).await.expect("no error"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_an_image_deletes_its_shared_layers() {
    let (host, registry) = (local_node(None, "a").await, Registry::start(None).await);
    let name = serve(&registry, "v1", &image(&["0 pulled 1|"]));
    host.runtime.pull(&name, None).await.expect("pulled");
    let (pulled, path) = (real_path(&host, "pulled"), host.dir.join("newer.tar"));
    archive::write_oci(&path, &name, &image(&["0 imported 1|"]));
    host.runtime.import(&path).await.expect("imported");
    assert!(!pulled.exists());
    let imported = real_path(&host, "imported");
    host.runtime.pull(&name, None).await.expect("pulled");
    assert!(!imported.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_workspace_of_a_pull_is_removed_only_after_its_end() {
    let (host, registry) = (Host::start().await, Registry::start(None).await);
    let image = image(&["0 slow 1|"]);
    let (name, slow) = (serve(&registry, "v1", &image), archive::oci_blobs(&image).remove(2).0);
    registry.fault(&slow, usize::MAX, Fault::Stall);
    let pause = || tokio::time::sleep(Duration::from_millis(20));
    let prune_meanwhile = async {
        while !registry.take_requests().iter().any(|line| line.contains(&slow)) {
            pause().await;
        }
        host.runtime.remove_partial_pulls().await.expect("removed");
        real_path(&host, "layers").with_file_name("")
    };
    let snapshot = tokio::select! {
        pulled = host.runtime.pull(&name, None) => panic!("the pull ended: {pulled:?}"),
        snapshot = prune_meanwhile => snapshot,
    };
    // The unpacker's threads hold the lock until they have noticed the cancellation.
    let pruned = async {
        while snapshot.exists() {
            host.runtime.remove_partial_pulls().await.expect("removed");
            pause().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), pruned).await.expect("the snapshot is removed");
}
