//! Whose Ingresses are served here.

use std::collections::BTreeSet;

use skiff_proto::ObjectKey;
pub use skiff_proto::model::{INGRESS_CLASS as CLASS_NAME, INGRESS_CONTROLLER as CONTROLLER};
use skiff_proto::model::{Ingress, IngressClass};

use crate::told::Told;

pub const DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// How classes were named before `ingressClassName`; still widely used.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Classes {
    ours: BTreeSet<String>,
    others: BTreeSet<String>,
    /// Whether one of ours is for Ingresses that name none.
    is_default: bool,
}

impl Classes {
    pub fn new<'c>(all: impl IntoIterator<Item = &'c IngressClass>) -> Self {
        let mut classes = Self::default();
        for class in all {
            let name = class.metadata.name.clone();
            if class.spec.controller == CONTROLLER {
                let default = class.metadata.annotations.get(DEFAULT_CLASS_ANNOTATION);
                classes.is_default |= default.is_some_and(|value| value == "true");
                classes.ours.insert(name);
            } else {
                classes.others.insert(name);
            }
        }
        classes
    }

    pub fn serves(&self, ingress: &Ingress) -> bool {
        let annotation = ingress.metadata.annotations.get(CLASS_ANNOTATION);
        match (&ingress.spec.ingress_class_name, annotation) {
            (Some(name), _) => self.ours.contains(name),
            (None, Some(name)) => name == CLASS_NAME || self.ours.contains(name),
            (None, None) => self.is_default,
        }
    }

    /// That an Ingress is not served, since its class is not there.
    pub(super) fn missing(&self, ingress: &Ingress) -> Option<Told> {
        let is_there = |name: &String| self.ours.contains(name) || self.others.contains(name);
        let annotation = ingress.metadata.annotations.get(CLASS_ANNOTATION);
        let name = ingress.spec.ingress_class_name.as_ref().or(annotation);
        let name = name.filter(|name| !is_there(name))?;
        // Ours is made at the first start, a moment later.
        if name == CLASS_NAME {
            return None;
        }
        let message = format!(
            "there is no IngressClass {name:?}, so the Ingress is not served: set ingressClassName to {CLASS_NAME:?}, or create the missing IngressClass with the controller {CONTROLLER}"
        );
        let ingress = ObjectKey::new(&*ingress.metadata.namespace, &*ingress.metadata.name);
        Some(Told { ingress, reason: "IngressClassNotFound", message })
    }
}
