//! Who a pod is: upstream's plugin ServiceAccount. A pod runs as an account that exists, has its
//! pull secrets, and finds a token of it, the API's authority and its namespace where client
//! libraries look for them.

use serde_json::{Map, Value, json};
use skiff_client::scan;
use skiff_proto::resource::{PODS, SERVICE_ACCOUNTS};
use skiff_proto::{Resource, Status};

use super::node_restriction::{MIRROR, names_objects};
use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;
use crate::meta;

const VOLUME: &str = "kube-api-access-";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// An hour and what a slow node needs to fetch the next.
const TOKEN_SECONDS: i64 = 3607;

pub struct Accounts;

impl BuiltinPlugin for Accounts {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && request.creates(&PODS)
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        const READS: &[Resource] = &[SERVICE_ACCOUNTS];
        READS
    }

    fn needs_fresh_cache(&self, _: &AdmissionRequest<'_>, _: &Value) -> bool {
        true
    }

    /// A new namespace gets its `default` account a moment after it is created.
    fn waits_for_controller(&self, pod: &Value) -> bool {
        pod["spec"]["serviceAccountName"] == "default"
    }

    fn mutate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        pod: &mut Value,
    ) -> Result<(), Status> {
        if pod["metadata"]["annotations"].get(MIRROR).is_some() {
            // The node runs it whatever this server says, so it can have nothing of the API's.
            return match names_objects(pod) {
                Some(what) => {
                    Err(request.forbidden(&format!("a mirror pod may not reference {what}")))
                }
                None => Ok(()),
            };
        }
        let namespace = request.namespace;
        let name = pod["spec"]["serviceAccountName"].as_str();
        let name = name.unwrap_or("default").to_owned();
        let Some(account) = env.look(&SERVICE_ACCOUNTS, namespace, &name) else {
            let why = format!(
                "error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"
            );
            return Err(request.forbidden(&why));
        };
        let account = account.object.json.bytes();
        let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        let of_account = |key| {
            let member = scan::member(&account, key).map(serde_json::from_slice::<Value>);
            member.transpose().map_err(Status::internal)
        };
        let is_empty = |list: &Value| list == &json!([]);
        if spec.get("imagePullSecrets").is_none_or(is_empty)
            && let Some(secrets) = of_account("imagePullSecrets")?.filter(|list| !is_empty(list))
        {
            spec.insert("imagePullSecrets".to_owned(), secrets);
        }
        const AUTOMOUNT: &str = "automountServiceAccountToken";
        let default = of_account(AUTOMOUNT)?;
        let said = [spec.get(AUTOMOUNT), default.as_ref()];
        let automount = said.into_iter().flatten().find_map(Value::as_bool).unwrap_or(true);
        if automount && env.config.tokens.is_some() {
            mount_token(spec);
        }
        Ok(())
    }
}

/// Gives each container the volume, unless something of its own is in the place.
fn mount_token(spec: &mut Map<String, Value>) {
    let volumes = spec.get("volumes").and_then(Value::as_array).into_iter().flatten();
    let known = volumes.filter_map(|v| v["name"].as_str()).find(|name| name.starts_with(VOLUME));
    let known = known.map(str::to_owned);
    let name = known.clone().unwrap_or_else(|| meta::generate_name(VOLUME));
    let mut mounted = false;
    for list in ["initContainers", "containers"] {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for container in containers.filter_map(Value::as_object_mut) {
            let mounts = container.entry("volumeMounts").or_insert_with(|| json!([]));
            let Some(mounts) = mounts.as_array_mut() else { continue };
            if mounts.iter().all(|mount| mount["mountPath"] != MOUNT_PATH) {
                mounts.push(json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH}));
                mounted = true;
            }
        }
    }
    if mounted
        && known.is_none()
        && let Some(volumes) = spec.entry("volumes").or_insert_with(|| json!([])).as_array_mut()
    {
        volumes.push(volume(&name));
    }
}

fn volume(name: &str) -> Value {
    json!({"name": name, "projected": {"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace", "fieldRef":
            {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_container_finds_the_token_once() {
        let mut pod = json!({
            "initContainers": [{"name": "i"}],
            "containers": [
                {"name": "a", "volumeMounts": [{"name": "own", "mountPath": "/data"}]},
                {"name": "b", "volumeMounts": [{"name": "own", "mountPath": MOUNT_PATH}]},
            ],
            "volumes": [{"name": "own", "emptyDir": {}}],
        });
        let spec = pod.as_object_mut().expect("an object");
        mount_token(spec);
        let once = spec.clone();
        mount_token(spec);
        assert_eq!(*spec, once, "request again, it has nothing to add");
        let mounts = |list: &str, at: usize| spec[list][at]["volumeMounts"].clone();
        assert_eq!(mounts("initContainers", 0)[0]["mountPath"], MOUNT_PATH);
        assert_eq!(mounts("containers", 0)[1]["readOnly"], true);
        assert_eq!(mounts("containers", 1).as_array().map(Vec::len), Some(1));
        let volume = &spec["volumes"][1];
        assert_eq!(volume["name"], mounts("containers", 0)[1]["name"]);
        assert_eq!(volume["projected"]["sources"][0]["serviceAccountToken"]["path"], "token");
    }
}
