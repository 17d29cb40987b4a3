use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};

use crate::store::{self, Store};
use crate::{Error, unpack};

/// Like `skiff_fuzz::tar`, with entries that the current user can create.
pub fn archive(description: &[u8]) -> Vec<u8> {
    let (mut bytes, user) =
        (skiff_fuzz::tar(description), fs::metadata("/proc/self").expect("procfs"));
    for block in bytes.as_chunks_mut::<512>().0 {
        let mut header = tar::Header::from_byte_slice(block).clone();
        if header.as_gnu().is_some() {
            header.set_mode(0o755);
            header.set_uid(user.uid().into());
            header.set_gid(user.gid().into());
            header.set_cksum();
            *block = *header.as_bytes();
        }
    }
    bytes
}

fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(digest(&SHA256, bytes).as_ref()))
}

pub fn unpack_in(dir: &Path, tar: &[u8], lower: &[PathBuf]) -> Result<(), Error> {
    unpack(&mut &*tar, &sha256(tar), dir, true, &|_| Ok(()))?.stack_on(lower, true)
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("in memory")
}

#[test]
fn every_format_is_unpacked_and_verified() {
    let text: String = (0..200_000).map(|number| number.to_string()).collect();
    let tar = [archive(format!("0 a/file {text}|").as_bytes()), vec![0; 1 << 20]].concat();
    let halves = [&tar[..1000], &tar[1000..]];
    let zstd = |bytes| zstd::encode_all(bytes, 1).expect("in memory");
    for blob in [tar.clone(), halves.map(gzip).concat(), halves.map(zstd).concat()] {
        let dir = tempfile::tempdir().expect("a directory");
        let size = |name: &str, mut blob: &[u8], diff_id: &str| {
            let layer = unpack(&mut blob, diff_id, &dir.path().join(name), true, &|_| Ok(()));
            layer.ok().map(|layer| layer.size_bytes)
        };
        assert_eq!(size("whole", &blob, &sha256(&tar)), Some(tar.len() as u64));
        assert!(fs::read_to_string(dir.path().join("whole/a/file")).expect("a file") == text);
        assert_eq!(size("truncated", &blob[..blob.len() - 1], &sha256(&tar)), None);
        assert_eq!(size("other", &blob, &sha256(b"")), None);
    }
}

#[test]
fn no_entry_reaches_outside_the_layer() {
    for description in [
        "0 ../outside/new x|",
        "5 ..|",
        "0 .wh...|",
        "2 l ../outside|0 l/new x|",
        "2 l OUTSIDE|0 l/new/new x|",
        "2 l OUTSIDE|5 l|",
        "2 l OUTSIDE|0 l/.wh..wh..opq|",
        "2 l OUTSIDE/file|0 l x|",
        "2 l OUTSIDE/file|1 h l|",
        "2 l OUTSIDE|1 h l/file|",
        "1 h ../outside/file|",
        "1 h OUTSIDE/file|",
        "5 d|2 d OUTSIDE|",
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let outside = dir.path().join("outside");
        fs::create_dir(&outside)
            .and_then(|()| fs::write(outside.join("file"), ""))
            .expect("a file");
        let state = || format!("{:?}", [outside.metadata(), outside.join("file").metadata()]);
        let (before, entries) =
            (state(), description.replace("OUTSIDE", &outside.to_string_lossy()));
        unpack_in(&dir.path().join("layer"), &archive(entries.as_bytes()), &[])
            .expect_err(description);
        assert_eq!(state(), before, "{description}");
    }
}

#[test]
fn overlay_attributes_are_stripped() {
    let names = ["user.kept", "user.overlay.redirect", "trusted.overlay.redirect"];
    let records = names.map(|name| format!("{} SCHILY.xattr.{name}=y\n", name.len() + 19)).concat();
    let dir = tempfile::tempdir().expect("a directory");
    let tar = archive(format!("x - {records}|5 d|").as_bytes());
    unpack_in(&dir.path().join("layer"), &tar, &[]).expect("unpacked");
    let is_set = |name| rustix::fs::getxattr(dir.path().join("layer/d"), name, &mut [0]).is_ok();
    assert_eq!(names.map(is_set), [true, false, false]);
}

#[test]
fn the_size_check_counts_data_and_directories() {
    let deep = format!("L - {}|0 -|", "d/".repeat(300));
    for tar in [vec![0; 2 << 20], archive(deep.as_bytes())] {
        let dir = tempfile::tempdir().expect("a directory");
        let check =
            |bytes| if bytes > 1 << 20 { Err(io::Error::other("too large")) } else { Ok(()) };
        let layer =
            unpack(&mut &*gzip(&tar), &sha256(&tar), &dir.path().join("layer"), true, &check);
        assert_eq!(layer.err().expect("an error").to_string(), "too large");
    }
}

#[test]
fn the_store_keeps_exactly_what_nodes_link_to() -> io::Result<()> {
    let state = tempfile::tempdir()?;
    let blob = vec![7; crate::blob::LARGE_MIN_BYTES as usize];
    let (dir, digest) = (state.path().join(store::NAME), sha256(&blob));
    let nodes = ["a", "b"]
        .map(|name| state.path().join(format!("clusters/{name}/nodes/n/data/containerd")));
    let content = nodes.each_ref().map(|node| node.join("io.containerd.content.v1.content"));
    let snapshot = nodes[1].join("io.containerd.snapshotter.v1.overlayfs/snapshots/1");
    for dir in [&dir.join("foreign"), &content[0].join("blobs/sha256"), &snapshot] {
        fs::create_dir_all(dir)?;
    }
    let left = || store::collect(&dir).and_then(|()| dir.read_dir()).map(Iterator::count);
    assert!(Store::open(&dir, state.path()).is_err(), "collection would miss its links");

    let (first, second) = (Store::open(&dir, &content[0])?, Store::open(&dir, &content[1])?);
    fs::write(store::blob_path(&content[0], &digest)?, &blob)?;
    second.add_blob(&digest, &first.share_blob(&digest)?)?;
    for key in ["used", "unused"] {
        fs::create_dir_all(first.entry(key).join("fs"))?;
    }
    symlink(second.entry("used").join("fs"), snapshot.join("fs"))?;
    assert_eq!(left()?, 4, "the store is open");
    drop((first, second));

    fs::remove_dir_all(&nodes[0])?;
    assert_eq!(left()?, 3);
    assert!(snapshot.join("fs").is_dir());
    assert_eq!(fs::read(store::blob_path(&content[1], &digest)?)?, blob);

    fs::remove_dir_all(&nodes[1])?;
    symlink("on-another-disk", &nodes[1])?;
    left().expect_err("that node's links cannot be seen");
    fs::remove_file(&nodes[1])?;
    assert_eq!(left()?, 1);
    Ok(())
}
