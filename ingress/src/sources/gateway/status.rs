//! The status that an object should have, and the patch that gives it that status. Pure.

use serde_json::{Value, json};
use skiff_proto::model::gateway::{CONTROLLER, GROUP, Reference, RouteKind};
use skiff_proto::value::items;
use skiff_proto::{Object, ObjectMeta, Timestamp};

/// The types that this controller sets, and removes when they no longer apply.
const OWN_CONDITIONS: [&str; 7] = [
    "Accepted",
    "Conflicted",
    "InsecureFrontendValidationMode",
    "OverlappingTLSConfig",
    "PartiallyInvalid",
    "Programmed",
    "ResolvedRefs",
];
/// The API allows 32,768.
const MAX_MESSAGE_CHARS: usize = 4096;

/// The names of the Gateway API's features that skiff implements, in alphabetical order.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute \
    GRPCRouteNamedRouteRule GRPCRouteRequestHeaderModifier \
    Gateway GatewayAddressEmpty GatewayBackendClientCertificate \
    GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback \
    GatewayHTTPListenerIsolation GatewayHTTPSListenerDetectMisdirectedRequests \
    GatewayInfrastructurePropagation GatewayPort8080 GatewayStaticAddresses HTTPRoute \
    HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode \
    HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket \
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendRequestRedirect \
    HTTPRouteBackendTimeout HTTPRouteBackendURLRewrite HTTPRouteCORS \
    HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching \
    HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite \
    HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror \
    HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout \
    HTTPRouteResponseHeaderModification HTTPRouteRetry HTTPRouteRetryBackendTimeout \
    HTTPRouteRetryConnectionError HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute \
    TLSRoute TLSRouteModeMixed TLSRouteModeTerminate UDPRoute";

/// Fields that some HTTPRoute CRDs lack, and the prefix of the features that need each.
const OPTIONAL_FIELDS: [(&str, &str); 3] = [
    ("cors", "HTTPRouteCORS"),
    ("fraction", "HTTPRouteRequestPercentageMirror"),
    ("retry", "HTTPRouteRetry"),
];

/// The prefixes of the features whose fields an HTTPRoute CRD drops.
pub fn missing_features(crd: &Object) -> Vec<&'static str> {
    let missing =
        OPTIONAL_FIELDS.iter().filter(|(field, _)| !crd.contains_text(&format!("\"{field}\":")));
    missing.map(|(_, prefix)| *prefix).collect()
}

fn features(missing: &[&str]) -> Value {
    let names = FEATURES.split(' ').filter(|name| !missing.iter().any(|of| name.starts_with(of)));
    names.map(|name| json!({"name": name})).collect()
}

/// Why a condition does not have its normal value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

pub fn problem(reason: &'static str, message: impl Into<String>) -> Problem {
    Problem { reason, message: message.into() }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub type_: &'static str,
    pub status: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Condition {
    pub fn new(type_: &'static str, status: bool, Problem { reason, message }: Problem) -> Self {
        Self { type_, status, reason, message }
    }

    /// True, with its type as the reason, unless there is a problem.
    pub fn unless(type_: &'static str, found: Option<&Problem>) -> Self {
        let message = match type_ {
            "Accepted" => "Accepted by skiff",
            "ResolvedRefs" => "All references are resolved",
            _ => "Ready for traffic",
        };
        Self::new(type_, found.is_none(), found.cloned().unwrap_or_else(|| problem(type_, message)))
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct ListenerStatus {
    pub name: String,
    pub kinds: Vec<RouteKind>,
    pub attached_routes: usize,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    Class {
        conditions: Vec<Condition>,
        missing_features: Vec<&'static str>,
    },
    Gateway {
        addresses: Vec<String>,
        conditions: Vec<Condition>,
        listeners: Vec<ListenerStatus>,
        /// `None` if it allows no ListenerSets.
        attached_sets: Option<usize>,
    },
    ListenerSet {
        conditions: Vec<Condition>,
        listeners: Vec<ListenerStatus>,
    },
    /// By parent reference.
    Route(Vec<(Reference, Vec<Condition>)>),
    /// By Gateway.
    Policy(Vec<(Reference, Vec<Condition>)>),
}

/// The version of an object that a status describes.
#[derive(Debug, Clone, PartialEq)]
pub struct Observed {
    uid: String,
    generation: i64,
}

impl Observed {
    pub fn of(metadata: &ObjectMeta) -> Self {
        Self { uid: metadata.uid.clone(), generation: metadata.generation }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    pub observed: Observed,
    pub content: Content,
}

impl Status {
    /// The merge patch for an object. `None` if it has this status, or has changed since it was read.
    pub fn patch(&self, object: &Value, now: Timestamp) -> Option<Value> {
        let (metadata, old) = (&object["metadata"], &object["status"]);
        let Observed { uid, generation } = &self.observed;
        if metadata["uid"].as_str().unwrap_or_default() != uid
            || metadata["generation"].as_i64().unwrap_or_default() != *generation
        {
            return None;
        }
        let merger = Merger { generation: *generation, now };
        let new = match &self.content {
            Content::Class { conditions, missing_features } => json!({
                "conditions": merger.conditions(old, conditions),
                "supportedFeatures": features(missing_features),
            }),
            Content::Gateway { addresses, conditions, listeners, attached_sets } => json!({
                "attachedListenerSets": attached_sets,
                "addresses": addresses.iter().map(|ip| json!({"type": "IPAddress", "value": ip})).collect::<Value>(),
                "conditions": merger.conditions(old, conditions),
                "listeners": listeners.iter().map(|new| merger.listener(old, new)).collect::<Value>(),
            }),
            Content::ListenerSet { conditions, listeners } => json!({
                "conditions": merger.conditions(old, conditions),
                "listeners": listeners.iter().map(|new| merger.listener(old, new)).collect::<Value>(),
            }),
            Content::Route(all) => {
                json!({"parents": merger.entries(&old["parents"], "parentRef", all)})
            }
            Content::Policy(all) => {
                json!({"ancestors": merger.entries(&old["ancestors"], "ancestorRef", all)})
            }
        };
        // Older CRDs drop `supportedFeatures`.
        let differs = |(name, value): (&String, &Value)| {
            (items(&old[name]), old[name].as_u64()) != (items(value), value.as_u64())
                && (name != "supportedFeatures" || !old[name].is_null())
        };
        let version = &metadata["resourceVersion"];
        let is_changed = new.as_object()?.iter().any(differs);
        is_changed.then(|| json!({"metadata": {"resourceVersion": version}, "status": new}))
    }
}

struct Merger {
    generation: i64,
    now: Timestamp,
}

impl Merger {
    /// Keeps other controllers' conditions, the order, and the transition time of an unchanged status.
    fn conditions(&self, old: &Value, new: &[Condition]) -> Vec<Value> {
        let mut merged = items(&old["conditions"]).to_vec();
        merged.retain(|old| {
            !OWN_CONDITIONS.iter().any(|own| old["type"] == *own)
                || new.iter().any(|new| old["type"] == new.type_)
        });
        for condition in new {
            let status = if condition.status { "True" } else { "False" };
            let mut value = json!({
                "type": condition.type_,
                "status": status,
                "reason": condition.reason,
                "message": condition.message.chars().take(MAX_MESSAGE_CHARS).collect::<String>(),
                "observedGeneration": self.generation,
                "lastTransitionTime": self.now,
            });
            match merged.iter_mut().find(|old| old["type"] == condition.type_) {
                Some(old) => {
                    if old["status"] == status {
                        value["lastTransitionTime"] = old["lastTransitionTime"].take();
                    }
                    *old = value;
                }
                None => merged.push(value),
            }
        }
        merged
    }

    fn listener(&self, status: &Value, new: &ListenerStatus) -> Value {
        let old = items(&status["listeners"]).iter().find(|old| old["name"] == *new.name);
        let kinds = new.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind.name()}));
        json!({
            "name": new.name,
            "supportedKinds": kinds.collect::<Value>(),
            "attachedRoutes": new.attached_routes,
            "conditions": self.conditions(old.unwrap_or(&Value::Null), &new.conditions),
        })
    }

    /// Replaces this controller's entries in place, and keeps those of other controllers.
    fn entries(&self, old: &Value, field: &str, new: &[(Reference, Vec<Condition>)]) -> Vec<Value> {
        let entry = |old: &Value, (reference, conditions): &(Reference, Vec<Condition>)| {
            let conditions = self.conditions(old, conditions);
            json!({field: reference, "controllerName": CONTROLLER, "conditions": conditions})
        };
        let (mut merged, mut left) = (Vec::new(), Vec::from_iter(new));
        for old in items(old) {
            if old["controllerName"] != CONTROLLER {
                merged.push(old.clone());
            } else if let Some(index) = left.iter().position(|new| old[field] == json!(new.0)) {
                merged.push(entry(old, left.remove(index)));
            }
        }
        merged.extend(left.into_iter().map(|new| entry(&Value::Null, new)));
        merged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_lists_no_feature_whose_field_the_crd_lacks() {
        let retries = |field: &str| {
            let schema = json!({"description": "\"retry\": later", "properties": {field: {}}});
            let crd = Object::from_json(json!({"spec": schema}).to_string().into());
            features(&missing_features(&crd.expect("an object")))
                .to_string()
                .matches("Retry")
                .count()
        };
        assert_eq!([retries("retry"), retries("cors")], [3, 0]);
    }
}
