//! Pins, use and removal of images, on a real containerd.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::process::Command;

use futures_util::TryStreamExt;
use skiff_kubelet::ports::image_store::{Archive, ImageStore};
use skiff_kubelet::ports::{Image, Phase, RegistryAuth, Runtime};
use skiff_registry::stored::StoredImage;

use crate::support::registry::Registry;
use crate::support::{Host, archive};

async fn import_unpinned(host: &Host, name: &str) -> Image {
    let path = host.dir.join(format!("{name}.tar"));
    archive::write_oci(&path, &format!("a.test/{name}:1"), &archive::busybox_with(name));
    let archive = Archive::open(&path, false).expect("the archive");
    host.runtime.import_archive(archive).await.expect("the import").remove(0)
}

async fn stored(host: &Host, image: &Image) -> StoredImage {
    let images = host.runtime.stored_images().await.expect("the images");
    images.into_iter().find(|stored| stored.id == image.id).expect("the image")
}

fn ctr(host: &Host, args: &[&str]) {
    let mut command = Command::new("ctr");
    command.arg("--address").arg(host.dir.join("s/containerd.sock")).args(["-n", "skiff"]);
    let output = command.args(args).output().expect("ctr starts");
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_is_removed_with_its_layers_once_nothing_uses_it() {
    let host = Host::start().await;
    let runtime = &host.runtime;
    let image = import_unpinned(&host, "web").await;
    let unused = stored(&host, &image).await;
    assert!(!unused.pinned && !unused.in_use, "{unused:?}");

    // A pod that starts after the image was listed.
    runtime.protect_images(&[image.reference.clone()].into()).await.expect("protects");
    assert!(stored(&host, &image).await.in_use);
    assert!(!runtime.remove_unused_image(&unused).await.expect("no error"));
    runtime.protect_images(&BTreeSet::new()).await.expect("protects nothing");

    let layers = runtime.image_layers(&image, "pod-uid").await.expect("an image volume");
    assert!(stored(&host, &image).await.in_use && layers.iter().all(|layer| layer.exists()));
    runtime.release_images("pod-uid").await.expect("releases");

    let (sandbox, id) = host.run_with("web", &["true"], |_, c| c.image = image.clone()).await;
    host.wait_for("web", &id, Phase::Exited).await;
    assert!(stored(&host, &image).await.in_use, "an exited container counts");
    runtime.remove_sandbox(&sandbox).await.expect("removes");

    // A pin that is set after the image was listed.
    runtime.set_image_pinned("a.test/web:1", true).await.expect("pins");
    assert!(!runtime.remove_unused_image(&unused).await.expect("no error"));
    runtime.set_image_pinned("a.test/web:1", false).await.expect("unpins");

    let unused = stored(&host, &image).await;
    assert!(!unused.pinned && !unused.in_use, "{unused:?}");
    let blobs = host.dir.join("c/io.containerd.content.v1.content/blobs");
    let mut files = layers;
    for (digest, _) in archive::oci_blobs(&archive::busybox_with("web")) {
        files.push(blobs.join(digest.replace(':', "/")));
        assert!(files.last().is_some_and(|blob| blob.exists()), "{files:?}");
    }
    assert!(runtime.remove_unused_image(&unused).await.expect("removes"));
    files.retain(|file| file.exists());
    assert!(files.is_empty(), "still on disk: {files:?}");
    assert_eq!(runtime.images().await.expect("the images"), std::slice::from_ref(&host.image));
    assert!(runtime.image_disk_space().await.expect("the disk").capacity_bytes > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_images_and_those_of_earlier_releases_are_pinned() {
    let host = Host::start().await;
    assert!(stored(&host, &host.image).await.pinned);

    let registry = Registry::start(None).await;
    registry.put_image("team/web", "1", &archive::oci_blobs(&archive::busybox_with("pulled")));
    let name = format!("{}/team/web:1", registry.address);
    let pull = async || host.runtime.pull(&name, None).await.expect("the pull");
    let image = pull().await;
    assert!(!stored(&host, &image).await.pinned);

    // Earlier releases set no labels. Another pull proves that the image can be pulled.
    ctr(&host, &["images", "label", &name, "skiff.io/collectable="]);
    assert!(stored(&host, &image).await.pinned);
    assert!(!stored(&host, &pull().await).await.pinned);

    host.runtime.set_image_pinned(&name, true).await.expect("pins");
    assert!(stored(&host, &pull().await).await.pinned, "a pull keeps an explicit pin");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_with_a_huge_file_name_is_rejected() {
    let host = Host::start().await;
    let mut tar = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(0);
    tar.append_data(&mut header, "a".repeat(2 << 20), std::io::empty()).expect("in memory");
    let content = Box::new(Cursor::new(tar.into_inner().expect("in memory")));
    let archive = Archive { path: "long.tar".into(), content, pin: true, copy_of: None };
    let error = host.runtime.import_archive(archive).await.expect_err("too large").to_string();
    assert!(error.contains("a header exceeds 1048576 bytes"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_does_not_fit_on_the_disk_is_rejected_before_it_is_written() {
    let host = Host::start().await;
    let mut header = tar::Header::new_gnu();
    header.set_path("layer.tar").expect("a short path");
    header.set_size(1 << 60);
    header.set_cksum();
    let content =
        Box::new(Cursor::new([header.as_bytes().as_slice(), &vec![0; 64 << 20]].concat()));
    let archive = Archive { path: "huge.tar".into(), content, pin: true, copy_of: None };
    let error = host.runtime.import_archive(archive).await.expect_err("too large").to_string();
    assert!(error.contains("not enough disk space"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pulled_image_is_never_shared_with_other_nodes() {
    let host = Host::start().await;
    let is_shared =
        async |name: &str| host.runtime.export_image(name).await.expect("no error").is_some();
    let secret = RegistryAuth { username: "me".into(), password: "pw".into(), secret_uid: None };
    for auth in [Some(&secret), None] {
        let registry = Registry::start(auth.map(|_| ("me", "pw"))).await;
        registry.put_image("web", "1", &archive::oci_blobs(&archive::busybox_with("pulled")));
        let (name, path) = (format!("{}/web:1", registry.address), host.dir.join("web.tar"));
        archive::write_oci(&path, &name, &archive::busybox());
        host.runtime.import(&path).await.expect("the import");
        assert!(is_shared(&name).await);

        let pulled = host.runtime.pull(&name, auth).await.expect("replaces the imported image");
        for name in [&name, &pulled.repo_digest, &pulled.id] {
            assert!(!is_shared(name).await, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_must_have_the_requested_name_and_digest() {
    let host = Host::start().await;
    let (runtime, image) = (&host.runtime, import_unpinned(&host, "web").await);
    let (name, digest) = (&image.reference, &image.id);
    let export = runtime.export_image(name).await.expect("no error").expect("shared");
    let intact = export.archive.try_collect::<Vec<_>>().await.expect("the archive").concat();
    assert!(runtime.remove_unused_image(&stored(&host, &image).await).await.expect("removes"));

    let copy = |bytes: &[u8], name: &str, digest: &str| {
        let (content, copy_of) =
            (Box::new(Cursor::new(bytes.to_vec())), Some((name.into(), digest.into())));
        runtime.import_archive(Archive { path: "peer".into(), content, pin: false, copy_of })
    };
    let mut damaged = intact.clone();
    // In the manifest, which follows the first header.
    damaged[520] ^= 1;
    for (result, expected) in [
        (copy(&damaged, name, digest).await, "unexpected commit digest"),
        (copy(&intact, "a.test/other:1", digest).await, "expected only the image"),
        (copy(&intact, name, &host.image.id).await, "expected only the image"),
    ] {
        let error = result.expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(runtime.images().await.expect("the images"), std::slice::from_ref(&host.image));
    assert_eq!(copy(&intact, name, digest).await.expect("the copy"), std::slice::from_ref(&image));
    assert!(runtime.export_image(name).await.expect("no error").is_none(), "a copy is not shared");

    copy(&intact, name, digest).await.expect("two pods can cause the same copy");
    let path = host.dir.join("newer.tar");
    archive::write_oci(&path, name, &archive::busybox_with("newer"));
    let newer = runtime.import(&path).await.expect("the import").pop();
    copy(&intact, name, digest).await.expect_err("a copy does not replace an import");
    assert_eq!(runtime.image(name).await.expect("no error"), newer);
}
