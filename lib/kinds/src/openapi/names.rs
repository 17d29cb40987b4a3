//! The names that types have in upstream's documents: `io.k8s.api.core.v1.Pod`.

use std::collections::HashMap;

use crate::Kind;
use crate::builtin::shared::pod_spec::POD_TEMPLATE_SPEC;
use crate::builtin::shared::{meta, selector};
use crate::builtin::storage::storage_class::TOPOLOGY_SELECTOR_TERM;
use crate::field_table::{FieldTable, Shape};
use crate::scale::SCALE;

pub const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
pub const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
pub const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";

/// By the table's address: tables of the same name differ between groups.
pub struct Names(HashMap<usize, String>);

fn address(table: &'static FieldTable) -> usize {
    std::ptr::from_ref(table).addr()
}

impl Names {
    /// Whoever comes first names a type: metadata, then the core group, whose types others use.
    pub fn new() -> Self {
        let mut names = Self(HashMap::new());
        let shared = [&meta::OBJECT_META, &selector::LABEL_SELECTOR, &meta::CONDITION];
        shared.into_iter().for_each(|table| names.add(table, META));
        let core = package("", "v1");
        names.add(&POD_TEMPLATE_SPEC, &core);
        names.add(&TOPOLOGY_SELECTOR_TERM, &core);
        names.add(&SCALE, &package("autoscaling", "v1"));
        let kinds = crate::kinds().iter();
        let (first, others): (Vec<&Kind>, Vec<&Kind>) =
            kinds.partition(|kind| kind.resource.group.is_empty());
        for kind in first.into_iter().chain(others) {
            names.add(kind.fields, &package(&kind.resource.group, &kind.resource.version));
        }
        names
    }

    fn add(&mut self, table: &'static FieldTable, package: &str) {
        if self.0.contains_key(&address(table)) {
            return;
        }
        self.0.insert(address(table), format!("{package}.{}", table.name));
        for field in table.fields {
            if let Shape::Object(below) | Shape::Objects(below) | Shape::ObjectMap(below) =
                field.shape
            {
                self.add(below, package);
            }
        }
    }

    /// Every table that a kind uses has one.
    pub fn of(&self, table: &'static FieldTable) -> &str {
        self.0.get(&address(table)).map_or(table.name, String::as_str)
    }
}

/// What the names of a group's types begin with.
pub fn package(group: &str, version: &str) -> String {
    let package = match group {
        "" => "io.k8s.api.core".to_owned(),
        "apiextensions.k8s.io" => {
            "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions".to_owned()
        }
        // Not of upstream's own: named as a definition's types are.
        "autoscaling.k8s.io" => return custom_package(group, version),
        "apiregistration.k8s.io" => "io.k8s.kube-aggregator.pkg.apis.apiregistration".to_owned(),
        group => format!("io.k8s.api.{}", group.split('.').next().unwrap_or(group)),
    };
    format!("{package}.{version}")
}

/// `com.example.v1`: a custom group backwards.
pub fn custom_package(group: &str, version: &str) -> String {
    let mut labels: Vec<&str> = group.split('.').collect();
    labels.reverse();
    format!("{}.{version}", labels.join("."))
}
