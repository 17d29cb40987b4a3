use serde_json::{Value, json};
use skiff_proto::FieldValidation;

use super::{GROUP, GatewayKind, KINDS, define, definitions, replacement_warnings};
use crate::custom::tests::{told, validate_create};
use crate::custom::{Version, schema};
use crate::tree::from_yaml_1_2;

fn version(kind: &str) -> &'static Version {
    let definition = definitions().iter().find(|definition| *definition.names.kind == *kind);
    &definition.expect("a built-in kind").versions[0]
}

/// Decodes and defaults an object whose spec is given as YAML.
fn object(kind: &str, spec: &str) -> Value {
    let version = version(kind);
    let mut object = json!({"apiVersion": version.api_version(), "kind": kind,
        "metadata": {"name": "a"}, "spec": from_yaml_1_2(spec).expect("YAML")});
    if version.names.namespaced {
        object["metadata"]["namespace"] = json!("default");
    }
    let decoded = version.decode(object.to_string().as_bytes(), FieldValidation::Strict);
    let mut object = decoded.unwrap_or_else(|status| panic!("{spec}: {status}")).0;
    version.apply_defaults(&mut object).expect("defaults");
    version.prepare_for_create(&mut object);
    object
}

/// Each case is a text in which `$` is replaced, and a part of the error. An empty part means valid.
#[track_caller]
fn check(kind: &str, template: &str, cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        let object = object(kind, &template.replace('$', text));
        let errors = told(&version(kind).validate_create(&object)).join("\n");
        assert_eq!(errors.is_empty(), expected.is_empty(), "{text}: {errors}");
        assert!(errors.contains(expected), "{text}: {errors}");
    }
}

/// The kind as a complete CRD with only the storage version.
fn crd(kind: &GatewayKind) -> Value {
    let mut crd = kind.crd();
    let mut version = crd["spec"]["versions"][0].take();
    version["schema"] = json!({"openAPIV3Schema": kind.schema()});
    crd["spec"]["versions"] = json!([version]);
    crd["metadata"]["annotations"] = json!({"api-approved.kubernetes.io": "unapproved"});
    crd
}

#[test]
fn each_definition_would_be_a_valid_crd() {
    for kind in &KINDS {
        assert_eq!(told(&validate_create(&crd(kind))), [""; 0], "{}", kind.kind);
    }
}

#[test]
fn schemas_are_built_on_first_use_and_are_small() {
    for kind in &KINDS {
        let definition = define(kind);
        let is_built = || format!("{definition:?}").contains("has_defaults");
        assert_eq!(definition.versions[0].columns.len(), kind.columns.len());
        assert!(!is_built(), "{}", kind.kind);
        let bytes = schema::heap_bytes(definition.versions.iter().map(Version::type_));
        assert!(is_built() && bytes < 48 << 10, "{}: {bytes} bytes", kind.kind);
    }
}

#[test]
fn defaults() {
    let route = object("HTTPRoute", "parentRefs: [{name: edge}]");
    let expected = json!({
        "parentRefs": [{"group": GROUP, "kind": "Gateway", "name": "edge"}],
        "rules": [{"matches": [{"path": {"type": "PathPrefix", "value": "/"}}]}],
    });
    assert_eq!(route["spec"], expected);
    let route = object("UDPRoute", "rules: [{backendRefs: [{name: dns, port: 53}]}]");
    let expected = json!({"group": "", "kind": "Service", "name": "dns", "port": 53, "weight": 1});
    assert_eq!(route["spec"]["rules"][0]["backendRefs"][0], expected);
    let gateway = object("Gateway", "listeners: [{tls: {certificateRefs: [{name: a}]}}]");
    let expected = json!({
        "allowedRoutes": {"namespaces": {"from": "Same"}},
        "tls": {"mode": "Terminate", "certificateRefs": [{"group": "", "kind": "Secret", "name": "a"}]},
    });
    assert_eq!(gateway["spec"]["listeners"][0], expected);
    let programmed = &gateway["status"]["conditions"][1];
    assert_eq!([&programmed["type"], &programmed["status"]], ["Programmed", "Unknown"]);
}

#[test]
fn the_controller_of_a_class_is_immutable() {
    let class = |name: &str| object("GatewayClass", &format!("controllerName: {name}"));
    let errors = version("GatewayClass").validate_update(&class("a.test/b"), &class("a.test/a"));
    assert!(told(&errors).join("\n").contains("field is immutable"), "{errors:?}");
    check("GatewayClass", "controllerName: $", &[("a.test/a", ""), ("a.test", "should match")]);
}

#[test]
fn gateways() {
    let listeners = [
        ("protocol: HTTP, hostname: '*.a.test'", ""),
        ("protocol: HTTPS, tls: {options: {a.test/b: c}}", ""),
        ("protocol: TLS, tls: {mode: Passthrough}", ""),
        ("protocol: HTTP}, {name: b, port: 80, protocol: HTTP, hostname: a.test", ""),
        ("protocol: HTTP}, {name: b, port: 80, protocol: HTTP", "must differ"),
        ("protocol: HTTP}, {name: a, port: 81, protocol: HTTP", "Duplicate value"),
        ("protocol: HTTP, hostname: 'a.*.test'", "should match"),
        ("protocol: HTTP, tls: {mode: Passthrough}", "tls cannot be set"),
        ("protocol: HTTPS, tls: {mode: Passthrough}", "requires tls.mode Terminate"),
        ("protocol: HTTPS, tls: {}", "requires certificateRefs or options"),
        ("protocol: TLS", "requires tls"),
        ("protocol: UDP, hostname: a.test", "hostname cannot be set"),
    ];
    check("Gateway", "{gatewayClassName: a, listeners: [{name: a, port: 80, $}]}", &listeners);
    let template = "{parentRef: {name: a}, listeners: [{name: a, port: 80, $}]}";
    check("ListenerSet", template, &listeners);
    let others = [
        ("addresses: [{value: 192.0.2.1}, {value: '2001:db8::1'}, {}, {}]", ""),
        ("addresses: [{value: a.test}]", "IPv4 or IPv6"),
        ("addresses: [{type: Hostname, value: 'a b'}]", "host name"),
        ("addresses: [{value: 192.0.2.1}, {value: 192.0.2.1}]", "must be unique"),
        ("infrastructure: {labels: {a.test/b: c}}", ""),
        ("infrastructure: {annotations: {a/b/c: d}}", "each key"),
    ];
    let template = "{gatewayClassName: a, listeners: [{name: a, port: 80, protocol: HTTP}], $}";
    check("Gateway", template, &others);
}

#[test]
fn parent_references() {
    let cases = [
        ("{name: a, sectionName: b}, {name: a, sectionName: c}", ""),
        ("{name: a}, {name: a, namespace: b}, {name: a, namespace: c}", ""),
        ("{name: a}, {name: a, sectionName: b}", "different sectionName"),
        ("{name: a, namespace: b}, {name: a, namespace: b}", "different sectionName"),
    ];
    check("GRPCRoute", "parentRefs: [$]", &cases);
}

#[test]
fn http_paths() {
    let cases = [
        ("value: /a/.well-known/b%20c/", ""),
        ("type: RegularExpression, value: '.*//'", ""),
        ("value: a", "must start with"),
        ("value: '/a#b'", "must start with"),
        ("value: /a//b", "must not contain"),
        ("value: /a%2fb", "must not contain"),
        ("value: /a/./b", "must not contain"),
        ("type: Exact, value: /a/..", "must not contain"),
    ];
    check("HTTPRoute", "rules: [{matches: [{path: {$}}]}]", &cases);
}

#[test]
fn http_filters() {
    let cases = [
        ("{type: CORS, cors: {allowOrigins: ['https://*.a.test:8443'], allowHeaders: ['*']}}", ""),
        ("{type: CORS, cors: {allowMethods: ['*', GET]}}", "cannot be combined"),
        ("{type: CORS}", "exactly the field"),
        ("{type: CORS, cors: {}, requestHeaderModifier: {}}", "exactly the field"),
        ("{type: CORS, cors: {}}, {type: CORS, cors: {}}", "can be repeated"),
        ("{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath}}}", "exactly the field"),
        (
            "{type: URLRewrite, urlRewrite: {}}, {type: RequestRedirect, requestRedirect: {}}",
            "cannot be combined",
        ),
        ("{type: RequestRedirect, requestRedirect: {statusCode: 200}}", "Unsupported value"),
    ];
    check("HTTPRoute", "rules: [{filters: [$]}]", &cases);
    let mirrors = [
        ("percent: 5", ""),
        ("fraction: {numerator: 101}", "must not exceed"),
        ("percent: 5, fraction: {numerator: 1}", "cannot both be set"),
    ];
    let mirror = "{type: RequestMirror, requestMirror: {backendRef: {name: a, port: 80}, $}}";
    check("HTTPRoute", &format!("rules: [{{filters: [{mirror}, {mirror}]}}]"), &mirrors);
}

#[test]
fn http_rules() {
    let full = format!("{{matches: [{}]}}", ["{}"; 64].join(", "));
    let rewrite = "filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]";
    let redirect = "filters: [{type: RequestRedirect, requestRedirect: {}}]";
    let cases: [(&str, &str); _] = [
        ("{name: a}, {name: b}, {}, {}", ""),
        ("{name: a}, {name: a}", "must be unique"),
        (&format!("{full}, {full}"), ""),
        (&format!("{full}, {full}, {{}}"), "at most 128"),
        ("{backendRefs: [{name: a}]}", "port is required"),
        ("{backendRefs: [{group: a.test, kind: Bucket, name: a}]}", ""),
        (
            &format!("{{{redirect}, backendRefs: [{{name: a, port: 1}}]}}"),
            "cannot have backendRefs",
        ),
        (&format!("{{{rewrite}}}"), ""),
        (&format!("{{{rewrite}, matches: [{{path: {{type: Exact}}}}]}}"), "exactly one match"),
        (
            &format!("{{backendRefs: [{{name: a, port: 1, {rewrite}}}], matches: [{{}}, {{}}]}}"),
            "exactly one match",
        ),
        ("{timeouts: {request: 0s, backendRequest: 1m30s}}", ""),
        ("{timeouts: {request: 1s, backendRequest: 1001ms}}", "must not be longer"),
        ("{retry: {attempts: 2, backoff: 100ms, codes: [502, 503]}}", ""),
        ("{retry: {codes: [200]}}", "greater than or equal to 400"),
    ];
    check("HTTPRoute", "rules: [$]", &cases);
}

#[test]
fn other_kinds() {
    let methods = [
        ("service: shop.v1.Cart, method: Add", ""),
        ("type: RegularExpression, method: 'A.*'", ""),
        ("", "service or method"),
        ("service: shop/Cart", "identifiers"),
        ("method: a.b", "an identifier"),
    ];
    check("GRPCRoute", "rules: [{matches: [{method: {$}}]}]", &methods);
    let names = [("'*.a.test'", ""), ("192.0.2.1", "IP addresses"), ("", "at least 1")];
    check("TLSRoute", "{hostnames: [$], rules: [{backendRefs: [{name: a, port: 1}]}]}", &names);
    let from = [("namespace: a", ""), ("", "Required value")];
    let template = "{from: [{group: a.test, kind: A, $}], to: [{group: '', kind: Secret}]}";
    check("ReferenceGrant", template, &from);
    let validations = [
        ("wellKnownCACertificates: System, subjectAltNames: [{type: URI, uri: 'spiffe://a'}]", ""),
        ("caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]", ""),
        ("caCertificateRefs: []", "exactly one of"),
        ("wellKnownCACertificates: System, subjectAltNames: [{type: URI}]", "exactly the field"),
    ];
    let template =
        "{targetRefs: [{group: '', kind: Service, name: a}], validation: {hostname: a.test, $}}";
    check("BackendTLSPolicy", template, &validations);
}

#[test]
fn a_replacement_with_fewer_fields_or_versions_gets_warnings() {
    let kind = GatewayKind::of_crd("httproutes.gateway.networking.k8s.io").expect("built in");
    let mut crd = crd(kind);
    assert_eq!(replacement_warnings(&crd), [""; 0]);
    let version = &mut crd["spec"]["versions"][0];
    version["name"] = json!("v1beta1");
    let rule = "/schema/openAPIV3Schema/properties/spec/properties/rules/items/properties";
    version.pointer_mut(rule).and_then(Value::as_object_mut).expect("fields").remove("retry");
    let warnings = replacement_warnings(&crd);
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("does not serve v1,"), "{warnings:?}");
    assert!(warnings[1].ends_with(": spec.rules[].retry"), "{warnings:?}");

    let kind = GatewayKind::of_crd("referencegrants.gateway.networking.k8s.io").expect("built in");
    let mut old = self::crd(kind);
    old["spec"]["versions"][0]["name"] = json!("v1beta1");
    assert_eq!(replacement_warnings(&old), [""; 0]);
}
