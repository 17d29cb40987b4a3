//! The addresses in a plugin's result, of all versions of the specification.

use std::net::IpAddr;

use serde_json::Value;

use super::error::AddressError;

pub(super) fn address_texts(result: &Value) -> impl Iterator<Item = &str> {
    let listed = result["ips"].as_array().into_iter().flatten().map(|ip| &ip["address"]);
    listed.chain([&result["ip4"]["ip"], &result["ip6"]["ip"]]).filter_map(Value::as_str)
}

/// The cluster's preferred family goes first, so that a pod's first address is the one that everybody reaches.
pub(super) fn addresses(result: &Value, prefers_ipv6: bool) -> Result<Vec<IpAddr>, AddressError> {
    let mut addresses = Vec::new();
    for text in address_texts(result) {
        let plain = text.split('/').next().unwrap_or_default();
        let address = plain.parse::<IpAddr>();
        addresses.push(address.map_err(|_| AddressError::Unreadable(text.into()))?);
    }
    if addresses.is_empty() {
        return Err(AddressError::None);
    }
    addresses.sort_by_key(|address| address.is_ipv6() != prefers_ipv6);
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_of_all_versions() {
        let in_order = |result: Value, prefers_ipv6| match addresses(&result, prefers_ipv6) {
            Ok(list) => list.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            Err(why) => why.to_string(),
        };
        let both = json!({"ips": [{"address": "fd00::2/64"}, {"address": "10.42.0.2/24"}]});
        assert_eq!(in_order(both.clone(), false), "10.42.0.2 fd00::2");
        assert_eq!(in_order(both, true), "fd00::2 10.42.0.2");
        let words = |result: Value| in_order(result, false);
        assert_eq!(words(json!({"ip4": {"ip": "10.1.2.3/16"}})), "10.1.2.3");
        assert_eq!(words(json!({})), "the plugin's result has no address");
        assert_eq!(
            words(json!({"ips": [{"address": "x"}]})),
            "the plugin's result has an address \"x\""
        );
    }
}
