//! Removes the names that may have come from a Secret from the failed lookups of pods.
//!
//! A pod keeps the values that it has read, and the earlier values of a Secret are stored nowhere.
//! So a name is compared with a Secret only if that was last written before the pod was created.
//! After any later write, or a deletion, every name may be one of its values.

use std::collections::BTreeMap;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use skiff_proto::Status;
use skiff_proto::model::{ConfigMap, FailedLookup, Pod, Referenced, Secret, references};
use skiff_proto::resource::{CONFIG_MAPS, PODS, SECRETS};
use skiff_store::kv::{KeyRange, RangeRequest};

use crate::storage::{ObjectRef, Storage, error, key};

/// A shorter text occurs within a name by chance.
const MIN_PART_BYTES: usize = 6;
/// A pod's creation time and a lookup's age are whole seconds, and a node learns of a pod late.
const AGE_MARGIN_SECONDS: u64 = 3;

/// What a pod can have read. All texts are in lower case.
#[derive(Default)]
struct Inputs {
    secrets: Vec<SecretInput>,
    /// The commands, arguments and variables in its spec, and the values of its ConfigMaps.
    public: Vec<String>,
}

struct SecretInput {
    name: String,
    /// The present values, by key.
    values: BTreeMap<String, String>,
    /// The pod may have read other values.
    has_changed: bool,
}

/// Keeps the lookups of the pods that exist now, without the names from their Secrets. The nodes
/// measured the ages after `requested`, and the caches must be fresher than the lookups.
pub async fn redact(
    storage: &Storage,
    lookups: Vec<FailedLookup>,
    requested: SystemTime,
) -> Result<Vec<FailedLookup>, Status> {
    let mut kept = Vec::new();
    let pods = storage.hub().cache(&storage.kind(&PODS)?).await?;
    for own in lookups.chunk_by(|a, b| a.namespace == b.namespace && a.pod == b.pod) {
        let Some(entry) = pods.get(&key::path(&own[0].namespace, &own[0].pod)) else { continue };
        let pod: Pod = entry.object.parse().map_err(Status::internal)?;
        let Some(created) = create_revision(storage, &pod, entry.revision).await? else { continue };
        let inputs = Inputs::read(storage, &pod, created).await?;
        for mut lookup in own.iter().filter(|lookup| is_of(&pod, lookup, requested)).cloned() {
            if let Some((secret, key)) = inputs.origin(&lookup.name, &lookup.namespace) {
                lookup.secret_key = format!("{secret}/{key}");
                lookup.name.clear();
            }
            kept.push(lookup);
        }
    }
    Ok(kept)
}

/// False for a lookup of an earlier pod of the same name.
fn is_of(pod: &Pod, lookup: &FailedLookup, requested: SystemTime) -> bool {
    if pod.spec.node_name != lookup.node {
        return false;
    }
    if !lookup.pod_uid.is_empty() {
        return lookup.pod_uid == pod.metadata.uid;
    }
    let age = pod.metadata.creation_timestamp.map(|at| at.elapsed_at(requested));
    age.unwrap_or_default().as_secs() >= lookup.age_seconds.saturating_add(AGE_MARGIN_SECONDS)
}

/// `None` if the pod that was read at the revision `seen` has been deleted since.
async fn create_revision(storage: &Storage, pod: &Pod, seen: i64) -> Result<Option<i64>, Status> {
    let kind = storage.kind(&PODS)?;
    let target =
        ObjectRef { kind: &kind, namespace: &pod.metadata.namespace, name: &pod.metadata.name };
    let range = RangeRequest { keys_only: true, ..RangeRequest::new(KeyRange::One(target.key())) };
    let stored = storage.kv().range(range).await.map_err(error::status)?;
    Ok(stored.kvs.first().map(|kv| kv.create_revision).filter(|created| *created <= seen))
}

impl Inputs {
    async fn read(storage: &Storage, pod: &Pod, created: i64) -> Result<Self, Status> {
        let mut inputs = Self::default();
        // Only the kubelet reads pull secrets.
        let mut pod = pod.clone();
        pod.spec.image_pull_secrets.clear();
        let spec = &pod.spec;
        let containers = spec.init_containers.iter().chain(&spec.containers);
        for container in containers.chain(&spec.ephemeral_containers) {
            let variables = container.env.iter().map(|variable| &variable.value);
            let texts = container.command.iter().chain(&container.args).chain(variables);
            inputs.public.extend(texts.map(|text| text.to_lowercase()));
        }
        for (kind, name) in references(&pod) {
            let resource = match kind {
                Referenced::Secret => SECRETS,
                Referenced::ConfigMap => CONFIG_MAPS,
                Referenced::Claim | Referenced::ServiceAccount => continue,
            };
            let cache = storage.hub().cache(&storage.kind(&resource)?).await?;
            // An object that cannot be read counts as a deleted one.
            let entry = cache.find(&key::path(&pod.metadata.namespace, &name)).ok().flatten();
            if kind == Referenced::ConfigMap {
                let map = entry.and_then(|entry| entry.object.parse::<ConfigMap>().ok());
                let values = map.unwrap_or_default().data.into_values();
                inputs.public.extend(values.map(|value| value.to_lowercase()));
                continue;
            }
            let secret = entry.as_ref().and_then(|entry| entry.object.parse::<Secret>().ok());
            let has_changed = secret.is_none() || entry.is_none_or(|it| it.revision > created);
            let values = secret.unwrap_or_default().data.into_iter().map(|(key, encoded)| {
                let bytes = STANDARD.decode(encoded).unwrap_or_default();
                (key, String::from_utf8_lossy(&bytes).trim().to_lowercase())
            });
            let values = values.collect();
            inputs.secrets.push(SecretInput { name: name.into_owned(), values, has_changed });
        }
        Ok(inputs)
    }

    /// The Secret and the key that a name has, or may have, come from.
    fn origin(&self, host: &str, namespace: &str) -> Option<(&str, &str)> {
        let host = host.to_lowercase();
        for secret in &self.secrets {
            if let Some((key, _)) = secret.values.iter().find(|(_, value)| is_from(&host, value)) {
                return Some((&secret.name, key));
            }
        }
        if self.public.iter().any(|text| parts(text, &['.', '-', '_']).any(|part| part == host)) {
            return None;
        }
        let overlaps = |secret: &&SecretInput| {
            secret.values.values().any(|value| may_be_from(&host, namespace, value))
        };
        let changed = self.secrets.iter().find(|secret| secret.has_changed);
        let secret = self.secrets.iter().find(overlaps).or(changed)?;
        Some((&secret.name, FailedLookup::ANY_KEY))
    }
}

/// The runs of letters, digits and `also` in a text.
fn parts<'a>(text: &'a str, also: &'a [char]) -> impl Iterator<Item = &'a str> {
    text.split(|char: char| !char.is_alphanumeric() && !also.contains(&char))
}

fn has_word(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(at, _)| {
        !text[..at].ends_with(char::is_alphanumeric)
            && !text[at + word.len()..].starts_with(char::is_alphanumeric)
    })
}

/// True if the value has the host name, or is a part of it that is no coincidence.
fn is_from(host: &str, value: &str) -> bool {
    has_word(value, host)
        || host.split('.').any(|label| label == value)
        || (value.len() >= MIN_PART_BYTES && host.contains(value))
}

/// True if the name could have been put together from the value, or from a part of it.
fn may_be_from(host: &str, namespace: &str, value: &str) -> bool {
    if value.is_empty() {
        return false;
    }
    // Most names share their end with others.
    let own = host.split_once(".svc.").map(|(own, _)| own);
    let own = own.or(host.rsplit_once('.').map(|(own, _)| own)).unwrap_or(host);
    let is_long = |part: &&str| part.len() >= MIN_PART_BYTES && *part != namespace;
    // The node escapes unusual bytes, so they cannot be compared.
    host.contains('\\')
        || host.contains(value)
        || value.contains(host)
        || own.split('.').any(|label| label != namespace && has_word(value, label))
        || parts(value, &['-', '_']).filter(is_long).any(|part| own.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(value: &str, has_changed: bool, host: &str, expected: Option<&str>) {
        let values = [("url".to_owned(), value.to_owned())].into();
        let inputs = Inputs {
            secrets: vec![SecretInput { name: "db".into(), values, has_changed }],
            public: vec!["wget http://api.shop:80/ --user $(user)".into()],
        };
        assert_eq!(inputs.origin(host, "shop").map(|(_, key)| key), expected);
    }

    #[test]
    fn a_name_that_has_a_part_of_a_value_is_hidden() {
        let url = "postgres://ann@vault-7.example.org/shop";
        check(url, false, "vault-7.example.org", Some("url"));
        check(url, false, "VAULT-7", Some("url"));
        check(url, false, "replica.vault-7.shop.svc.cluster.local", Some("*"));
        check(url, false, "vault-7b", Some("*"));
        check("x7q", false, "db-x7q.shop", Some("*"));
        check("0123456789abcdef", false, "01234567", Some("*"));
        check("pä", false, "p\\xc3\\xa4", Some("*"));
        check(url, false, "cache.shop.svc.cluster.local", None);
        check(url, false, "mirror.org", None);
        check("", false, "cache", None);
    }

    #[test]
    fn after_a_change_only_the_names_in_the_spec_are_shown() {
        check("new", true, "old", Some("*"));
        check("new", true, "new", Some("url"));
        check("new", true, "api", Some("*"));
        check("new", true, "api.shop", None);
    }
}
