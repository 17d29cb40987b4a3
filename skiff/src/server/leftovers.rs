//! Removes the rules of components that ran on this host before and are disabled now.

use crate::claims::Claims;
use crate::config::ServerConfig;

/// Takes away what parts have left that were here before and are left out now. Nobody would keep it up to date: an old
/// network policy would hold for whoever gets its pods' addresses, and no add-on could have the DNS address.
pub fn remove(config: &ServerConfig, claims: &Claims) {
    // A control plane alone may not even have the right to look.
    let is_left_out = |part: &str| {
        config.enabled("kubelet") && !config.enabled(part) && claims.is_nobody_elses(part)
    };
    let removed = |part: &str, outcome: anyhow::Result<bool>| match outcome {
        Ok(true) => {
            tracing::info!(component = part, "removed the leftover rules of a disabled component")
        }
        Ok(false) => {}
        Err(why) => tracing::warn!(
            component = part,
            "cannot remove the leftover rules of a disabled component: {why:#}"
        ),
    };
    if is_left_out("proxy") {
        removed("proxy", skiff_proxy::cleanup().map_err(Into::into));
    }
    if is_left_out("network-policy") {
        removed("network-policy", skiff_proxy::policy::cleanup().map_err(Into::into));
    }
    if is_left_out("dns") {
        removed("dns", skiff_dns::host::remove_left().map_err(Into::into));
    }
}
