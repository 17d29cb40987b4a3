//! The objects that this server has applied, kept on its disk so that it can prune after a restart.
//!
//! The list is not in the store on purpose: a server that is rebuilt from a snapshot with an empty
//! manifests directory must not prune anything.

use std::io;
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use skiff_host::file::{self, Survives};

use super::plan::{OWNER_PREFIX, ObjectId, Objects};

/// The limit for the part of an annotation key that follows the prefix.
const MAX_OWNER_NAME_BYTES: usize = 63;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    /// The key of this server's annotation. It does not change when the node is renamed.
    pub owner: String,
    pub objects: Objects,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    owner: String,
    objects: Vec<(ObjectId, String)>,
}

impl Inventory {
    pub fn new(node_name: &str) -> Self {
        let mut name = node_name.to_owned();
        if name.len() > MAX_OWNER_NAME_BYTES {
            let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
            name = data_encoding::HEXLOWER.encode(&digest.as_ref()[..16]);
        }
        Self { owner: format!("{OWNER_PREFIX}{name}"), objects: Objects::new() }
    }

    pub fn load(path: &Path) -> anyhow::Result<Option<Self>> {
        let json = match std::fs::read(path) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let Stored { owner, objects } = serde_json::from_slice(&json)?;
        Ok(Some(Self { owner, objects: objects.into_iter().collect() }))
    }

    pub fn save(&self, path: &Path) -> anyhow::Result<()> {
        let Self { owner, objects } = self.clone();
        let json = serde_json::to_vec(&Stored { owner, objects: objects.into_iter().collect() })?;
        file::replace(path, &json, 0o600, Survives::PowerCut)
            .with_context(|| format!("write {}", path.display()))
    }
}
