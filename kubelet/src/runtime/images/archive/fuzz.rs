//! The fuzz target for image archives, from the tar stream to the plan.

use std::io::{Cursor, Write};

use skiff_registry::manifest::sha256;
use tokio::sync::mpsc;

use super::layout::{self, Blob, Found, ManifestQueue, Step};
use super::{Piece, send_pieces};

/// Reads an archive as `store` does, with a map in place of containerd.
fn read(archive: Vec<u8>) -> Option<Found> {
    let (sender, mut pieces) = mpsc::channel(1 << 20);
    send_pieces(Box::new(Cursor::new(archive)), &sender).ok()?;
    let (mut found, mut store) = (Found::default(), std::collections::HashMap::new());
    let (mut blob_path, mut content) = (String::new(), Vec::new());
    while let Ok(piece) = pieces.try_recv() {
        if let Piece::Document { path, .. } | Piece::Link { path, .. } | Piece::Begin { path, .. } =
            &piece
        {
            assert!(!path.starts_with('/') && path.split('/').all(|name| name != ".."), "{path}");
        }
        match piece {
            Piece::Stored { .. } => {}
            Piece::Document { path, bytes } => drop(found.documents.insert(path, bytes)),
            Piece::Link { path, target } => drop(found.links.insert(path, target)),
            Piece::Begin { path, .. } => blob_path = path,
            Piece::Data(data) => content.extend(data),
            Piece::End => {
                // Using the path as the digest lets manifests refer to mutated blobs.
                let (digest, size) = (blob_path.clone(), content.len() as i64);
                store.insert(digest.clone(), std::mem::take(&mut content));
                found.blobs.insert(blob_path.clone(), Blob { digest, size, gzipped: false });
            }
        }
    }
    let mut queue = ManifestQueue::new(&found);
    while let Some(digest) = queue.pop() {
        let bytes = store.remove(&digest).expect("each blob is requested once");
        queue.add_children(&bytes);
        found.by_digest.insert(digest, bytes);
    }
    Some(found)
}

/// Every image of a plan has its manifest, and no configuration is copied twice. The input is a gzipped
/// archive, or a description for [`skiff_fuzz::tar`].
#[test]
fn fuzz_image_archive() {
    let docker =
        br#"0 ./a/l.tar x|2 b/l.tar ../a/l.tar|1 c a/l.tar|5 a/|L - c.json|0 - {}|0 manifest.json [
        {"Config":"c.json","RepoTags":["web:1"],"Layers":["b/l.tar","c"]},{"Config":"c.json","Layers":[]},
        {"Config":"c.json","Layers":["c"]}]|"#;
    let oci = br#"0 oci-layout {}|0 l x|0 index.json {"schemaVersion":2,"manifests":[
        {"digest":"i","size":1,"annotations":{"org.opencontainers.image.ref.name":"1"}}]}|0 i {
        "schemaVersion":2,"manifests":[{"digest":"m","size":1}]}|x - 9 path=m
|0 - {"schemaVersion":2,"config":{"digest":"l","size":1},"layers":[]}|"#;
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&skiff_fuzz::tar(docker)).expect("it compresses");
    let gzipped = gzip.finish().expect("it compresses");
    skiff_fuzz::check(2_000, &[&docker[..], oci, &gzipped], |input| {
        let is_gzipped = input.starts_with(&[0x1f, 0x8b]);
        let archive = if is_gzipped { input.to_vec() } else { skiff_fuzz::tar(input) };
        let Some(found) = read(archive) else { return false };
        let Ok(steps) = layout::plan(&found, "file") else { return false };
        let is_config = |step: &&Step| matches!(step, Step::Write { document, .. } if document.config.is_none());
        assert!(steps.iter().filter(is_config).count() <= found.documents.len());
        let mut written = Vec::new();
        for step in steps {
            match step {
                Step::Write { bytes, .. } => written.push(sha256(&bytes)),
                Step::Label { digest, .. } => assert!(found.by_digest.contains_key(&digest)),
                Step::Image { target, .. } => assert!(
                    written.contains(&target.digest)
                        || found.by_digest.contains_key(&target.digest)
                ),
            }
        }
        true
    });
}
