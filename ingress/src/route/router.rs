//! Keeps the route table current, object by object: a change costs what it touches.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use skiff_kit::panics;
use skiff_proto::ObjectKey;
use skiff_proto::endpoints::Location;
use skiff_proto::model::Ingress;

use super::reader::Reader;
use super::{Claim, Classes, RouteTable, host};
use crate::annotations::Policy;
use crate::claims::Claims;
use crate::intern::Interner;
use crate::metrics::Metrics;
use crate::pattern::{End, Pattern};
use crate::settings::Settings;
use crate::target::{Services, Targets};
use crate::told::{Found, Told};

#[derive(Debug, Default)]
pub struct Router {
    classes: Classes,
    /// Of Ingresses without annotations, as the settings have it.
    pub(super) plain: Arc<Policy>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) targets: Targets,
    /// By text: many Ingresses have the same few, and each takes some ten thousand bytes.
    pub(super) patterns: Interner<(String, End), Pattern>,
    claims: Claims<Claim>,
    /// Hosts whose claims are others than in `table`.
    touched: HashSet<Arc<str>>,
    table: RouteTable,
    told: (Found<Arc<ObjectKey>>, Found<Arc<str>>),
}

impl Router {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        let table = RouteTable { others: metrics.others.clone(), ..RouteTable::default() };
        Self { metrics, table, ..Self::default() }
    }

    /// Whether all Ingresses are to be set again.
    pub fn set_classes(&mut self, classes: Classes) -> bool {
        let changed = self.classes != classes;
        self.classes = classes;
        changed
    }

    /// Whether all Ingresses are to be set again.
    pub fn set_settings(&mut self, settings: Arc<Settings>) -> bool {
        let changed = *self.plain != settings.defaults;
        if changed {
            self.plain = Arc::new(settings.defaults.clone());
        }
        self.table.settings = settings;
        changed
    }

    /// Where this ingress is.
    pub fn set_location(&mut self, location: Location, services: &dyn Services) {
        if self.targets.location != location {
            self.targets.location = location;
            self.targets.services().iter().for_each(|key| self.targets.refresh(key, services));
        }
    }

    /// A Service, or one of its slices. Tables that are there already lead to its endpoints at once.
    pub fn set_service(&mut self, key: &ObjectKey, services: &dyn Services) {
        self.targets.refresh(key, services);
    }

    pub fn serves(&self, ingress: &Ingress) -> bool {
        self.classes.serves(ingress)
    }

    /// `None`: it is gone. One that cannot be read costs its own routes and nobody else's.
    pub fn set_ingress(
        &mut self,
        key: &ObjectKey,
        ingress: Option<&Ingress>,
        services: &dyn Services,
    ) {
        let (key, created) =
            (Arc::new(key.clone()), ingress.and_then(|i| i.metadata.creation_timestamp));
        let (mut claims, mut told) = (Vec::new(), Vec::new());
        match ingress {
            Some(ingress) if self.serves(ingress) => {
                let read = panics::catch(|| {
                    panics::drill("ingress", &key);
                    Reader::new(self, key.clone(), ingress, services).read()
                });
                match read {
                    Ok(read) => (claims, told) = read,
                    Err(panicked) => panicked.tell("ingress", &key),
                }
            }
            other => {
                self.metrics.forget(&key);
                told.extend(other.and_then(|ingress| self.classes.missing(ingress)));
            }
        }
        self.touched.extend(self.claims.set(&key, created, claims));
        self.told.0.set(&key, told);
    }

    /// As known from the claims that are there, or a new one.
    pub(super) fn host(&self, key: String) -> Arc<str> {
        self.claims.host(&key).unwrap_or_else(|| key.into())
    }

    /// As all that was set has it.
    pub fn table(&mut self) -> RouteTable {
        for key in std::mem::take(&mut self.touched) {
            let (paths, told) = host::settle(&key, self.claims.of(&key));
            self.table.matcher.set(&key, paths);
            self.told.1.set(&key, told);
        }
        self.table.clone()
    }

    /// What is wrong with the Ingresses.
    pub fn told(&self) -> BTreeSet<Told> {
        self.told.0.all().chain(self.told.1.all()).collect()
    }
}
