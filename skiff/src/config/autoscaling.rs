//! Groups of nodes that the cluster autoscaler makes larger and smaller.

use std::path::PathBuf;

use skiff_controllers::{Autoscaling, NodeGroup};

use super::Faults;
use super::groups::GroupArgs;

/// `None`: there are none.
pub fn checked(args: &GroupArgs, faults: &mut Faults) -> Option<(Autoscaling, PathBuf)> {
    let mut groups: Vec<NodeGroup> = Vec::new();
    for text in &args.node_group {
        let Some(group) = faults.read::<NodeGroup>("node-group", text) else { continue };
        if groups.iter().any(|known| known.name == group.name) {
            faults.add("node-group", text, "is a duplicate: node group names must be unique");
        }
        groups.push(group);
    }
    let plain = Autoscaling::default();
    let (unneeded, after_add) = (&args.scale_down_unneeded_time, &args.scale_down_delay_after_add);
    let unneeded_time = faults.time("scale-down-unneeded-time", unneeded, plain.unneeded_time);
    let delay_after_add =
        faults.time("scale-down-delay-after-add", after_add, plain.delay_after_add);
    if groups.is_empty() {
        let has_settings =
            args.node_group_command.is_some() || unneeded.is_some() || after_add.is_some();
        if has_settings && args.node_group.is_empty() {
            tracing::warn!("the cluster autoscaler's settings have no effect without --node-group");
        }
        return None;
    }
    let Some(command) = args.node_group_command.clone() else {
        faults.add(
            "node-group",
            &args.node_group[0],
            "needs --node-group-command to add and remove nodes",
        );
        return None;
    };
    Some((Autoscaling { groups, unneeded_time, delay_after_add }, command))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_need_a_command_and_names_of_their_own() {
        let mut args = GroupArgs { node_group: vec!["1:3:a".into()], ..GroupArgs::default() };
        let mut faults = Faults::default();
        assert_eq!(checked(&args, &mut faults), None);
        assert!(faults.0[0].contains("needs --node-group-command"), "{:?}", faults.0);
        args.node_group_command = Some("/bin/nodes".into());
        args.scale_down_unneeded_time = Some("90s".into());
        let mut faults = Faults::default();
        let (settings, command) = checked(&args, &mut faults).expect("groups");
        assert_eq!((settings.unneeded_time.as_secs(), command), (90, "/bin/nodes".into()));
        args.node_group.push("0:1:a".into());
        args.scale_down_delay_after_add = Some("-1s".into());
        checked(&args, &mut faults);
        assert_eq!(faults.0.len(), 2, "{:?}", faults.0);
    }
}
