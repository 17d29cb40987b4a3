//! The image of `skiff demo`. A node builds it from an embedded program instead of pulling it, so it
//! needs no registry and always has the node's architecture.

use std::io::{self, Cursor};

use serde_json::json;
use skiff_registry::manifest::{architecture, sha256};

use crate::ports::image_store::Archive;
use crate::runtime::embedded::PROBE;

pub const NAME: &str = "skiff.local/hello:1";

static PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/hello"));

/// A Docker archive. The image is not pinned, because it can be built again.
pub fn archive() -> io::Result<Archive> {
    let layer = tar_of(&[("hello", PROGRAM), ("probe", PROBE)])?;
    let config = json!({
        "architecture": architecture(),
        "os": "linux",
        "config": {"Entrypoint": ["/hello"], "User": "65534:65534"},
        "rootfs": {"type": "layers", "diff_ids": [sha256(&layer)]},
    });
    let manifest = json!([{"Config": "config.json", "RepoTags": [NAME], "Layers": ["layer.tar"]}]);
    let bytes = tar_of(&[
        ("layer.tar", &layer),
        ("config.json", config.to_string().as_bytes()),
        ("manifest.json", manifest.to_string().as_bytes()),
    ])?;
    Ok(Archive {
        path: NAME.into(),
        content: Box::new(Cursor::new(bytes)),
        pin: false,
        copy_of: None,
    })
}

fn tar_of(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, content) in files {
        append(&mut builder, name, content)?;
    }
    builder.into_inner()
}

pub fn append(to: &mut tar::Builder<impl io::Write>, name: &str, content: &[u8]) -> io::Result<()> {
    let mut header = tar::Header::new_ustar();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(content.len() as u64);
    header.set_mode(0o755);
    to.append_data(&mut header, name, content)
}
