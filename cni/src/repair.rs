//! Makes a network's rules right again after another program has flushed them, or has restored saved ones.

use serde_json::Value;

use crate::conf::BridgeConf;
use crate::error::CniError;
use crate::exec::ensure_masquerade;
use crate::gojson::Node;
use crate::hostport::{self, HostPorts};
use crate::masquerade::{self, Masquerade};
use crate::verb::add::masquerade_lock;

/// Looks at the masquerade and the host ports of the network with this configuration (one plugin's, with the name of
/// the list), and corrects what differs. Returns true if anything did.
pub fn repair_rules(conf: &Value) -> Result<bool, CniError> {
    let conf = BridgeConf::read(&Node::from(conf), &[])?;
    let subnets = conf.subnets();
    let mut repaired = false;
    if conf.ip_masq {
        for ipv4 in [true, false] {
            let rules = Masquerade::of(&conf.name, ipv4, &subnets, &conf.non_masquerade);
            let Some(rules) = rules else {
                repaired |= masquerade::remove_unwanted(&conf.name, ipv4)?;
                continue;
            };
            if !rules.is_complete() {
                // Someone may have emptied the chain and left the jump.
                if rules.is_present() {
                    rules.write()?;
                } else {
                    ensure_masquerade(&rules, &masquerade_lock(&conf))?;
                }
                repaired = true;
            }
        }
    }
    let ports = if hostport::has_rules(&conf.name) {
        Some(HostPorts::open(&conf.data_dir(), &conf.name)?)
    } else {
        HostPorts::open_existing(&conf.data_dir(), &conf.name)?
    };
    if let Some(ports) = ports
        && !ports.are_present(&subnets)?
    {
        ports.apply(&subnets)?;
        repaired = true;
    }
    Ok(repaired)
}
