//! `vlan`, `vlanTrunk`, `preserveDefaultVlan`: which VLANs a port of the bridge carries.

use std::collections::BTreeSet;

use crate::gojson::{Faults, Fields};
use crate::names::{LINK_NAME_BYTES, vlan_gateway};

/// 0 and 4095 are reserved by IEEE 802.1Q.
const LAST_VLAN: i64 = 4094;

/// The VLAN that the kernel puts every new port in.
pub const DEFAULT_VLAN: u16 = 1;

/// The VLANs of a port; none at all leaves VLANs alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vlans {
    /// What the container sends and receives without a tag.
    pub id: Option<u16>,
    /// What it sends and receives with one, in order.
    pub trunk: Vec<u16>,
    /// The port stays in the kernel's default VLAN too.
    pub keep_default: bool,
}

impl Vlans {
    pub fn are_used(&self) -> bool {
        self.id.is_some() || !self.trunk.is_empty()
    }

    /// The VLAN without a tag: a trunk alone leaves the default one there.
    pub fn native(&self) -> u16 {
        self.id.unwrap_or(DEFAULT_VLAN)
    }
}

pub fn read(root: &Fields<'_>, bridge: &str, faults: &mut Faults) -> Vlans {
    let id: Option<u16> = root.bounded("vlan", 0..=LAST_VLAN, faults).filter(|id| *id != 0);
    if let Some(id) = id
        && vlan_gateway(bridge, id).len() > LINK_NAME_BYTES
    {
        let name = vlan_gateway(bridge, id);
        faults.push(format!(
            "vlan: the gateway's link would be {name}, longer than {LINK_NAME_BYTES} characters; shorten \"bridge\""
        ));
    }
    let mut trunk = BTreeSet::new();
    for item in root.objects("vlanTrunk", faults) {
        read_trunk(&item, &mut trunk, faults);
    }
    Vlans {
        id,
        trunk: trunk.into_iter().collect(),
        keep_default: root.flag("preserveDefaultVlan", faults),
    }
}

fn read_trunk(item: &Fields<'_>, trunk: &mut BTreeSet<u16>, faults: &mut Faults) {
    let mut of = |key: &str| item.bounded::<u16>(key, 1..=LAST_VLAN, faults);
    let (first, last, single) = (of("minID"), of("maxID"), of("id"));
    trunk.extend(single);
    match (item.get("minID").is_some(), item.get("maxID").is_some()) {
        (true, true) => match (first, last) {
            (Some(first), Some(last)) if first <= last => trunk.extend(first..=last),
            (Some(_), Some(_)) => {
                faults.push(format!("{}: minID is greater than maxID", item.path()));
            }
            _ => {}
        },
        (false, false) => {}
        (_, _) => faults.push(format!("{}: minID and maxID must be set together", item.path())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gojson::Node;

    fn parse(text: &str) -> Result<Vlans, String> {
        let (node, mut faults) = (Node::parse(text.as_bytes()).unwrap(), Faults::default());
        let root = Fields::of(&node, "", &mut faults);
        let vlans = read(&root, "cni0", &mut faults);
        faults.into_result().map(|()| vlans).map_err(|error| error.to_string())
    }

    #[test]
    fn trunks_as_upstream_reads_them() {
        let text = r#"{"vlanTrunk":[{"id":101},{"minID":200,"maxID":202,"id":7},{}]}"#;
        let vlans = parse(text).unwrap();
        assert_eq!(vlans.trunk, [7, 101, 200, 201, 202]);
        assert_eq!((vlans.id, vlans.native(), vlans.are_used()), (None, 1, true));
        assert!(!parse(r#"{"vlan":0,"vlanTrunk":[]}"#).unwrap().are_used());
        assert_eq!(parse(r#"{"vlan":4094}"#).unwrap().native(), 4094);
        for (text, expect) in [
            (r#"{"vlan":4095}"#, "vlan: 4095 is not between 0 and 4094"),
            (r#"{"vlanTrunk":[{"id":0}]}"#, "vlanTrunk[0].id: 0 is not between 1 and 4094"),
            (r#"{"vlanTrunk":[{"minID":2}]}"#, "minID and maxID must be set together"),
            (r#"{"vlanTrunk":[{"minID":2,"maxID":1}]}"#, "minID is greater than maxID"),
        ] {
            assert!(parse(text).unwrap_err().contains(expect), "{text}");
        }
    }
}
