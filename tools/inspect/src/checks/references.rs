//! References to objects and keys that do not exist, and slips in names and units.

use serde_json::{Value, json};
use skiff_proto::resource::{CONFIG_MAPS, SECRETS};
use skiff_proto::{Quantity, Resource};

use super::{Cause, Facts, Finding};
use crate::fields::{containers, items, name, namespace, text};
use crate::snapshot::Filter;

const MAX_NAMES: usize = 12;

/// True for different names that a typo, the case, a separator or an added word would explain.
pub fn is_similar(one: &str, other: &str) -> bool {
    let plain = |name: &str| -> Vec<u8> {
        name.to_ascii_lowercase().bytes().filter(u8::is_ascii_alphanumeric).collect()
    };
    let (a, b) = (plain(one), plain(other));
    let (shorter, longer) = (a.len().min(b.len()), a.len().max(b.len()));
    let start = a.iter().zip(&b).take_while(|(x, y)| x == y).count();
    let end = a.iter().rev().zip(b.iter().rev()).take_while(|(x, y)| x == y).count();
    let differing = longer - (start + end).min(shorter);
    let is_part = shorter >= 3 && start.max(end) == shorter;
    let is_swap =
        differing == 2 && shorter == longer && (a[start], a[start + 1]) == (b[start + 1], b[start]);
    one != other && (is_part || is_swap || differing <= (longer / 3).min(2))
}

pub fn join<T: ToString>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter().map(|name| name.to_string());
    let first = names.by_ref().take(MAX_NAMES).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 if first.is_empty() => "none".to_owned(),
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Stands for an object that was not read.
pub fn stub(resource: &Resource, kind: &str, namespace: &str, name: &str) -> Value {
    json!({"apiVersion": resource.api_version(), "kind": kind, "metadata": {"namespace": namespace, "name": name}})
}

/// The finding about an object that is known not to exist. Its evidence names what may be meant.
pub fn missing(
    facts: Facts<'_>,
    resource: &Resource,
    kind: &str,
    here: &str,
    wanted: &str,
) -> Option<Finding> {
    if facts.get(resource, here, wanted)?.is_some() {
        return None;
    }
    let names = facts.quiet().each(resource, here).map(name);
    let similar = names.clone().filter(|other| is_similar(other, wanted)).take(3);
    let mut hints: Vec<_> =
        similar.map(|other| format!("{kind} {other} has a similar name.")).collect();
    hints.extend(namesakes(facts, resource, here, wanted));
    if kind.ends_with("Class") && names.len() > 0 {
        hints.push(format!("The cluster has: {}.", join(names)));
    }
    let finding = Cause::Missing.at(&stub(resource, kind, here, wanted), "does not exist");
    Some(finding.evidence(hints).fix(format!("Create the {kind}, or correct the reference to it.")))
}

/// One sentence for each of up to three other namespaces that have an object of this name.
pub fn namesakes(facts: Facts<'_>, resource: &Resource, here: &str, wanted: &str) -> Vec<String> {
    let everywhere =
        facts.quiet().load(resource, "", Filter::Field("metadata.name", wanted.into()));
    let all = everywhere.into_iter().flat_map(|all| all.list(resource, ""));
    let others = all.filter(|other| name(other) == wanted && namespace(other) != here).take(3);
    others
        .map(|other| format!("It exists in the namespace {}, but not in {here}.", namespace(other)))
        .collect()
}

/// `source` names a ConfigMap or a Secret.
fn check(
    facts: Facts<'_>,
    here: &str,
    field: &str,
    source: &Value,
    keys: &[&str],
) -> Option<Finding> {
    let (resource, kind) =
        if field.starts_with("secret") { (SECRETS, "Secret") } else { (CONFIG_MAPS, "ConfigMap") };
    let wanted = source["name"].as_str().or(source["secretName"].as_str());
    let wanted = wanted.filter(|_| source["optional"] != true)?;
    let Some(object) = facts.get(&resource, here, wanted)? else {
        let (other, is) =
            if resource == SECRETS { (CONFIG_MAPS, "ConfigMap") } else { (SECRETS, "Secret") };
        let hint =
            facts.quiet().find(&other, here, wanted).map(|_| format!("A {is} has this name."));
        return Some(missing(facts, &resource, kind, here, wanted)?.evidence(hint));
    };
    facts.checked("ConfigMaps and Secrets");
    let maps = ["data", "binaryData"].into_iter().filter_map(|field| object[field].as_object());
    let has = maps.flat_map(|map| map.keys());
    let key = keys.iter().find(|key| !key.is_empty() && !has.clone().any(|has| has == **key))?;
    let hint = match has.clone().find(|has| is_similar(has, key)) {
        Some(similar) => format!("It has the similar key {similar}."),
        None => format!("Its keys are: {}.", join(has)),
    };
    let finding = Cause::MissingKey.at(object, format!("has no key {key}")).evidence([hint]);
    Some(finding.fix("Add the key, or correct the reference to it."))
}

pub fn of_environment(facts: Facts<'_>, here: &str, container: &Value) -> Vec<Finding> {
    let single = items(&container["env"]).iter().map(|variable| &variable["valueFrom"]);
    let sources = single.chain(items(&container["envFrom"])).filter_map(Value::as_object).flatten();
    sources
        .filter_map(|(field, source)| check(facts, here, field, source, &[text(source, &["key"])]))
        .collect()
}

/// The kubelet ignores a volume that no container mounts.
pub fn of_volumes(facts: Facts<'_>, here: &str, spec: &Value) -> Vec<Finding> {
    let mut found = Vec::new();
    for volume in items(&spec["volumes"]) {
        let mounts = containers(spec).flat_map(|container| items(&container["volumeMounts"]));
        let mounts = mounts.filter(|mount| mount["name"] == volume["name"]);
        let paths: Vec<_> = mounts.map(|mount| text(mount, &["subPath"])).collect();
        let sources = items(&volume["projected"]["sources"]).iter().chain([volume]);
        for (field, source) in
            sources.flat_map(|of| ["configMap", "secret"].map(|field| (field, &of[field])))
        {
            let mut keys: Vec<_> =
                items(&source["items"]).iter().map(|item| text(item, &["key"])).collect();
            // A subPath that is not a key is mounted as an empty directory.
            if keys.is_empty() && volume[field].is_object() {
                keys.extend(paths.iter().map(|path| path.trim_start_matches("./")));
            }
            found.extend(paths.first().and_then(|_| check(facts, here, field, source, &keys)));
        }
    }
    found
}

pub fn of_pod(facts: Facts<'_>, here: &str, spec: &Value) -> Vec<Finding> {
    let variables = containers(spec).flat_map(|container| of_environment(facts, here, container));
    variables.chain(of_volumes(facts, here, spec)).collect()
}

/// A limit such as `memory: 128m` or `memory: 128`, with which no container can run.
pub fn unit_slip(object: &Value, spec: &Value) -> Option<Finding> {
    let mut limits = containers(spec)
        .chain([spec])
        .filter_map(|of| of["resources"]["limits"].as_object())
        .flatten();
    limits.find_map(|(resource, limit)| {
        let limit = limit.as_str().filter(|_| resource == "memory" || resource == "ephemeral-storage")?;
        Quantity::parse(limit).filter(|bytes| (1..100_000).contains(&bytes.value()))?;
        let digits = limit.trim_end_matches(char::is_alphabetic);
        Some(
            Cause::UnitSlip
                .at(object, format!("has the {resource} limit {limit}, which is too small to run"))
                .evidence(["A number without a suffix is in bytes, and the suffix m means thousandths of a byte."])
                .fix(format!("Write {digits}Mi for mebibytes.")),
        )
    })
}
