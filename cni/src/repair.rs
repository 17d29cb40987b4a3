//! Puts a network's rules back after another program has flushed them. Links and addresses are not looked at: a
//! flush takes none of them.

use serde_json::Value;

use crate::conf::BridgeConf;
use crate::error::CniError;
use crate::exec::ensure_masquerade;
use crate::gojson::Node;
use crate::hostport::HostPorts;
use crate::masquerade::Masquerade;
use crate::verb::add::masquerade_lock;

/// Looks at the masquerade and the host ports of the network with this configuration (one plugin's, with the name of
/// the list), and writes what is missing. Says whether anything was.
pub fn repair_rules(conf: &Value) -> Result<bool, CniError> {
    let conf = BridgeConf::read(&Node::from(conf), &[])?;
    let subnets = conf.subnets();
    let mut repaired = false;
    if conf.ip_masq {
        for ipv4 in [true, false] {
            let rules = Masquerade::of(&conf.name, ipv4, &subnets, &conf.non_masquerade);
            let Some(rules) = rules else { continue };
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
    if let Some(ports) = HostPorts::open_existing(&conf.data_dir(), &conf.name)?
        && !ports.are_present(&subnets)?
    {
        ports.apply(&subnets)?;
        repaired = true;
    }
    Ok(repaired)
}
