//! The fields of CRI messages that come from an OCI spec.

use serde_json::Value;
use skiff_proto::value::items;

use super::api::{self, NamespaceMode};

/// Converts a bind mount.
pub fn mount(mount: &Value) -> Option<api::Mount> {
    let options = mount["options"].as_array().filter(|_| mount["type"] == "bind")?;
    let has = |name: &str| options.iter().any(|option| option == name);
    Some(api::Mount {
        container_path: mount["destination"].as_str()?.into(),
        host_path: mount["source"].as_str()?.into(),
        readonly: has("ro") || has("rro"),
        propagation: ["rprivate", "rslave", "rshared"].into_iter().position(has).unwrap_or(0) as _,
        recursive_read_only: has("rro"),
    })
}

pub fn namespaces(spec: &Value, shares_processes: bool) -> api::NamespaceOption {
    let has =
        |name: &str| items(&spec["linux"]["namespaces"]).iter().any(|own| own["type"] == name);
    let mode = |name, own| i32::from(if has(name) { own } else { NamespaceMode::Node });
    let pod = NamespaceMode::Pod;
    api::NamespaceOption {
        network: mode("network", pod),
        pid: mode("pid", if shares_processes { pod } else { NamespaceMode::Container }),
        ipc: mode("ipc", pod),
        userns_options: Some(api::UserNamespace { mode: mode("user", pod) }),
    }
}

pub fn resources(spec: &Value) -> api::LinuxResources {
    let limit = |kind, name| spec["linux"]["resources"][kind][name].as_i64();
    api::LinuxResources {
        cpu_period: limit("cpu", "period").unwrap_or(crate::pod::resources::PERIOD_MICROS),
        cpu_quota: limit("cpu", "quota").unwrap_or(0),
        cpu_shares: limit("cpu", "shares").unwrap_or(0),
        memory_limit_in_bytes: limit("memory", "limit").unwrap_or(0),
        memory_swap_limit_in_bytes: limit("memory", "swap").unwrap_or(0),
        oom_score_adj: spec["process"]["oomScoreAdj"].as_i64().unwrap_or(0),
    }
}

pub fn user(spec: &Value) -> api::LinuxUser {
    let user = &spec["process"]["user"];
    let [uid, gid] = ["uid", "gid"].map(|name| user[name].as_i64().unwrap_or(0));
    let groups = items(&user["additionalGids"]).iter().filter_map(Value::as_i64);
    api::LinuxUser { uid, gid, supplemental_groups: groups.collect() }
}
