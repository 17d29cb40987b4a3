//! Adapts an OCI spec to a node that runs in a user namespace.

use serde_json::{Value, json};
use skiff_host::rootless::{Rootless, UnmappedId, locked_flags};

/// The group of terminals, in the options of `/dev/pts`.
const TTY_GROUP: &str = "gid=5";

pub(super) fn adapt(spec: &mut Value, node: &Rootless, is_pause: bool) -> Result<(), UnmappedId> {
    let user = &mut spec["process"]["user"];
    // Without subordinate IDs, the kernel forbids supplementary groups.
    if node.ids == 1 {
        user["additionalGids"] = json!([]);
    }
    let groups = user["additionalGids"].as_array().into_iter().flatten();
    let highest = groups.chain([&user["uid"], &user["gid"]]).filter_map(Value::as_u64).max();
    match highest.filter(|id| *id >= node.ids) {
        Some(_) if is_pause => *user = json!({"uid": 0, "gid": 0}),
        Some(id) => return Err(UnmappedId { id, last: node.ids - 1 }),
        None => {}
    }
    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        let source = mount["source"].as_str().filter(|_| mount["type"] == "bind");
        let flags = source.map(|source| locked_flags(source.as_ref()));
        if let Some(options) = mount["options"].as_array_mut() {
            options.retain(|option| node.ids > 1 || option != TTY_GROUP);
            options.extend(flags.into_iter().flatten().map(|(name, _)| json!(name)));
        }
    }
    remove_unavailable(&mut spec["linux"]["resources"], node);
    if !node.has_cgroups {
        // With an empty path, runc tolerates that it cannot create a cgroup.
        spec["linux"]["cgroupsPath"] = json!("");
    }
    Ok(())
}

pub(super) fn remove_unavailable(resources: &mut Value, node: &Rootless) {
    if let Some(resources) = resources.as_object_mut() {
        resources
            .retain(|name, _| node.has_cgroups && !node.missing_controllers.contains(&&**name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(uid: u32) -> Value {
        json!({"process": {"user": {"uid": uid, "gid": 0}},
            "linux": {"cgroupsPath": "/pod", "resources": {"cpu": {}, "memory": {}}}})
    }

    #[test]
    fn only_the_limits_of_missing_controllers_are_removed() {
        let node = Rootless { ids: 65537, has_cgroups: true, missing_controllers: vec!["cpu"] };
        let mut spec = spec(65536);
        adapt(&mut spec, &node, false).expect("a mapped user");
        assert_eq!(spec["linux"], json!({"cgroupsPath": "/pod", "resources": {"memory": {}}}));
    }

    #[test]
    fn only_the_pause_container_falls_back_to_root() {
        let (node, mut spec) = (Rootless { ids: 1, ..Rootless::default() }, spec(1));
        adapt(&mut spec, &node, false).expect_err("an unmapped user");
        adapt(&mut spec, &node, true).expect("the pause container");
        assert_eq!(spec["process"]["user"]["uid"], 0);
    }
}
