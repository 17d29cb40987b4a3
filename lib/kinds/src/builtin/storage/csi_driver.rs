//! CSIDrivers: what a storage driver wants of the cluster.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::subdomain;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, flag, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CSI_DRIVERS,
    kind: "CSIDriver",
    singular: "csidriver",
    namespaced: false,
    fields: &CSI_DRIVER,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, validate_change, warnings, ..Rules::DEFAULT };

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let requests = list(&new["spec"], "tokenRequests");
    let applies = !requests.is_empty()
        && new["spec"]["serviceAccountTokenInSecrets"].is_null()
        && old.is_none_or(|old| list(&old["spec"], "tokenRequests") != requests);
    let text = "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true \
                to prevent possible logging of tokens in volume attributes";
    Vec::from_iter(applies.then(|| text.to_owned()))
}

tables! {
    /// Describes how the cluster interacts with the CSI driver of the same name.
    static CSI_DRIVER = "CSIDriver" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &CSI_DRIVER_SPEC).or_empty(),
    }

    /// The features and requirements of a CSI driver.
    static CSI_DRIVER_SPEC = "CSIDriverSpec" {
        /// Whether volumes must be attached to a node before they are mounted. Defaults to true.
        1: boolean("attachRequired").pointer().or_bool(true),
        /// Pass the pod's name, namespace, UID and service account to the driver on mount.
        2: boolean("podInfoOnMount").pointer().or_bool(false),
        /// Persistent (default) for PersistentVolumes, Ephemeral for inline volumes, or both.
        3: texts("volumeLifecycleModes", "VolumeLifecycleMode").set(),
        /// Whether the scheduler checks the driver's CSIStorageCapacity objects for free space.
        4: boolean("storageCapacity").pointer().or_bool(false),
        /// When a pod's fsGroup is applied: File (always), None (never) or ReadWriteOnceWithFSType
        /// (default, only to ReadWriteOnce volumes with an fsType).
        5: text("fsGroupPolicy", "FSGroupPolicy").pointer().or("ReadWriteOnceWithFSType"),
        /// Service account tokens of the pod to pass to the driver on mount.
        6: objects("tokenRequests", &TOKEN_REQUEST),
        /// Call NodePublishVolume periodically, so that the driver can refresh a mounted volume.
        7: boolean("requiresRepublish").pointer().or_bool(false),
        /// Whether the driver supports SELinux context mount options. Ignored by skiff.
        8: boolean("seLinuxMount").pointer().or_bool(false),
        /// Seconds between refreshes of a node's volume limit.
        9: int64("nodeAllocatableUpdatePeriodSeconds").pointer(),
        /// Pass tokens to the driver as secrets instead of in the volume context.
        10: boolean("serviceAccountTokenInSecrets").pointer(),
        /// Keep the driver's pods off nodes where it is not registered. Ignored by skiff.
        11: boolean("preventPodSchedulingIfMissing").pointer(),
    }

    /// A service account token for a CSI driver.
    static TOKEN_REQUEST = "TokenRequest" {
        /// Audience of the token. Empty means the API server.
        1: string("audience").required(),
        /// Lifetime of the token in seconds.
        2: int64("expirationSeconds").pointer(),
    }
}

pub(crate) const DRIVER_NAME_MAX: usize = 63;
const TOKEN_SECONDS_MIN: i64 = 600;

pub(crate) fn driver_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        errors.required(path, "");
    }
    if name.len() > DRIVER_NAME_MAX {
        errors.too_long(path, DRIVER_NAME_MAX);
    }
    errors.faults(path, name, subdomain(&name.to_lowercase()));
}

/// Drivers of before have volumes that outlive pods alone.
fn defaults(driver: &mut Value) {
    let Some(spec) = driver.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let modes = spec.get("volumeLifecycleModes").and_then(Value::as_array);
    if modes.is_none_or(Vec::is_empty) {
        spec.insert("volumeLifecycleModes".to_owned(), json!(["Persistent"]));
    }
}

fn validate(driver: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&driver["spec"], root.field("spec"));
    let name = text(&driver["metadata"], "name");
    driver_name(&mut errors, &root.field("metadata").field("name"), name);
    let policies = ["File", "None", "ReadWriteOnceWithFSType"];
    errors.one_of(&path.field("fsGroupPolicy"), text(spec, "fsGroupPolicy"), &policies);
    for mode in list(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str) {
        errors.one_of(&path.field("volumeLifecycleModes"), mode, &["Ephemeral", "Persistent"]);
    }
    let key = "nodeAllocatableUpdatePeriodSeconds";
    if let Some(seconds) = number(spec, key).filter(|seconds| *seconds < 10) {
        errors.invalid(&path.field(key), seconds, "must be greater than or equal to 10 seconds");
    }
    let key = "serviceAccountTokenInSecrets";
    if spec[key].is_boolean() && list(spec, "tokenRequests").is_empty() {
        let why = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
        errors.invalid(&path.field(key), spec[key].clone(), why);
    }
    let (mut audiences, path) = (BTreeSet::new(), path.field("tokenRequests"));
    for (at, token) in list(spec, "tokenRequests").iter().enumerate() {
        let (here, audience) = (path.index(at), text(token, "audience"));
        if !audiences.insert(audience) {
            errors.duplicate(&here.field("audience"), audience);
        }
        if let Some(seconds) = number(token, "expirationSeconds") {
            let here = here.field("expirationSeconds");
            if seconds < TOKEN_SECONDS_MIN {
                errors.invalid(&here, seconds, "may not specify a duration less than 10 minutes");
            } else if seconds > i64::from(u32::MAX) + 1 {
                errors.invalid(
                    &here,
                    seconds,
                    "may not specify a duration larger than 2^32 seconds",
                );
            }
        }
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    for key in ["attachRequired", "volumeLifecycleModes"] {
        errors.immutable(&path.field(key), new["spec"].get(key), old["spec"].get(key));
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column {
            kind: "boolean",
            ..Column::text("AttachRequired", "Whether a volume is attached before it is mounted.")
        },
        Column {
            kind: "boolean",
            ..Column::text("PodInfoOnMount", "Whether mounts include pod information.")
        },
        Column {
            kind: "boolean",
            ..Column::text(
                "StorageCapacity",
                "Whether pods are placed by the room that it reports.",
            )
        },
        Column::text("TokenRequests", "Audiences of the tokens that the driver gets."),
        Column {
            kind: "boolean",
            ..Column::text("RequiresRepublish", "Whether volumes are republished periodically.")
        },
        Column::text("Modes", "Supported volume lifecycle modes."),
        Column::AGE,
    ],
    cells: |o, now| {
        let spec = &o["spec"];
        let audiences = list(spec, "tokenRequests").iter().map(|token| text(token, "audience"));
        let audiences = audiences.collect::<Vec<_>>().join(",");
        let modes = list(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str);
        vec![
            name(o),
            (spec["attachRequired"] != false).into(),
            flag(spec, "podInfoOnMount").into(),
            flag(spec, "storageCapacity").into(),
            if audiences.is_empty() { "<unset>".into() } else { audiences.into() },
            flag(spec, "requiresRepublish").into(),
            modes.collect::<Vec<_>>().join(",").into(),
            age(o, now),
        ]
    },
};
