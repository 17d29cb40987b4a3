//! The served kinds: the built-in ones, the Gateway API's, and those of established CRDs. A
//! catalog is immutable, and a change returns a new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use skiff_proto::Resource;

use crate::custom::{CustomKind, Definition, gateway};
use crate::{KindRef, find, kinds};

#[derive(Debug, Clone)]
pub struct Catalog {
    /// By group and plural.
    custom: BTreeMap<Box<str>, BTreeMap<Box<str>, Served>>,
}

/// The kinds of one definition.
#[derive(Debug, Clone)]
pub struct Served {
    /// The preferred version first.
    kinds: Arc<[Arc<CustomKind>]>,
    /// The version that is stored, served or not.
    pub storage: Option<Arc<CustomKind>>,
}

impl Default for Catalog {
    /// The kinds of a cluster without CRDs.
    fn default() -> Self {
        let mut catalog = Self { custom: BTreeMap::new() };
        gateway::definitions().iter().for_each(|definition| catalog.insert(definition, 0));
        catalog
    }
}

impl Catalog {
    /// The kind of a resource; an empty version means the preferred one.
    pub fn find(&self, resource: &Resource) -> Option<KindRef> {
        let Resource { group, version, plural } = resource;
        if let Some(kind) = find(group, version, plural) {
            return Some(KindRef::Builtin(kind));
        }
        let kinds = &self.get(group, plural)?.kinds;
        let kind = kinds.iter().find(|k| version.is_empty() || k.resource.version == *version)?;
        Some(KindRef::Custom(kind.clone()))
    }

    /// The custom kinds of a group and plural.
    pub fn get(&self, group: &str, plural: &str) -> Option<&Served> {
        self.custom.get(group)?.get(plural)
    }

    /// All kinds in discovery order.
    pub fn kinds(&self) -> impl Iterator<Item = KindRef> {
        let custom = self.custom.values().flat_map(|group| group.values());
        let custom = custom.flat_map(|served| served.kinds.iter().cloned().map(KindRef::Custom));
        kinds().iter().copied().map(KindRef::Builtin).chain(custom)
    }

    /// With an established definition, in place of what it was before.
    pub fn with(&self, definition: &Arc<Definition>, revision: i64) -> Self {
        let mut catalog = self.clone();
        catalog.insert(definition, revision);
        catalog
    }

    fn insert(&mut self, definition: &Arc<Definition>, revision: i64) {
        let served = Served {
            kinds: CustomKind::served(definition, revision).into(),
            storage: CustomKind::stored_of(definition, revision),
        };
        let names = &definition.names;
        self.custom.entry(names.group.clone()).or_default().insert(names.plural.clone(), served);
    }

    /// Removes the kinds of a CRD. If it replaced a built-in definition, that one is served again.
    pub fn without(&self, group: &str, plural: &str) -> Self {
        let mut built_in = gateway::definitions().iter();
        if let Some(definition) =
            built_in.find(|known| *known.names.group == *group && *known.names.plural == *plural)
        {
            // Watch caches order definitions by revision. This one is above the CRD's, and not
            // above the write that removed the CRD.
            let replaced = self.get(group, plural).and_then(|served| served.storage.as_ref());
            return self.with(definition, replaced.map_or(0, |kind| kind.revision + 1));
        }
        let mut catalog = self.clone();
        if let Some(kinds) = catalog.custom.get_mut(group) {
            kinds.remove(plural);
        }
        catalog.custom.retain(|_, kinds| !kinds.is_empty());
        catalog
    }
}
