//! The rules of definitions: a table of broken ones with upstream's words for them.

use serde_json::{Value, json};
use skiff_proto::FieldValidation;

use super::schemas::{AT, spec_schema};
use super::{definitions, told, validate_create, validate_update, widgets};
use crate::custom::definition::{apply_defaults, decode, warnings};

#[test]
fn what_is_not_served_is_warned_about() {
    let object = widgets(spec_schema(json!({"type": "object", "properties": {
        "a": {"type": "string", "format": "nobody-knows"},
        "b": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "object", "x-kubernetes-map-type": "atomic"}},
    }})));
    assert_eq!(
        warnings(&object, None),
        [
            "unrecognized format \"nobody-knows\"",
            "x-kubernetes-list-type: set for items of type \"object\" is not supported by server-side apply or CEL validation rules",
        ]
    );
    assert_eq!(warnings(&object, Some(&object)), Vec::<String>::new());
}

/// The errors of the plain definition after a change.
fn check(change: impl Fn(&mut Value), expected: &[&str]) {
    let mut object = widgets(spec_schema(
        json!({"type": "object", "properties": {"color": {"type": "string"}, "n": {"type": "number"}}}),
    ));
    change(&mut object);
    apply_defaults(&mut object);
    assert_eq!(told(&validate_create(&object)), expected);
}

#[test]
fn names_groups_and_scopes() {
    let label = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
    check(
        |o| o["metadata"]["name"] = json!("gadgets.example.com"),
        &[
            "metadata.name: Invalid value: \"gadgets.example.com\": must be spec.names.plural+\".\"+spec.group",
        ],
    );
    check(
        |o| {
            o["spec"]["group"] = json!("example");
            o["metadata"]["name"] = json!("widgets.example");
        },
        &["spec.group: Invalid value: \"example\": should be a domain with at least one dot"],
    );
    check(
        |o| o["spec"]["scope"] = json!("Planet"),
        &[
            "spec.scope: Unsupported value: \"Planet\": supported values: \"Cluster\", \"Namespaced\"",
        ],
    );
    check(
        |o| o["spec"]["names"]["listKind"] = json!("Widget"),
        &["spec.names.listKind: Invalid value: \"Widget\": kind and listKind may not be the same"],
    );
    check(
        |o| o["spec"]["names"]["shortNames"] = json!(["w", "W"]),
        &[&format!("spec.names.shortNames[1]: Invalid value: \"W\": {label}")],
    );
    check(
        |o| o["spec"]["names"]["kind"] = json!("Wid get"),
        &[&format!(
            "spec.names.kind: Invalid value: \"Wid get\": may have mixed case, but should otherwise match: {label}"
        )],
    );
    check(
        |o| drop(o["spec"].as_object_mut().and_then(|spec| spec.remove("names"))),
        &[
            "metadata.name: Invalid value: \"widgets.example.com\": must be spec.names.plural+\".\"+spec.group",
            "spec.names.plural: Required value",
            "spec.names.singular: Required value",
            "spec.names.kind: Required value",
            "spec.names.listKind: Required value",
        ],
    );
    check(
        |o| {
            o["spec"]["group"] = json!("x.k8s.io");
            o["metadata"]["name"] = json!("widgets.x.k8s.io");
        },
        &[
            "metadata.annotations[api-approved.kubernetes.io]: Required value: protected groups must have approval annotation \"api-approved.kubernetes.io\", see https://github.com/kubernetes/enhancements/pull/1111",
        ],
    );
    check(
        |o| o["spec"]["preserveUnknownFields"] = json!(true),
        &[
            "spec.preserveUnknownFields: Invalid value: true: cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
        ],
    );
}

#[test]
fn versions_of_a_definition() {
    let object = widgets(json!({"type": "object"}));
    let mut two = object["spec"]["versions"][0].clone();
    two["name"] = json!("v2");
    let mut both = object.clone();
    both["spec"]["versions"] = json!([object["spec"]["versions"][0], two]);
    let versions = json!([{"name": "v1", "storage": true}, {"name": "v2", "storage": true}]);
    assert_eq!(
        told(&validate_create(&both)),
        [
            format!(
                "spec.versions: Invalid value: {versions}: must have exactly one version marked as storage version"
            ),
            "status.storedVersions: Invalid value: [\"v1\"]: must have the storage version v2"
                .to_owned(),
        ]
    );
    both["spec"]["versions"][1]["storage"] = json!(false);
    assert_eq!(told(&validate_create(&both)), Vec::<String>::new());
    both["spec"]["versions"][1]["name"] = json!("v1");
    let errors = told(&validate_create(&both));
    assert_eq!(errors.len(), 1);
    assert!(errors[0].ends_with(": must contain unique version names"), "{errors:?}");
    check(
        |o| drop(o["spec"]["versions"][0].as_object_mut().and_then(|v| v.remove("schema"))),
        &["spec.versions[0].schema.openAPIV3Schema: Required value"],
    );
    check(
        |o| o["spec"]["versions"][0]["deprecationWarning"] = json!("x"),
        &[
            "spec.versions[0].deprecationWarning: Invalid value: \"x\": can only be set for deprecated versions",
        ],
    );
    check(
        |o| o["status"]["storedVersions"] = json!(["v0", "v1"]),
        &[
            "status.storedVersions[0]: Invalid value: \"v0\": missing from spec.versions; v0 was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in v0 and removes v0 from status.storedVersions",
        ],
    );
}

#[test]
fn subresources_columns_and_selectable_fields() {
    let version = |key: &'static str, value: Value| {
        move |o: &mut Value| o["spec"]["versions"][0][key] = value.clone()
    };
    check(
        version(
            "subresources",
            json!({"scale": {"specReplicasPath": ".status.x", "labelSelectorPath": ".x"}}),
        ),
        &[
            "spec.versions[0].subresources.scale.specReplicasPath: Invalid value: \".status.x\": should be a json path under .spec",
            "spec.versions[0].subresources.scale.statusReplicasPath: Required value",
            "spec.versions[0].subresources.scale.labelSelectorPath: Invalid value: \".x\": should be a json path under either .spec or .status",
        ],
    );
    check(
        version(
            "additionalPrinterColumns",
            json!([{"name": "", "type": "text", "format": "x", "jsonPath": "spec"}]),
        ),
        &[
            "spec.versions[0].additionalPrinterColumns[0].name: Required value",
            "spec.versions[0].additionalPrinterColumns[0].type: Invalid value: \"text\": must be one of boolean,date,integer,number,string",
            "spec.versions[0].additionalPrinterColumns[0].format: Invalid value: \"x\": must be one of byte,date,date-time,double,float,int32,int64,password",
            "spec.versions[0].additionalPrinterColumns[0].JSONPath: Invalid value: \"spec\": must be a simple json path starting with .",
        ],
    );
    check(
        version(
            "selectableFields",
            json!([{"jsonPath": ".spec.color"}, {"jsonPath": ".spec.color"}, {"jsonPath": ".spec.n"}, {"jsonPath": ".spec.x"}, {"jsonPath": ""}]),
        ),
        &[
            "spec.versions[0].selectableFields[1].jsonPath: Duplicate value: \".spec.color\"",
            "spec.versions[0].selectableFields[2].jsonPath: Invalid value: \".spec.n\": must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.",
            "spec.versions[0].selectableFields[3].jsonPath: Invalid value: \".spec.x\": is an invalid path: does not refer to a valid field",
            "spec.versions[0].selectableFields[4].jsonPath: Required value",
        ],
    );
    check(
        |o| {
            o["spec"]["versions"][0]["subresources"] = json!({"status": {}});
            o["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["maxProperties"] = json!(5);
        },
        &[&format!(
            "{AT}: Invalid value: {{\"maxProperties\":5,\"properties\":{{\"spec\":{{\"properties\":{{\"color\":{{\"type\":\"string\"}},\"n\":{{\"type\":\"number\"}}}},\"type\":\"object\"}}}},\"type\":\"object\"}}: only [Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations] fields are allowed at the root of the schema if the status subresource is enabled"
        )],
    );
}

#[test]
fn conversions() {
    let conversion = |value: Value| move |o: &mut Value| o["spec"]["conversion"] = value.clone();
    check(
        conversion(json!({"strategy": "Magic"})),
        &[
            "spec.conversion.strategy: Unsupported value: \"Magic\": supported values: \"None\", \"Webhook\"",
        ],
    );
    check(
        conversion(json!({"strategy": "Webhook"})),
        &[
            "spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook",
            "spec.conversion.conversionReviewVersions: Required value",
        ],
    );
    check(
        conversion(json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v7"],
            "clientConfig": {"service": {"name": "a", "namespace": "b", "path": "/x//Y"}}}})),
        &[
            "spec.conversion.webhookClientConfig.service.path: Invalid value: \"/x//Y\": segment[1] may not be empty",
            "spec.conversion.webhookClientConfig.service.path: Invalid value: \"/x//Y\": segment[2]: a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
            "spec.conversion.conversionReviewVersions: Invalid value: [\"v7\"]: must include at least one of v1, v1beta1",
        ],
    );
    check(
        conversion(json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"],
            "clientConfig": {"url": "http://u@h/p?q"}}})),
        &[
            "spec.conversion.webhookClientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
            "spec.conversion.webhookClientConfig.url: Invalid value: \"u\": user information is not permitted in the URL",
            "spec.conversion.webhookClientConfig.url: Invalid value: \"q\": query parameters are not permitted in the URL",
        ],
    );
    check(
        conversion(json!({"strategy": "None", "webhook": {"clientConfig": {}}})),
        &[
            "spec.conversion.webhookClientConfig: Forbidden: should not be set when strategy is not set to Webhook",
        ],
    );
}

#[test]
fn what_an_update_may_not_change() {
    let mut old = widgets(json!({"type": "object"}));
    let mut new = old.clone();
    new["spec"]["scope"] = json!("Cluster");
    new["spec"]["names"]["kind"] = json!("Gadget");
    assert_eq!(told(&validate_update(&new, &old)), Vec::<String>::new(), "not served yet");
    old["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    new["spec"]["names"]["plural"] = json!("gadgets");
    assert_eq!(
        told(&validate_update(&new, &old)),
        [
            "spec.scope: Invalid value: \"Cluster\": field is immutable",
            "spec.names.kind: Invalid value: \"Gadget\": field is immutable",
            "spec.names.plural: Invalid value: \"gadgets\": field is immutable",
        ]
    );
    // A new storage version joins the stored ones; the old one may not go from the spec.
    let mut moved = old.clone();
    moved["spec"]["versions"][0]["name"] = json!("v2");
    definitions().prepare_for_update(&mut moved, &old);
    assert_eq!(moved["status"]["storedVersions"], json!(["v1", "v2"]));
    let errors = told(&validate_update(&moved, &old));
    assert!(
        errors[0].starts_with("status.storedVersions[0]: Invalid value: \"v1\": missing from"),
        "{errors:?}"
    );
    assert!(definitions().bumps_generation(&moved, &old));
}

#[test]
fn decoding_knows_the_fields_there_are() {
    let text = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "a", "foo": 1, "creationTimestamp": null},
        "spec": {"group": "x.y", "validation": {}, "versions": [{"name": "v1", "served": false, "deprecated": false,
            "schema": {"openAPIV3Schema": {"type": "object", "nullable": false, "discriminator": {}, "default": null,
                "enum": [null], "properties": {"a": {"type": "string", "minLength": 0, "bar": 1}}}},
            "subresources": {"status": {}}}]},
    })
    .to_string();
    let (object, warnings) = decode::decode(text.as_bytes(), FieldValidation::Warn).expect("reads");
    assert_eq!(
        warnings,
        [
            "unknown field \"metadata.foo\"",
            "unknown field \"spec.validation\"",
            "unknown field \"spec.versions[0].schema.openAPIV3Schema.discriminator\"",
            "unknown field \"spec.versions[0].schema.openAPIV3Schema.properties.a.bar\"",
        ]
    );
    assert_eq!(
        object["spec"],
        json!({"group": "x.y", "versions": [{"name": "v1", "served": false,
            "schema": {"openAPIV3Schema": {"type": "object", "enum": [null],
                "properties": {"a": {"type": "string", "minLength": 0}}}},
            "subresources": {"status": {}}}]})
    );
    let strict = decode::decode(text.as_bytes(), FieldValidation::Strict).expect_err("refused");
    assert!(strict.message.starts_with(
        "CustomResourceDefinition in version \"v1\" cannot be handled as a CustomResourceDefinition: strict decoding error: unknown field \"metadata.foo\", "
    ));
}

#[test]
fn decoding_tells_wrong_types() {
    for (spec, expected) in [
        (
            json!({"group": 1}),
            "json: cannot unmarshal number into Go struct field CustomResourceDefinitionSpec.spec.group of type string",
        ),
        (
            json!({"versions": {}}),
            "json: cannot unmarshal object into Go struct field CustomResourceDefinitionSpec.spec.versions of type []v1.CustomResourceDefinitionVersion",
        ),
        (
            json!({"versions": [{"served": "yes"}]}),
            "json: cannot unmarshal string into Go struct field CustomResourceDefinitionVersion.spec.versions.served of type bool",
        ),
        (
            json!({"versions": [{"schema": {"openAPIV3Schema": {"required": "a"}}}]}),
            "json: cannot unmarshal string into Go struct field JSONSchemaProps.spec.versions.schema.openAPIV3Schema.required of type string",
        ),
        (
            json!({"versions": [{"schema": {"openAPIV3Schema": {"maxLength": 1.5}}}]}),
            "json: cannot unmarshal number 1.5 into Go struct field JSONSchemaProps.spec.versions.schema.openAPIV3Schema.maxLength of type int64",
        ),
        (
            json!({"versions": [{"schema": {"openAPIV3Schema": {"additionalProperties": 5}}}]}),
            "boolean or JSON schema expected",
        ),
    ] {
        let text = json!({"spec": spec}).to_string();
        let error = decode::decode(text.as_bytes(), FieldValidation::Ignore).expect_err("refused");
        let lead = "CustomResourceDefinition in version \"v1\" cannot be handled as a CustomResourceDefinition: ";
        assert_eq!(error.message.strip_prefix(lead), Some(expected));
    }
    let deep = format!("{{\"spec\":{}1{}}}", "{\"a\":".repeat(10_000), "}".repeat(10_000));
    assert!(decode::decode(deep.as_bytes(), FieldValidation::Strict).is_err());
}

#[test]
fn defaults_complete_a_definition() {
    let mut object = json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {"names": {"plural": "widgets", "kind": "Widget"},
                 "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"service": {"name": "a"}}}},
                 "versions": [{"name": "v1"}, {"name": "v2", "storage": true}]},
        "status": {"acceptedNames": {"plural": "stolen"}},
    });
    apply_defaults(&mut object);
    assert_eq!(
        object["spec"]["names"],
        json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"})
    );
    assert_eq!(object["spec"]["conversion"]["webhook"]["clientConfig"]["service"]["port"], 443);
    definitions().prepare_for_create(&mut object);
    assert_eq!(
        object["status"],
        json!({"conditions": [], "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": ["v2"]})
    );
    let mut none = json!({"spec": {"names": {}}});
    apply_defaults(&mut none);
    assert_eq!(none, json!({"spec": {"names": {}, "conversion": {"strategy": "None"}}}));
}
