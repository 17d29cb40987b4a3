//! One served version of a custom resource, as a server holds it.

use std::sync::Arc;

use serde_json::Value;
use skiff_proto::status::reason;
use skiff_proto::{Resource, Status};

use super::definition::Definition;
use super::scale::Scale;
use super::version::{Names, Version};

#[derive(Debug)]
pub struct CustomKind {
    pub resource: Resource,
    pub subresources: &'static [&'static str],
    /// The version of the definition that it is made of: a newer one stands for newer rules.
    pub revision: i64,
    definition: Arc<Definition>,
    /// Places in the definition's versions.
    at: usize,
    storage: usize,
}

skiff_proto::thread_safe!(CustomKind { resource, subresources, revision, definition, at, storage });

impl CustomKind {
    /// The kinds of a definition's served versions, the preferred one first. None if no version
    /// is stored, as a definition that was not checked may have it.
    pub fn served(definition: &Arc<Definition>, revision: i64) -> Vec<Arc<Self>> {
        let versions = &definition.versions;
        let Some(storage) = versions.iter().position(|version| version.storage) else {
            return Vec::new();
        };
        let place = |name: &str| versions.iter().position(|version| *version.name == *name);
        let served = definition.served();
        let places = served.iter().filter_map(|version| place(&version.name));
        places.map(|at| Arc::new(Self::new(definition, revision, at, storage))).collect()
    }

    /// The kind of the version that is stored, served or not.
    pub fn stored_of(definition: &Arc<Definition>, revision: i64) -> Option<Arc<Self>> {
        let storage = definition.versions.iter().position(|version| version.storage)?;
        Some(Arc::new(Self::new(definition, revision, storage, storage)))
    }

    fn new(definition: &Arc<Definition>, revision: i64, at: usize, storage: usize) -> Self {
        let (version, names) = (&definition.versions[at], &definition.names);
        let subresources: &[&str] = match (version.has_status, version.scale.is_some()) {
            (true, true) => &["status", "scale"],
            (true, false) => &["status"],
            (false, true) => &["scale"],
            (false, false) => &[],
        };
        let resource = Resource {
            group: names.group.to_string().into(),
            version: version.name.to_string().into(),
            plural: names.plural.to_string().into(),
        };
        Self { resource, subresources, revision, definition: definition.clone(), at, storage }
    }

    /// The kinds of all versions of the CRD, served or not.
    pub fn all_versions(&self) -> impl Iterator<Item = Arc<Self>> {
        let kind = |at| Arc::new(Self::new(&self.definition, self.revision, at, self.storage));
        (0..self.definition.versions.len()).map(kind)
    }

    pub fn version(&self) -> &Version {
        &self.definition.versions[self.at]
    }

    pub fn names(&self) -> &Names {
        &self.definition.names
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    pub(crate) fn scale(&self) -> Result<&Scale, Status> {
        let message = "the server could not find the requested resource";
        self.version().scale.as_ref().ok_or_else(|| Status::new(reason::NOT_FOUND, message))
    }

    /// See `KindRef::stored`.
    pub(crate) fn stored(&self, object: &Value) -> Option<Value> {
        if self.at == self.storage {
            return None;
        }
        let mut stored = object.clone();
        self.storage_version().convert(&mut stored);
        Some(stored)
    }

    /// An object of the store, whenever and in whatever version it was written, as this version
    /// shows it. Returns whether it would be stored otherwise today.
    pub fn present(&self, stored: &mut Value) -> bool {
        let before = stored.clone();
        self.storage_version().present(stored);
        let outdated = *stored != before;
        if self.at != self.storage {
            self.version().present(stored);
        }
        outdated
    }

    pub fn storage_version(&self) -> &Version {
        &self.definition.versions[self.storage]
    }
}
