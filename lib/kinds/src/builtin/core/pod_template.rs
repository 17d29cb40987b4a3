//! PodTemplates: pods to be, kept by themselves. Controllers have templates of their own.

use serde_json::Value;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::defaults::pod_template;
use crate::builtin::shared::pod_spec::{self, POD_TEMPLATE_SPEC};
use crate::builtin::shared::workload::template_meta;
use crate::columns::{Column, Columns, containers, name, pairs};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::Errors;
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::POD_TEMPLATES,
    kind: "PodTemplate",
    singular: "podtemplate",
    namespaced: true,
    fields: &POD_TEMPLATE,
    columns: &COLUMNS,
    defaults: pod_template,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { has_generation: true, validate, ..Rules::DEFAULT };

tables! {
    /// A pod template stored as an object of its own.
    static POD_TEMPLATE = "PodTemplate" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Metadata and spec for pods created from this template.
        2: object("template", &POD_TEMPLATE_SPEC).or_empty(),
    }
}

/// A PodTemplate, which may be of pods that end.
fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (template, path) = (&object["template"], root.field("template"));
    template_meta(&mut errors, &path, template);
    pod_spec::validate(&mut errors, &path.field("spec"), &template["spec"], None);
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Containers", "Names of each container in the template."),
        Column::text("Images", "Images referenced by each container in the template."),
        Column::text("Pod Labels", "The labels for the pod template."),
    ],
    cells: |o, _| {
        let template = &o["template"];
        vec![
            name(o),
            containers(template, "name"),
            containers(template, "image"),
            pairs(&template["metadata"]["labels"]).into(),
        ]
    },
};
