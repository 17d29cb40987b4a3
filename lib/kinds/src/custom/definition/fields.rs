//! The fields of a definition and of the schemas in it, which hold schemas themselves.

/// What a field holds.
#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Text,
    Bool,
    Int32,
    Int64,
    Float,
    /// Base64 text.
    Bytes,
    Time,
    /// Any JSON but null.
    Any,
    Anys,
    Texts,
    Object(&'static Table),
    Objects(&'static Table),
    MapOf(&'static Table),
    SchemaOrBool,
    SchemaOrSchemas,
    MapOfSchemaOrTexts,
}

pub(crate) struct Table {
    /// The name of the type in messages.
    pub name: &'static str,
    pub help: &'static str,
    pub fields: &'static [Field],
}

pub(crate) struct Field {
    /// Its number in protobuf.
    pub number: u8,
    pub name: &'static str,
    pub shape: Shape,
    /// Its zero value differs from its absence.
    pub pointer: bool,
    pub help: &'static str,
}

impl Field {
    const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }
}

impl Table {
    pub(crate) fn field(&self, name: &str) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.name == name)
    }
}

const fn field(number: u8, name: &'static str, shape: Shape) -> Field {
    Field { number, name, shape, pointer: false, help: "" }
}

const fn pointer(number: u8, name: &'static str, shape: Shape) -> Field {
    Field { number, name, shape, pointer: true, help: "" }
}

use Shape::*;

pub(crate) static DEFINITION: Table = Table {
    name: "CustomResourceDefinition",
    help: "Adds a custom resource to the API. Its name must be PLURAL.GROUP.",
    fields: &[field(2, "spec", Object(&SPEC)), field(3, "status", Object(&STATUS))],
};

static SPEC: Table = Table {
    name: "CustomResourceDefinitionSpec",
    help: "The names, scope and versions of a custom resource.",
    fields: &[
        field(1, "group", Text).help("API group of the resource, such as example.com."),
        field(3, "names", Object(&NAMES)).help("Plural, kind and other names of the resource."),
        field(4, "scope", Text).help("Namespaced or Cluster."),
        field(7, "versions", Objects(&VERSION)).help("API versions, each with its schema."),
        field(9, "conversion", Object(&CONVERSION))
            .help("How objects are converted between versions."),
        field(10, "preserveUnknownFields", Bool)
            .help("Deprecated. Set x-kubernetes-preserve-unknown-fields in the schema instead."),
    ],
};

static NAMES: Table = Table {
    name: "CustomResourceDefinitionNames",
    help: "The names of a custom resource.",
    fields: &[
        field(1, "plural", Text).help("Lowercase plural, used in URLs, such as widgets."),
        field(2, "singular", Text).help("Lowercase singular. Defaults to the kind in lowercase."),
        field(3, "shortNames", Texts).help("Abbreviations for the command line."),
        field(4, "kind", Text).help("CamelCase kind of the objects, such as Widget."),
        field(5, "listKind", Text).help("Kind of a list of the objects, such as WidgetList."),
        field(6, "categories", Texts).help("Categories that include the resource, such as all."),
    ],
};

static VERSION: Table = Table {
    name: "CustomResourceDefinitionVersion",
    help: "One API version of a custom resource.",
    fields: &[
        field(1, "name", Text).help("Name of the version, such as v1 or v1beta1."),
        pointer(2, "served", Bool).help("Whether the API serves this version."),
        pointer(3, "storage", Bool).help("Store objects in this version. Set it on exactly one."),
        field(7, "deprecated", Bool).help("Whether requests for this version return a warning."),
        pointer(8, "deprecationWarning", Text).help("Replaces the default text of that warning."),
        field(4, "schema", Object(&VALIDATION))
            .help("Schema for validation, pruning and defaulting."),
        field(5, "subresources", Object(&SUBRESOURCES))
            .help("Enables the status and scale subresources."),
        field(6, "additionalPrinterColumns", Objects(&COLUMN))
            .help("Columns that kubectl get shows after the name."),
        field(9, "selectableFields", Objects(&SELECTABLE))
            .help("Fields that field selectors can use."),
    ],
};

static VALIDATION: Table = Table {
    name: "CustomResourceValidation",
    help: "The schema of a version.",
    fields: &[field(1, "openAPIV3Schema", Object(&SCHEMA))
        .help("Structural OpenAPI v3 schema of the objects.")],
};

static SUBRESOURCES: Table = Table {
    name: "CustomResourceSubresources",
    help: "The subresources of a version.",
    fields: &[
        field(1, "status", Object(&STATUS_SUBRESOURCE))
            .help("Set to {} to enable the status subresource."),
        field(2, "scale", Object(&SCALE)).help("Enables kubectl scale and autoscaling."),
    ],
};

static STATUS_SUBRESOURCE: Table = Table {
    name: "CustomResourceSubresourceStatus",
    help: "Makes status writable only through its subresource.",
    fields: &[],
};

static SCALE: Table = Table {
    name: "CustomResourceSubresourceScale",
    help: "Maps the scale subresource to fields of the object.",
    fields: &[
        field(1, "specReplicasPath", Text)
            .help("Path of the desired count, such as .spec.replicas."),
        field(2, "statusReplicasPath", Text).help("Path of the observed count, under .status."),
        pointer(3, "labelSelectorPath", Text)
            .help("Path of the pod selector string. Needed for autoscaling."),
    ],
};

static COLUMN: Table = Table {
    name: "CustomResourceColumnDefinition",
    help: "A column of kubectl get.",
    fields: &[
        field(1, "name", Text).help("Column heading."),
        field(2, "type", Text).help("integer, number, string, boolean or date."),
        field(3, "format", Text).help("OpenAPI format of the value, such as int32."),
        field(4, "description", Text).help("Explanation of the column."),
        field(5, "priority", Int32).help("Columns above 0 appear only with -o wide."),
        field(6, "jsonPath", Text).help("Path of the value, such as .spec.replicas."),
    ],
};

static SELECTABLE: Table = Table {
    name: "SelectableField",
    help: "A field that field selectors can use.",
    fields: &[field(1, "jsonPath", Text).help("Path of a string, integer or boolean field.")],
};

static CONVERSION: Table = Table {
    name: "CustomResourceConversion",
    help: "How objects are converted between versions.",
    fields: &[
        field(1, "strategy", Text)
            .help("None changes only apiVersion. Webhook calls the conversion webhook."),
        field(2, "webhook", Object(&WEBHOOK)).help("Required if the strategy is Webhook."),
    ],
};

static WEBHOOK: Table = Table {
    name: "WebhookConversion",
    help: "A conversion webhook.",
    fields: &[
        field(2, "clientConfig", Object(&CLIENT_CONFIG)).help("How to connect to the webhook."),
        field(3, "conversionReviewVersions", Texts)
            .help("ConversionReview versions that the webhook accepts."),
    ],
};

static CLIENT_CONFIG: Table = Table {
    name: "WebhookClientConfig",
    help: "The address of a webhook. Set either url or service.",
    fields: &[
        pointer(3, "url", Text).help("HTTPS URL of the webhook."),
        field(1, "service", Object(&SERVICE)).help("Service that runs the webhook."),
        field(2, "caBundle", Bytes).help("CA certificates in PEM format, base64-encoded."),
    ],
};

static SERVICE: Table = Table {
    name: "ServiceReference",
    help: "Identifies the Service of a webhook.",
    fields: &[
        field(1, "namespace", Text).help("Namespace of the Service."),
        field(2, "name", Text).help("Name of the Service."),
        pointer(3, "path", Text).help("URL path of the webhook."),
        pointer(4, "port", Int32).help("Port of the Service. Defaults to 443."),
    ],
};

static STATUS: Table = Table {
    name: "CustomResourceDefinitionStatus",
    help: "The state of a CRD.",
    fields: &[
        pointer(1, "conditions", Objects(&CONDITION))
            .help("Conditions such as NamesAccepted and Established."),
        field(2, "acceptedNames", Object(&NAMES)).help("Names under which the resource is served."),
        pointer(3, "storedVersions", Texts).help("Versions that stored objects may still be in."),
        field(4, "observedGeneration", Int64)
            .help("Generation that this status was computed from."),
    ],
};

static CONDITION: Table = Table {
    name: "CustomResourceDefinitionCondition",
    help: "One aspect of a CRD's state, and whether it currently holds.",
    fields: &[
        field(1, "type", Text).help("Name of the condition, such as Established."),
        field(2, "status", Text).help("True, False or Unknown."),
        field(3, "lastTransitionTime", Time).help("When the status last changed."),
        field(4, "reason", Text).help("CamelCase code that explains the status."),
        field(5, "message", Text).help("Explanation of the status, for people to read."),
        field(6, "observedGeneration", Int64)
            .help("Generation that the condition was computed from."),
    ],
};

static RULE: Table = Table {
    name: "ValidationRule",
    help: "A CEL validation rule.",
    fields: &[
        field(1, "rule", Text).help("CEL expression that must be true."),
        field(2, "message", Text).help("Error message if the rule fails."),
        field(3, "messageExpression", Text).help("CEL expression that builds the error message."),
        pointer(4, "reason", Text).help("Code of the error, such as FieldValueInvalid."),
        field(5, "fieldPath", Text).help("Field that the error is reported for."),
        pointer(6, "optionalOldSelf", Bool).help("Evaluate the rule even without an old value."),
    ],
};

static EXTERNAL_DOCS: Table = Table {
    name: "ExternalDocumentation",
    help: "A link to further documentation.",
    fields: &[
        field(1, "description", Text).help("Text of the link."),
        field(2, "url", Text).help("URL of the documentation."),
    ],
};

pub(crate) static SCHEMA: Table = Table {
    name: "JSONSchemaProps",
    help: "A JSON schema in the OpenAPI v3 dialect, with the Kubernetes extensions.",
    fields: &[
        field(1, "id", Text),
        field(2, "$schema", Text),
        pointer(3, "$ref", Text),
        field(4, "description", Text).help("Help that kubectl explain shows for the field."),
        field(5, "type", Text).help("object, array, string, integer, number or boolean."),
        field(6, "format", Text),
        field(7, "title", Text),
        pointer(8, "default", Any).help("Value to use if the field is omitted."),
        pointer(9, "maximum", Float),
        field(10, "exclusiveMaximum", Bool),
        pointer(11, "minimum", Float),
        field(12, "exclusiveMinimum", Bool),
        pointer(13, "maxLength", Int64),
        pointer(14, "minLength", Int64),
        field(15, "pattern", Text),
        pointer(16, "maxItems", Int64),
        pointer(17, "minItems", Int64),
        field(18, "uniqueItems", Bool),
        pointer(19, "multipleOf", Float),
        field(20, "enum", Anys),
        pointer(21, "maxProperties", Int64),
        pointer(22, "minProperties", Int64),
        field(23, "required", Texts),
        pointer(24, "items", SchemaOrSchemas),
        field(25, "allOf", Objects(&SCHEMA)),
        field(26, "oneOf", Objects(&SCHEMA)),
        field(27, "anyOf", Objects(&SCHEMA)),
        field(28, "not", Object(&SCHEMA)),
        field(29, "properties", MapOf(&SCHEMA)),
        pointer(30, "additionalProperties", SchemaOrBool),
        field(31, "patternProperties", MapOf(&SCHEMA)),
        field(32, "dependencies", MapOfSchemaOrTexts),
        pointer(33, "additionalItems", SchemaOrBool),
        field(34, "definitions", MapOf(&SCHEMA)),
        field(35, "externalDocs", Object(&EXTERNAL_DOCS)),
        pointer(36, "example", Any),
        field(37, "nullable", Bool).help("Allow null as a value."),
        pointer(38, "x-kubernetes-preserve-unknown-fields", Bool)
            .help("Keep fields that the schema does not list."),
        field(39, "x-kubernetes-embedded-resource", Bool)
            .help("The value is an object with its own apiVersion, kind and metadata."),
        field(40, "x-kubernetes-int-or-string", Bool).help("Allow either an integer or a string."),
        field(41, "x-kubernetes-list-map-keys", Texts)
            .help("Fields that identify an item in a list of type map."),
        pointer(42, "x-kubernetes-list-type", Text)
            .help("How server-side apply merges the list: atomic (default), set or map."),
        pointer(43, "x-kubernetes-map-type", Text)
            .help("How server-side apply merges the object: granular (default) or atomic."),
        field(44, "x-kubernetes-validations", Objects(&RULE))
            .help("CEL rules that the value must pass."),
    ],
};
