//! The problems of the other components in a node's process, which become Node conditions.

use std::collections::BTreeMap;

/// The message of each condition that holds, by its type.
pub type Problems = BTreeMap<&'static str, String>;

/// The reason of these conditions. `skiff why` and `skiff status` recognize them by it.
pub const COMPONENT_FAILING: &str = "ComponentFailing";
/// While it holds, new pods that need cluster DNS wait.
pub const DNS_UNAVAILABLE: &str = "DNSUnavailable";
pub const PROXY_UNAVAILABLE: &str = "ServiceProxyUnavailable";
pub const INGRESS_UNAVAILABLE: &str = "IngressUnavailable";
/// The ingress works, except for a Gateway's port that it cannot open.
pub const GATEWAY_PORT_UNAVAILABLE: &str = "GatewayPortUnavailable";
pub const POLICY_UNAVAILABLE: &str = "NetworkPolicyUnavailable";
