//! The settings of a simulation, and the names of its nodes.

use skiff_kit::cidr::{Cidr, Ranges};

#[derive(Debug, Clone)]
pub struct Config {
    pub nodes: u32,
    /// The nodes are named `PREFIX-0`, `PREFIX-1` and so on.
    pub name_prefix: String,
    pub pods_per_node: u32,
    /// Whether only pods with a toleration are scheduled to the nodes.
    pub taint: bool,
    /// The pod IPs, with one range per IP family.
    pub pod_cidr: Ranges,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            nodes: 1,
            name_prefix: "sim".to_owned(),
            pods_per_node: 110,
            taint: true,
            // Reserved by RFC 1112, so traffic to a simulated pod reaches no real host.
            pod_cidr: Cidr::v4([240, 0, 0, 0], 8).into(),
        }
    }
}

impl Config {
    pub(crate) fn node_name(&self, index: u32) -> String {
        format!("{}-{index}", self.name_prefix)
    }

    pub(crate) fn has_node(&self, name: &str) -> bool {
        node_index(&self.name_prefix, name).is_some_and(|index| index < self.nodes)
    }
}

/// The inverse of [`Config::node_name`].
pub fn node_index(prefix: &str, name: &str) -> Option<u32> {
    let digits = name.strip_prefix(prefix)?.strip_prefix('-')?;
    digits.parse().ok().filter(|index: &u32| index.to_string() == digits)
}
