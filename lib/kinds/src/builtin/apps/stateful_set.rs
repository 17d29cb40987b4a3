//! StatefulSets.

use serde_json::{Value, json};

use crate::builtin::core::persistent_volume_claim::{PERSISTENT_VOLUME_CLAIM, claim_spec};
use crate::builtin::shared::enums::UPDATE_STRATEGY;
use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::builtin::shared::names::dns_label;
use crate::builtin::shared::pod_spec::POD_TEMPLATE_SPEC;
use crate::builtin::shared::pod_spec::defaults::template;
use crate::builtin::shared::replica_status::{self, OF_ALL};
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::builtin::shared::workload::{at_most_all, common, count_or_percent};
use crate::columns::{Column, Columns, age, containers, count, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::STATEFUL_SETS,
    kind: "StatefulSet",
    singular: "statefulset",
    short_names: &["sts"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status", "scale"],
    fields: &STATEFUL_SET,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    // It is the beginning of host names.
    name: NameRule::Label,
    has_status: true,
    first_status: || json!({"availableReplicas": 0, "replicas": 0}),
    has_generation: true,
    validate,
    validate_change,
    validate_status,
    spec_warnings: warnings::of_template,
    ..Rules::DEFAULT
};

tables! {
    /// Runs numbered pods that keep their names and volumes when they are replaced.
    static STATEFUL_SET = "StatefulSet" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &STATEFUL_SET_SPEC).or_empty(),
        3: object("status", &STATEFUL_SET_STATUS).or_empty(),
    }

    /// The pod template, replica count, storage and ordering of a StatefulSet.
    static STATEFUL_SET_SPEC = "StatefulSetSpec" {
        /// Desired number of pods. Defaults to 1.
        1: int32("replicas").pointer().or_int(1),
        /// Selects the pods that belong to this workload. Must match the template's labels.
        /// Immutable.
        2: object("selector", &LABEL_SELECTOR).required(),
        /// Template for the pods. A rolling update replaces them from the highest ordinal down.
        3: object("template", &POD_TEMPLATE_SPEC).required().or_empty(),
        /// Templates for claims that each pod gets for itself. A replacement pod reuses its
        /// predecessor's claims.
        4: objects("volumeClaimTemplates", &PERSISTENT_VOLUME_CLAIM),
        /// Headless Service under which each pod gets the DNS name POD.SERVICE.
        5: string("serviceName").always(),
        /// OrderedReady (default) scales one pod at a time and waits for each. Parallel creates and
        /// deletes pods without waiting.
        6: text("podManagementPolicy", "PodManagementPolicyType")
            .one_of(&POD_MANAGEMENT_POLICY)
            .or("OrderedReady"),
        /// How pods are replaced when the template changes.
        7: object("updateStrategy", &STATEFUL_SET_UPDATE_STRATEGY).or_empty(),
        /// Number of old revisions to keep for rollback. Defaults to 10.
        8: int32("revisionHistoryLimit").pointer().or_int(10),
        /// Seconds that a new pod must stay ready before it counts as available. Defaults to 0.
        9: int32("minReadySeconds"),
        /// Whether claims are deleted when the StatefulSet is deleted or scaled down.
        10: object("persistentVolumeClaimRetentionPolicy", &CLAIM_RETENTION_POLICY).or_empty(),
        /// How the pods are numbered.
        11: object("ordinals", &STATEFUL_SET_ORDINALS),
    }

    // Its defaults depend on each other: see `defaults`.
    /// How pods are replaced when the template changes.
    static STATEFUL_SET_UPDATE_STRATEGY = "StatefulSetUpdateStrategy" {
        /// RollingUpdate (default) replaces pods automatically. OnDelete replaces a pod only after
        /// you delete it.
        1: text("type", "StatefulSetUpdateStrategyType").one_of(&UPDATE_STRATEGY),
        /// Settings for type RollingUpdate.
        2: object("rollingUpdate", &ROLLING_UPDATE_STATEFUL_SET).pointer(),
    }

    /// Settings for a rolling update of a StatefulSet.
    static ROLLING_UPDATE_STATEFUL_SET = "RollingUpdateStatefulSetStrategy" {
        /// Number of pods, counted from the lowest ordinal, that stay at the old revision. Defaults
        /// to 0.
        1: int32("partition").pointer().or_int(0),
        /// How many pods can be unavailable during the update, as a number or a percentage.
        /// Defaults to 1.
        2: int_or_string("maxUnavailable"),
    }

    /// What happens to the claims created from volumeClaimTemplates.
    static CLAIM_RETENTION_POLICY = "StatefulSetPersistentVolumeClaimRetentionPolicy" {
        /// Retain (default) or Delete the claims when the StatefulSet is deleted.
        1: text("whenDeleted", "PersistentVolumeClaimRetentionPolicyType").or("Retain"),
        /// Retain (default) or Delete the claims of pods that a scale-down removes.
        2: text("whenScaled", "PersistentVolumeClaimRetentionPolicyType").or("Retain"),
    }

    /// How the pods of a StatefulSet are numbered.
    static STATEFUL_SET_ORDINALS = "StatefulSetOrdinals" {
        /// Ordinal of the first pod. Defaults to 0.
        1: int32("start").required().or_int(0),
    }

    /// Pod counts and conditions, as last observed by the controller.
    static STATEFUL_SET_STATUS = "StatefulSetStatus" {
        /// The metadata.generation that this status was computed from.
        1: int64("observedGeneration"),
        /// Number of pods that currently exist.
        2: int32("replicas").required().or_int(0),
        /// Number of pods that are ready.
        3: int32("readyReplicas"),
        /// Number of pods at currentRevision.
        4: int32("currentReplicas"),
        /// Number of pods created from the current template.
        5: int32("updatedReplicas"),
        /// ControllerRevision of the pods that have not been updated yet.
        6: string("currentRevision"),
        /// ControllerRevision of the current template.
        7: string("updateRevision"),
        /// Counter that the controller adds to the template's hash to resolve name collisions
        /// between revisions.
        9: int32("collisionCount").pointer(),
        /// Conditions of the workload.
        10: objects("conditions", &STATEFUL_SET_CONDITION).keyed(&["type"]).merge("type"),
        /// Number of pods that have been ready for at least minReadySeconds.
        11: int32("availableReplicas").required().or_int(0),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static STATEFUL_SET_CONDITION = "StatefulSetCondition" {
        /// Name of the condition.
        1: text("type", "StatefulSetConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition's status last changed.
        3: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        4: string("reason"),
        /// Explanation of the status, for people to read.
        5: string("message"),
    }
}

const POD_MANAGEMENT_POLICY: &[&str] = &["OrderedReady", "Parallel"];

fn defaults(set: &mut Value) {
    template(set);
    let strategy = &mut set["spec"]["updateStrategy"];
    // A type that is said without its parameters stays without them.
    if strategy["type"].as_str().is_none_or(str::is_empty) {
        strategy["type"] = json!("RollingUpdate");
        if strategy["rollingUpdate"].is_null() {
            strategy["rollingUpdate"] = json!({"partition": 0});
        }
    }
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let counts = [
        "replicas",
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
        "observedGeneration",
        "collisionCount",
    ];
    let parts = [
        ("readyReplicas", "replicas", OF_ALL),
        ("currentReplicas", "replicas", OF_ALL),
        ("updatedReplicas", "replicas", OF_ALL),
        ("availableReplicas", "replicas", OF_ALL),
        ("availableReplicas", "readyReplicas", "cannot be greater than status.readyReplicas"),
    ];
    replica_status::validate(new, old, &counts, &parts)
}

fn validate(set: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&set["spec"], root.field("spec"));
    let policy = text(spec, "podManagementPolicy");
    if !POD_MANAGEMENT_POLICY.contains(&policy) {
        let why = "must be 'OrderedReady' or 'Parallel'";
        errors.invalid(&path.field("podManagementPolicy"), policy, why);
    }
    strategy(&mut errors, &path.field("updateStrategy"), &spec["updateStrategy"]);
    let retention = path.field("persistentVolumeClaimRetentionPolicy");
    for key in ["whenDeleted", "whenScaled"] {
        let policy = text(&spec["persistentVolumeClaimRetentionPolicy"], key);
        errors.one_of(&retention.field(key), policy, &["Retain", "Delete"]);
    }
    let claims = path.field("volumeClaimTemplates");
    for (at, claim) in list(spec, "volumeClaimTemplates").iter().enumerate() {
        claim_spec(&mut errors, &claims.index(at).field("spec"), &claim["spec"]);
    }
    if let Some(start) = number(&spec["ordinals"], "start") {
        errors.non_negative(&path.field("ordinals").field("start"), start);
    }
    let service = text(spec, "serviceName");
    if !service.is_empty() {
        errors.faults(&path.field("serviceName"), service, dns_label(service));
    }
    common(&mut errors, &path, &as_pods_get_it(spec), "statefulset", "StatefulSet");
    errors.into_vec()
}

/// The template as the controller completes it: names are each pod's own, and each claim is a
/// volume that containers may mount.
fn as_pods_get_it(spec: &Value) -> Value {
    let mut spec = spec.clone();
    let claims = list(&spec, "volumeClaimTemplates");
    let names: Vec<String> =
        claims.iter().map(|claim| text(&claim["metadata"], "name").to_owned()).collect();
    let Some(pod) = spec.pointer_mut("/template/spec").and_then(Value::as_object_mut) else {
        return spec;
    };
    pod.remove("hostname");
    pod.remove("subdomain");
    if !names.is_empty() {
        let claim =
            |name: &String| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let mut volumes: Vec<Value> = names.iter().map(claim).collect();
        let given = pod.get("volumes").and_then(Value::as_array).into_iter().flatten();
        let others = given.filter(|v| !names.iter().any(|name| name == text(v, "name")));
        volumes.extend(others.cloned());
        pod.insert("volumes".to_owned(), Value::Array(volumes));
    }
    spec
}

fn strategy(errors: &mut Errors, path: &Path<'_>, strategy: &Value) {
    let rolling_path = path.field("rollingUpdate");
    match (text(strategy, "type"), strategy.get("rollingUpdate")) {
        ("OnDelete" | "RollingUpdate", None) => {}
        ("OnDelete", Some(rolling)) => {
            let why = "only allowed for updateStrategy 'RollingUpdate'";
            errors.invalid(&rolling_path, rolling.clone(), why);
        }
        ("RollingUpdate", Some(rolling)) => {
            let partition = number(rolling, "partition").unwrap_or(0);
            errors.non_negative(&rolling_path.field("partition"), partition);
            let Some(unavailable) = rolling.get("maxUnavailable") else { return };
            let path = rolling_path.field("maxUnavailable");
            if count_or_percent(errors, &path, unavailable) == 0 {
                errors.invalid(&path, unavailable.clone(), "cannot be 0");
            }
            at_most_all(errors, &path, unavailable);
        }
        _ => errors.invalid(path, strategy.clone(), "must be 'RollingUpdate' or 'OnDelete'"),
    }
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    for key in ["selector", "volumeClaimTemplates", "serviceName", "podManagementPolicy"] {
        errors.immutable(&path.field(key), new["spec"].get(key), old["spec"].get(key));
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Ready", "Number of the pod with ready state"),
        Column::AGE,
        Column::CONTAINERS,
        Column::IMAGES,
    ],
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        vec![
            name(o),
            format!("{}/{}", count(&status["readyReplicas"]), count(&spec["replicas"])).into(),
            age(o, now),
            containers(&spec["template"], "name"),
            containers(&spec["template"], "image"),
        ]
    },
};
