//! Whether there is anybody to ask. Pure.

use std::time::Duration;

use skiff_proto::Timestamp;
use skiff_proto::model::{EndpointSlice, Service, ServiceReference};

/// Why a server is not available: upstream's reason and words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub reason: &'static str,
    pub message: String,
}

/// When to check a server that has been unavailable `since`. No event reports its recovery, and its
/// requests are rejected until then, so the delay starts at a second and doubles up to 30.
pub fn retry_delay(since: Timestamp, now: Timestamp) -> Duration {
    Duration::from_secs((now.unix() - since.unix()).clamp(1, 30).unsigned_abs())
}

pub fn check(
    of: &ServiceReference,
    service: Option<&Service>,
    slices: &[EndpointSlice],
) -> Result<(), Fault> {
    let fault = |reason, message| Err(Fault { reason, message });
    let name = format!("service/{} in {:?}", of.name, of.namespace);
    let Some(service) = service else {
        return fault("ServiceNotFound", format!("{name} is not present"));
    };
    if service.spec.type_ != "ClusterIP" {
        return Ok(());
    }
    let Some(port) = service.spec.ports.iter().find(|port| port.port == of.port()) else {
        let message = format!("{name} is not listening on port {}", of.port());
        return fault("ServicePortError", message);
    };
    if slices.is_empty() {
        return fault("EndpointsNotFound", format!("cannot find endpointslices for {name}"));
    }
    let takes = |slice: &EndpointSlice| {
        slice.endpoints.iter().any(|endpoint| endpoint.conditions.ready != Some(false))
            && slice.ports.iter().any(|known| known.name == port.name)
    };
    if !slices.iter().any(takes) {
        let port = &port.name;
        let message =
            format!("endpointslices for {name} have no addresses with port name {port:?}");
        return fault("MissingEndpoints", message);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn checked(service: Option<Value>, slices: Value, expected: &str) {
        let of = ServiceReference { namespace: "m".into(), name: "a".into(), port: Some(443) };
        let service =
            service.map(|spec| serde_json::from_value(json!({"spec": spec})).expect("a service"));
        let slices: Vec<EndpointSlice> = serde_json::from_value(slices).expect("slices");
        let found = match check(&of, service.as_ref(), &slices) {
            Ok(()) => "ok".to_owned(),
            Err(Fault { reason, message }) => format!("{reason}: {message}"),
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn what_is_missing_is_said_as_upstream_does() {
        let port = |port: u16| {
            Some(json!({"type": "ClusterIP", "ports": [{"name": "https", "port": port}]}))
        };
        let slice = |ready: bool| {
            json!([{"ports": [{"name": "https", "port": 6443}],
            "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": ready}}]}])
        };
        let none = || json!([]);
        checked(None, none(), r#"ServiceNotFound: service/a in "m" is not present"#);
        let port_error = r#"ServicePortError: service/a in "m" is not listening on port 443"#;
        checked(port(80), none(), port_error);
        let not_found = r#"EndpointsNotFound: cannot find endpointslices for service/a in "m""#;
        checked(port(443), none(), not_found);
        let missing = r#"MissingEndpoints: endpointslices for service/a in "m" have no addresses with port name "https""#;
        checked(port(443), slice(false), missing);
        checked(port(443), slice(true), "ok");
        checked(Some(json!({"type": "ExternalName"})), none(), "ok");
    }

    #[test]
    fn the_retry_delay_grows_with_the_outage() {
        let at = |seconds| Timestamp::from_unix(seconds).expect("valid");
        let delays = [90, 100, 108, 1000].map(|now| retry_delay(at(100), at(now)).as_secs());
        assert_eq!(delays, [1, 1, 8, 30]);
    }
}
